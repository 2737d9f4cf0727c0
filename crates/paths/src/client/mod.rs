//! The client of a server: its calls for metadata, and components for the other services.
//!
//! This client has no session and no cache. It addresses files by path, retries calls during the
//! server's grace period, and validates every path that the server returns.

mod accounts;
mod admin;
mod bandwidth;
mod connection;
mod data;
mod history;
mod maintenance;
mod raw;
mod resolve;
mod retries;
mod waiting;

#[doc(hidden)]
pub use accounts::AccountNames;
pub use admin::Admin;
pub use bandwidth::Bandwidth;
pub(crate) use data::Task;
pub use data::{
    Announcement, Content, DELTA_MIN, Header, NewFile, Piece, Pieces, Transfers, local_digests,
};
pub use history::{History, failure as history_failure};
pub use maintenance::{Maintenance, Snapshot};
pub use raw::{Watch, WatchUpdate};
pub use retries::Retries;
pub(crate) use retries::with_grace_retries;
pub use waiting::waiting_connector;

use crate::failure::{Context, Failure, Result};
use crate::local;
use crate::path::TreePath;
use bandwidth::Pacers;
use connection::Connection;
use data::DirectStores;
use dfs_client::config::{Address, Dialer};
use dfs_client::rpc::transaction::Transaction;
use dfs_client::transport::{self, reason};
use dfs_core::attr::Attr;
use dfs_core::window::{COST_MAX, MEMORY_MAX};
use dfs_core::{Code, FsError, Ino};
use dfs_proto::convert;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::*;
use retries::{REPLY_TIMEOUT, with_read_retries};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

/// Connection timeout, excluding name resolution.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for renewing the certificate, which happens about once a month.
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);
/// Idle time after which a keep-alive ping is sent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Flow control windows in bytes: per file, and for the whole connection.
const STREAM_WINDOW: u32 = COST_MAX as u32;
const CONNECTION_WINDOW: u32 = MEMORY_MAX as u32;
/// The hint for a missing parent directory.
pub(crate) const MAKE_PARENTS: &str = "`dfs mkdir -p` creates missing parent directories";

/// A connection to a server. Clones share it.
#[derive(Clone)]
pub struct Client {
    connection: Arc<Connection>,
    transfers: Transfers,
}

/// A path and its attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Relative to the listed directory, or to the root.
    pub path: Vec<u8>,
    /// Its attributes.
    pub attr: Attr,
}

/// Listing options.
#[derive(Clone, Copy, Debug, Default)]
pub struct Filter<'a> {
    /// Include all descendants.
    pub recursive: bool,
    /// List only paths that match this pattern; empty matches all.
    pub glob: &'a str,
}

/// The pages of a listing.
pub struct Pages {
    connection: Arc<Connection>,
    dir: TreePath,
    /// The request for the next page; `None` after the last.
    request: Option<ListReq>,
}

/// One page of a listing.
#[derive(Default)]
pub struct Page {
    /// The entries, unordered except that a directory precedes its contents.
    pub entries: Vec<Entry>,
    /// Paths that exist but are inaccessible to this user: directories without read permission, and
    /// the entries of directories without search permission.
    pub inaccessible: Vec<Vec<u8>>,
}

fn endpoint(limit: Bandwidth) -> Endpoint {
    Endpoint::from_static("http://dfs")
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .initial_stream_window_size(limit.window(STREAM_WINDOW))
        .initial_connection_window_size(CONNECTION_WINDOW)
}

fn address_of(server: &str) -> Address {
    match server.strip_prefix("unix:") {
        Some(path) => Address::Unix(path.strip_prefix("//").unwrap_or(path).into()),
        None => Address::Tcp(server.to_owned()),
    }
}

/// On failure, returns a message for the user.
async fn open_channel(address: Address, limit: Bandwidth) -> std::result::Result<Channel, String> {
    if let Address::Tcp(server) = &address {
        transport::resolve(server).await.map_err(|error| reason(&error))?;
    }
    let connecting = Box::pin(transport::connect_now(endpoint(limit), address, REPLY_TIMEOUT));
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => connected.map_err(|error| reason(&error)),
        Err(_) => Err(format!("no answer within {CONNECT_TIMEOUT:?}")),
    }
}

fn unreachable(server: &str, why: &str) -> Failure {
    let advice = transport::standby_hint(server, why).map_or_else(
        || "Select another server with --server HOST:PORT".to_owned(),
        |standby| format!("Check --server; {standby}"),
    );
    Failure::new(format_args!("server {server}"), why)
        .fatal()
        .hint(format!("is dfs-server running there? {advice}"))
}

/// The failure of a change that is not repeated after a lost reply.
fn change_failure(subject: impl std::fmt::Display, error: &FsError) -> Failure {
    let failure = Failure::of_server(subject, error);
    match error.code {
        Code::Unavailable => {
            failure.hint("the change may have been applied: check before repeating it")
        }
        _ => failure,
    }
}

impl Client {
    /// Connects to `HOST:PORT` or `unix:/path`. `command` identifies this client to the server.
    pub async fn connect(server: &str, command: &str) -> Result<Client> {
        Client::connect_limited(server, command, Bandwidth::default()).await
    }

    /// Like [`Client::connect`], with a limit on the rate of file data.
    pub async fn connect_limited(server: &str, command: &str, limit: Bandwidth) -> Result<Client> {
        let channel = open_channel(address_of(server), limit).await;
        let channel = channel.map_err(|why| unreachable(server, &why))?;
        let connection = Connection { channel, user: local::caller(command), has_failover: false };
        Ok(Box::pin(Client::connected(server, connection, limit)).await)
    }

    /// Like [`Client::connect_limited`], but waits for a bounded time while the server restarts or
    /// fails over. So do later calls.
    pub async fn connect_waiting(server: &str, command: &str, limit: Bandwidth) -> Result<Client> {
        let connector = waiting_connector(address_of(server))?;
        let has_failover = connector.has_failover();
        let channel = Box::pin(connector.channel(endpoint(limit), REPLY_TIMEOUT)).await;
        let channel = channel.map_err(|error| unreachable(server, &reason(&error)))?;
        let connection = Connection { channel, user: local::caller(command), has_failover };
        Ok(Box::pin(Client::connected(server, connection, limit)).await)
    }

    async fn connected(server: &str, connection: Connection, limit: Bandwidth) -> Client {
        let (address, channel) = (address_of(server), &connection.channel);
        let is_local = matches!(address, Address::Unix(_));
        // Direct transfers send whole objects in bursts, and a slow link gains nothing from them.
        let direct =
            limit.rate().is_none().then(|| DirectStores::new(address, channel.clone()).into());
        let pacers = Arc::new(limit.pacers());
        if !is_local {
            // A failed renewal is retried later; some commands run for months.
            let _ = timeout(RENEW_TIMEOUT, Box::pin(transport::renew(server))).await;
            let server = Address::Tcp(server.to_owned());
            dfs_threads::spawn(async move { transport::keep(&server).await });
        }
        Client::new(connection, direct, pacers)
    }

    /// Connects as root through a dialer. `name` describes this client.
    pub async fn connect_with(dialer: Dialer, name: &str) -> Result<Client> {
        let channel = open_channel(Address::Through(dialer), Bandwidth::default()).await;
        let channel = channel.map_err(|why| unreachable("of the dialer", &why))?;
        let user = User { client: name.to_owned(), ..User::default() };
        Ok(Client::new(Connection { channel, user, has_failover: false }, None, Arc::default()))
    }

    fn new(
        connection: Connection,
        direct: Option<Arc<DirectStores>>,
        pacers: Arc<Pacers>,
    ) -> Client {
        let connection = Arc::new(connection);
        Client {
            transfers: Transfers { connection: connection.clone(), direct, pacers },
            connection,
        }
    }

    /// The uploads and downloads of file data.
    pub fn transfers(&self) -> &Transfers {
        &self.transfers
    }

    /// The status of the server, its clients and its file stores.
    pub fn admin(&self) -> Admin<'_> {
        Admin { connection: &self.connection }
    }

    /// Consistency checks, garbage collection and backups.
    pub fn maintenance(&self) -> Maintenance<'_> {
        Maintenance { connection: &self.connection, pacers: &self.transfers.pacers }
    }

    /// Snapshots, versions, the trash and quotas.
    pub fn history(&self) -> History<'_> {
        History { connection: &self.connection }
    }

    /// Returns the entry at `path`, or fails if it does not exist.
    pub async fn stat(&self, path: &TreePath) -> Result<Entry> {
        self.find(path).await?.ok_or_else(|| Failure::of_server(path, &Code::NotFound.into()))
    }

    /// Returns the entry at `path`, or `None` if it does not exist.
    pub async fn find(&self, path: &TreePath) -> Result<Option<Entry>> {
        match self.node(path.place()).await {
            Ok(entry) => Ok(Some(entry)),
            Err(error) if error.code == Code::NotFound => Ok(None),
            Err(error) => Err(Failure::of_server(path, &error)),
        }
    }

    /// Returns the paths of inodes that are visible to this user. A file may have several.
    pub async fn names(&self, inos: Vec<Ino>) -> dfs_core::Result<Vec<Entry>> {
        let file_ids = inos.into_iter().map(|ino| ino.0).collect();
        let request = NamesReq { user: self.connection.user(), file_ids };
        let reply = self.connection.read(&request, PathsClient::names);
        reply.await?.nodes.into_iter().map(|node| entry_of(Some(node))).collect()
    }

    async fn node(&self, place: Place) -> dfs_core::Result<Entry> {
        let request = StatReq { user: self.connection.user(), place: Some(place) };
        entry_of(self.connection.read(&request, PathsClient::stat).await?.node)
    }

    /// Lists a directory page by page.
    pub fn pages(&self, dir: &TreePath, filter: Filter<'_>) -> Pages {
        let request = ListReq {
            user: self.connection.user(),
            place: Some(dir.place()),
            recursive: filter.recursive,
            glob: filter.glob.to_owned(),
            limit: 0,
            after: Vec::new(),
        };
        Pages { connection: self.connection.clone(), dir: dir.clone(), request: Some(request) }
    }

    /// Creates a directory. With `parents`, behaves like `mkdir -p`.
    pub async fn make_dir(
        &self,
        path: &TreePath,
        mode: Option<u32>,
        parents: bool,
    ) -> Result<Entry> {
        let (user, place) = (self.connection.user(), Some(path.place()));
        let request = MakeDirReq { user, place, mode, parents };
        let reply = match parents {
            true => Box::pin(self.connection.read(&request, PathsClient::make_dir)).await,
            false => self.connection.call(&request, PathsClient::make_dir).await,
        };
        let made = reply.and_then(|reply| entry_of(reply.node));
        made.map_err(|error| match error.code {
            Code::NotFound => Failure::of_server(path, &error).hint(MAKE_PARENTS),
            _ => change_failure(path, &error),
        })
    }

    /// Removes a path and, with `recursive`, everything below it.
    pub async fn delete(&self, path: &TreePath, recursive: bool) -> Result<()> {
        if path.name().is_empty() {
            return Err(Failure::new(path, "the root directory cannot be removed"));
        }
        let (user, place) = (self.connection.user(), Some(path.place()));
        let request = DeleteReq { user, place, recursive, ..DeleteReq::default() };
        let reply = self.connection.call(&request, PathsClient::delete);
        reply.await.map(drop).map_err(|error| match error.code {
            Code::IsDirectory | Code::NotEmpty if !recursive => Failure::of_server(path, &error)
                .hint("`dfs rm -r` removes a directory and its contents"),
            _ => change_failure(path, &error),
        })
    }

    /// Renames `from` to `to`, replacing an existing `to`.
    pub async fn rename(&self, from: &TreePath, to: &TreePath) -> Result<()> {
        let user = self.connection.user();
        let request =
            MoveReq { user, from: Some(from.place()), to: Some(to.place()), noreplace: false };
        let reply = self.connection.call(&request, PathsClient::r#move);
        reply.await.map(drop).map_err(|error| change_failure(format!("{from} to {to}"), &error))
    }

    /// Copies a file or symbolic link to `to`, replacing an existing file.
    pub async fn copy(&self, from: &TreePath, to: &TreePath) -> Result<Entry> {
        let user = self.connection.user();
        let request =
            CopyReq { user, from: Some(from.place()), to: Some(to.place()), noreplace: false };
        let reply = self.connection.call(&request, PathsClient::copy);
        reply.await.and_then(|reply| entry_of(reply.node)).about(format!("{from} to {to}"))
    }

    /// Executes all changes atomically: see [`Transaction::submit`].
    pub async fn transact(&self, all: Transaction) -> dfs_core::Result<TransactRep> {
        let Connection { channel, user, .. } = &*self.connection;
        Box::pin(all.submit(channel.clone(), user.clone())).await
    }
}

impl Pages {
    /// Returns the next page, or `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Page>> {
        let Some(request) = self.request.take() else { return Ok(None) };
        let ListRep { nodes, closed, next, .. } =
            self.connection.read(&request, PathsClient::list).await.about(&self.dir)?;
        let (shown, hidden): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node.attr.is_some());
        let entries = shown.into_iter().map(|node| entry_of(Some(node)).about(&self.dir));
        let inaccessible = closed.into_iter().chain(hidden.into_iter().map(|node| node.path));
        let inaccessible = inaccessible.map(String::into_bytes).collect();
        let page = Page { entries: entries.collect::<Result<_>>()?, inaccessible };
        if !next.is_empty() {
            self.request = Some(ListReq { after: next, ..request });
        }
        Ok(Some(page))
    }

    /// Returns all remaining entries, sorted by path.
    pub async fn remaining(mut self) -> Result<Page> {
        let mut all = Page::default();
        while let Some(page) = self.next().await? {
            all.entries.extend(page.entries);
            all.inaccessible.extend(page.inaccessible);
        }
        // Compare by component, so that a directory's descendants directly follow it.
        let is_slash = |byte: &u8| *byte == b'/';
        all.entries.sort_by(|a, b| a.path.split(is_slash).cmp(b.path.split(is_slash)));
        Ok(all)
    }
}

/// Decodes a node. Its path may be used locally, so it must not escape its directory.
fn entry_of(node: Option<Node>) -> dfs_core::Result<Entry> {
    let mut node = node.unwrap_or_default();
    let attr = node.attr.take();
    Ok(Entry { path: path_of(node)?, attr: convert::need_attr(attr)? })
}

fn path_of(node: Node) -> dfs_core::Result<Vec<u8>> {
    let path = match node.raw_path.is_empty() {
        true => node.path.into_bytes(),
        false => node.raw_path.to_vec(),
    };
    let leads_away = |name: &[u8]| matches!(name, b"" | b"." | b"..") || name.contains(&0);
    if !path.is_empty() && path.split(|byte| *byte == b'/').any(leads_away) {
        return Err(FsError::new(Code::Invalid, "the server sent an invalid path"));
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::v1::{Attr, Kind};

    fn entry(path: &str) -> dfs_core::Result<Entry> {
        let attr = Some(Attr { kind: Kind::File.into(), ..Attr::default() });
        entry_of(Some(Node { path: path.into(), attr, ..Node::default() }))
    }

    #[test]
    fn entry_path_cannot_escape_its_directory() {
        for path in ["a", "a/..b/c", ""] {
            assert_eq!(entry(path).unwrap().path, path.as_bytes());
        }
        for path in ["..", "a/../b", "/etc/passwd", "a//b", "./a", "a\0", "a/"] {
            assert_eq!(entry(path).unwrap_err().code, Code::Invalid, "{path}");
        }
    }
}
