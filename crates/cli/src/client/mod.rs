//! The connection to a server, and the calls that have one answer.

mod care;
mod content;
mod exact;
mod listings;
mod locks;
mod resolve;
mod sync;

pub use care::Snapshot;
pub use content::{Content, Header, Piece};
pub use exact::Told;

use crate::failure::{Failure, Result};
use crate::local;
use crate::path::TreePath;
use dfs_client::config::{Address, Dialer};
use dfs_client::rpc::transaction::Transaction;
use dfs_client::transport::{self, reason};
use dfs_core::attr::Attr;
use dfs_core::limits::{GRACE, MESSAGE_MAX};
use dfs_core::{Code, FsError, Ino};
use dfs_proto::call::Reply;
use dfs_proto::v1::admin_client::AdminClient;
use dfs_proto::v1::care_client::CareClient;
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::*;
use dfs_proto::{convert, status};
use std::future::Future;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::{Channel, Endpoint};

/// Time to connect, once the address is known.
const CONNECT_MAX: Duration = Duration::from_secs(4);
/// Time to get a new certificate, about once a month.
const RENEW_MAX: Duration = Duration::from_secs(2);
/// A server that is silent for so long is asked whether it is there.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// It is given up after this time without a reply or progress.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Bytes that may be under way of one file, and of all.
const WINDOW_OF_ONE: u32 = 4 * 1024 * 1024;
const WINDOW_OF_ALL: u32 = 4 * WINDOW_OF_ONE;
/// A server that has just started takes changes after that time at the latest.
const GRACE_MAX: Duration = GRACE.saturating_add(Duration::from_secs(5));
/// What to do where a directory is missing.
pub const MAKE_PARENTS: &str = "`dfs mkdir -p` makes directories with those above";
/// Shortest pause before a call is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// A server that answers. Clones share the connection.
#[derive(Clone)]
pub struct Client {
    server: Channel,
    paths: PathsClient<Channel>,
    admin: AdminClient<Channel>,
    names: Box<NameServerClient<Channel>>,
    // On the heap: each copy under way has this.
    care: Box<CareClient<Channel>>,
    user: User,
}

/// Something that has a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Below the directory that was listed, or from the root.
    pub path: Vec<u8>,
    /// Its attributes.
    pub attr: Attr,
}

/// What to list.
#[derive(Clone, Copy, Debug, Default)]
pub struct Filter<'a> {
    /// Everything below, too.
    pub recursive: bool,
    /// Only what matches; empty: all.
    pub glob: &'a str,
}

/// The pages of a listing.
pub struct Pages {
    client: Client,
    dir: TreePath,
    /// `None`: the last page was there.
    request: Option<ListReq>,
}

/// A part of a listing.
#[derive(Default)]
pub struct Page {
    /// What is there, in no particular order; a directory stands before what is in it.
    pub entries: Vec<Entry>,
    /// What is there, too, but hidden from this user: directories that may not be listed, and what is in
    /// those that may not be searched.
    pub closed: Vec<Vec<u8>>,
}

/// The error is the reason for the user.
async fn open_channel(address: Address) -> std::result::Result<Channel, String> {
    let endpoint = Endpoint::from_static("http://dfs")
        .http2_keep_alive_interval(SILENCE_MAX)
        .initial_stream_window_size(WINDOW_OF_ONE)
        .initial_connection_window_size(WINDOW_OF_ALL);
    let connecting = Box::pin(transport::connect_now(endpoint, address, ANSWER_MAX));
    match timeout(CONNECT_MAX, connecting).await {
        Ok(connected) => connected.map_err(|error| reason(&error)),
        Err(_) => Err(format!("no answer within {CONNECT_MAX:?}")),
    }
}

fn unreachable(server: &str, why: &str) -> Failure {
    Failure::new(format_args!("server {server}"), why)
        .final_for_all()
        .hint("is dfs-server running there? Name another with --server HOST:PORT")
}

impl Client {
    /// Connects to `HOST:PORT` or `unix:/path` within some seconds. `command` says what for.
    pub async fn connect(server: &str, command: &str) -> Result<Client> {
        let failure = |why: &str| unreachable(server, why);
        let is_local = server.starts_with("unix:");
        let address = match server.strip_prefix("unix:") {
            Some(path) => Address::Unix(path.strip_prefix("//").unwrap_or(path).into()),
            None => {
                transport::resolve(server).await.map_err(|error| failure(&reason(&error)))?;
                Address::Tcp(server.to_owned())
            }
        };
        let channel = open_channel(address).await.map_err(|why| failure(&why))?;
        if !is_local {
            // What cannot be renewed today can be tomorrow; some commands run for months.
            let _ = timeout(RENEW_MAX, Box::pin(transport::renew(server))).await;
            let server = Address::Tcp(server.to_owned());
            tokio::spawn(async move { transport::keep(&server).await });
        }
        Ok(Client::new(channel, local::caller(command)))
    }

    /// Connects as root through a dialer. `name` describes this client.
    pub async fn through(dialer: Dialer, name: &str) -> Result<Client> {
        let channel = open_channel(Address::Through(dialer)).await;
        let channel = channel.map_err(|why| unreachable("of the dialer", &why))?;
        Ok(Client::new(channel, User { client: name.to_owned(), ..User::default() }))
    }

    fn new(channel: Channel, user: User) -> Client {
        Client {
            server: channel.clone(),
            paths: PathsClient::new(channel.clone()).max_decoding_message_size(MESSAGE_MAX),
            admin: AdminClient::new(channel.clone()).max_decoding_message_size(MESSAGE_MAX),
            names: NameServerClient::new(channel.clone()).into(),
            care: CareClient::new(channel).max_decoding_message_size(MESSAGE_MAX).into(),
            user,
        }
    }

    /// What is there.
    pub async fn stat(&self, path: &TreePath) -> Result<Entry> {
        self.find(path).await?.ok_or_else(|| Failure::of_server(path, &Code::NotFound.into()))
    }

    /// What is there, if anything is.
    pub async fn find(&self, path: &TreePath) -> Result<Option<Entry>> {
        match self.node(path.place()).await {
            Ok(entry) => Ok(Some(entry)),
            Err(error) if error.code == Code::NotFound => Ok(None),
            Err(error) => Err(Failure::of_server(path, &error)),
        }
    }

    /// The names of inodes, as far as this user may see them; a file may have several.
    pub async fn names(&self, inos: Vec<Ino>) -> dfs_core::Result<Vec<Entry>> {
        let file_ids = inos.into_iter().map(|ino| ino.0).collect();
        let request = NamesReq { user: Some(self.user.clone()), file_ids };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.names(request).await }
        });
        reply.await?.nodes.into_iter().map(|node| entry_of(Some(node))).collect()
    }

    async fn node(&self, place: Place) -> dfs_core::Result<Entry> {
        let request = StatReq { user: Some(self.user.clone()), place: Some(place) };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.stat(request).await }
        });
        entry_of(reply.await?.node)
    }

    /// What is in a directory, page by page.
    pub fn pages(&self, dir: &TreePath, filter: Filter<'_>) -> Pages {
        let request = ListReq {
            user: Some(self.user.clone()),
            place: Some(dir.place()),
            recursive: filter.recursive,
            glob: filter.glob.to_owned(),
            limit: 0,
            after: Vec::new(),
        };
        Pages { client: self.clone(), dir: dir.clone(), request: Some(request) }
    }

    /// Makes a directory. With `parents` those above it, too, and it may be there.
    pub async fn make_dir(
        &self,
        path: &TreePath,
        mode: Option<u32>,
        parents: bool,
    ) -> Result<Entry> {
        let (user, place) = (Some(self.user.clone()), Some(path.place()));
        let request = MakeDirReq { user, place, mode, parents };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.make_dir(request).await }
        });
        let made = reply.await.and_then(|reply| entry_of(reply.node));
        made.map_err(|error| match error.code {
            Code::NotFound => Failure::of_server(path, &error).hint(MAKE_PARENTS),
            _ => Failure::of_server(path, &error),
        })
    }

    /// Removes a name, and with `recursive` all below it.
    pub async fn delete(&self, path: &TreePath, recursive: bool) -> Result<()> {
        if path.name().is_empty() {
            return Err(Failure::new(path, "the root directory cannot be removed"));
        }
        let (user, place) = (Some(self.user.clone()), Some(path.place()));
        let request = DeleteReq { user, place, recursive, ..DeleteReq::default() };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.delete(request).await }
        });
        reply.await.map(drop).map_err(|error| match error.code {
            Code::IsDirectory | Code::NotEmpty if !recursive => Failure::of_server(path, &error)
                .hint("`dfs rm -r` removes a directory with all that is in it"),
            _ => Failure::of_server(path, &error),
        })
    }

    /// Gives `from` the name `to`, in place of what has it.
    pub async fn rename(&self, from: &TreePath, to: &TreePath) -> Result<()> {
        let request = MoveReq {
            user: Some(self.user.clone()),
            from: Some(from.place()),
            to: Some(to.place()),
            noreplace: false,
        };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.r#move(request).await }
        });
        let subject = || format!("{from} to {to}");
        reply.await.map(drop).map_err(|error| Failure::of_server(subject(), &error))
    }

    /// Makes `to` a copy of a file or a symbolic link, in place of a file that has the name.
    pub async fn copy(&self, from: &TreePath, to: &TreePath) -> Result<Entry> {
        let request = CopyReq {
            user: Some(self.user.clone()),
            from: Some(from.place()),
            to: Some(to.place()),
            noreplace: false,
        };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.copy(request).await }
        });
        let subject = || format!("{from} to {to}");
        let copied = reply.await.and_then(|reply| entry_of(reply.node));
        copied.map_err(|error| Failure::of_server(subject(), &error))
    }

    /// Executes all changes atomically: see [`Transaction::submit`].
    pub async fn transact(&self, all: Transaction) -> dfs_core::Result<TransactRep> {
        Box::pin(all.submit(self.server.clone(), self.user.clone())).await
    }

    /// How the server is.
    pub async fn status(&self) -> Result<StatusRep> {
        let reply = self.admin.clone().status(StatusReq {}).await.map_err(admin_failure)?;
        reply.into_inner().into_result().map_err(|error| Failure::of_server("status", &error))
    }

    /// Programs without a mount that have locked a file by its number; none if the server does not say.
    pub async fn lockers(&self, file_id: u64) -> Vec<String> {
        let request = HoldersReq { user: Some(self.user.clone()), file_id };
        let reply = LocksClient::new(self.server.clone()).holders(request).await;
        let holders = reply.map(|reply| reply.into_inner().holders).unwrap_or_default();
        holders.into_iter().map(|holder| holder.client).collect()
    }

    /// Its file stores.
    pub async fn stores(&self) -> Result<StoresRep> {
        let reply = self.names.clone().stores(StoresReq {}).await.map_err(admin_failure)?;
        reply.into_inner().into_result().map_err(|error| Failure::of_server("stores", &error))
    }

    /// Moves everything away from a store, or lets it have new things again.
    pub async fn drain(&self, store: &str, undo: bool) -> Result<()> {
        let request = DrainReq { store: store.into(), undo };
        let reply = self.names.clone().drain(request).await.map_err(admin_failure)?;
        let done = reply.into_inner().into_result();
        done.map(drop).map_err(|error| match error.code {
            Code::NotFound => Failure::new(store, "no file store has this address")
                .hint("`dfs stores` lists the addresses"),
            _ => Failure::of_server(store, &error),
        })
    }

    /// What each client has done so far.
    pub async fn traffic(&self) -> Result<TrafficRep> {
        let reply = self.admin.clone().traffic(TrafficReq {}).await.map_err(admin_failure)?;
        Ok(reply.into_inner())
    }

    async fn ask<R: Reply, F>(
        &self,
        call: impl Fn(PathsClient<Channel>) -> F,
    ) -> dfs_core::Result<R>
    where
        F: Future<Output = Result<tonic::Response<R>, tonic::Status>>,
    {
        patiently(|| {
            let reply = call(self.paths.clone());
            async { reply.await.map_err(|s| status::to_error(&s))?.into_inner().into_result() }
        })
        .await
    }
}

/// Tries, and again as long as the server asks for it because it has just started.
pub async fn patiently<R, F>(attempt: impl Fn() -> F) -> dfs_core::Result<R>
where
    F: Future<Output = dfs_core::Result<R>>,
{
    let give_up = Instant::now() + GRACE_MAX;
    loop {
        // On the heap: a call takes kilobytes, which would add up in all who wait for it.
        let result = Box::pin(attempt()).await;
        match result.as_ref().map_err(|error| error.code) {
            Err(Code::Grace(pause) | Code::Retry(pause)) if Instant::now() < give_up => {
                tokio::time::sleep(pause.max(PAUSE_MIN)).await;
            }
            _ => return result,
        }
    }
}

impl Pages {
    /// The next page; `None` behind the last.
    pub async fn next(&mut self) -> Result<Option<Page>> {
        let Some(request) = self.request.take() else { return Ok(None) };
        let reply = self.client.ask(|mut paths| {
            let request = request.clone();
            async move { paths.list(request).await }
        });
        let page = async {
            let reply: ListRep = reply.await?;
            let (shown, hidden): (Vec<_>, Vec<_>) =
                reply.nodes.into_iter().partition(|node| node.attr.is_some());
            let entries = shown.into_iter().map(|node| entry_of(Some(node)));
            let closed = reply.closed.into_iter().chain(hidden.into_iter().map(|node| node.path));
            let closed = closed.map(String::into_bytes).collect();
            Ok((Page { entries: entries.collect::<dfs_core::Result<_>>()?, closed }, reply.next))
        };
        let (page, next) = page.await.map_err(|error| Failure::of_server(&self.dir, &error))?;
        if !next.is_empty() {
            self.request = Some(ListReq { after: next, ..request });
        }
        Ok(Some(page))
    }

    /// All that follows, ordered by path.
    pub async fn rest(mut self) -> Result<Page> {
        let mut all = Page::default();
        while let Some(page) = self.next().await? {
            all.entries.extend(page.entries);
            all.closed.extend(page.closed);
        }
        // By names, not by bytes: so all below a directory follows it at once.
        let is_slash = |byte: &u8| *byte == b'/';
        all.entries.sort_by(|a, b| a.path.split(is_slash).cmp(b.path.split(is_slash)));
        Ok(all)
    }
}

/// A node from the wire. Its path may become one of this machine, so it must not lead elsewhere.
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
        return Err(FsError::new(Code::Invalid, "the server sent a wrong path"));
    }
    Ok(path)
}

fn admin_failure(status: tonic::Status) -> Failure {
    Failure::of_server("server", &status::to_error(&status))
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
    fn entry_never_leads_out_of_its_directory() {
        for path in ["a", "a/..b/c", ""] {
            assert_eq!(entry(path).unwrap().path, path.as_bytes());
        }
        for path in ["..", "a/../b", "/etc/passwd", "a//b", "./a", "a\0", "a/"] {
            assert_eq!(entry(path).unwrap_err().code, Code::Invalid, "{path}");
        }
    }
}
