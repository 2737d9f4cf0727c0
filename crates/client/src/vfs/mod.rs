//! POSIX operations on the shared file system.
//!
//! An operation that callback promises cover is served from memory without waiting; others go to
//! the content layer or the server. Every operation checks the session lease before it uses the
//! cache, and again for the TTL it gives the kernel.

mod attr;
mod cache;
mod compat;
mod conflicts;
mod create;
mod dir;
mod early_attr;
mod early_create;
mod early_link;
mod history;
mod local_names;
mod lock;
mod mount_point;
mod names;
mod open;
mod personal;
mod prefetch;
mod read;
mod remove;
mod rename;
mod report;
mod statfs;
mod strict;
mod sync;
mod takeover;
mod unlocks;
mod unnamed;
mod users;
mod walk;
mod write;
mod xattr;
mod xattr_effect;

#[doc(hidden)]
pub use crate::content::SizeGuard;
pub use crate::pending::queue::fences::CallStart;
pub use crate::rpc::Requester;
pub use crate::types::*;
pub use takeover::{Resent, Takeover};

use crate::cache::Cache;
use crate::client::Client;
use crate::clock::SystemClock;
use crate::config::Config;
use crate::content::Content;
use crate::handover::{self, Table};
use crate::kernel::KernelCache;
use crate::pending::replay::replay;
use crate::session::MountId;
use dfs_core::access::Credentials;
use dfs_core::attr::Kind;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

deprecated_names!(vfs);

/// Timeout for the first lease of a new session.
const FIRST_LEASE: Duration = Duration::from_secs(40);

/// One mounted tree. Must be dropped, and its methods polled, inside the runtime it was started on.
pub struct Vfs {
    pub(crate) client: Arc<Client>,
    pub(crate) content: Arc<Content>,
    root: Ino,
    dirs: dir::Handles,
    prefetcher: Arc<prefetch::ListingPrefetcher>,
    totals: statfs::Totals,
    root_cache: mount_point::RootCache,
    strict: strict::Handles,
    personal: personal::Personal,
    named_views: history::NamedViews,
    /// Has one receiver for each write-back in progress.
    write_backs: watch::Sender<()>,
    copying: conflicts::Copying,
}

impl Vfs {
    /// Connects to the server; calls run on `runtime`. Errors: `Unavailable` if the server does not
    /// answer within 5 seconds, `Busy` if the cache directory is in use, `TooOld`, `NotFound` and
    /// `NotDirectory` for the subtree.
    pub async fn start(
        config: Config,
        kernel: Arc<dyn KernelCache>,
        runtime: Handle,
    ) -> Result<Vfs> {
        Vfs::start_sharing(config, kernel, runtime, Table::default()).await
    }

    /// As [`start`](Vfs::start), and keeps the empty `table` current for a [`Takeover`]. Errors: also
    /// `TooOld` if the server does not support that.
    pub async fn start_sharing(
        config: Config,
        kernel: Arc<dyn KernelCache>,
        runtime: Handle,
        table: Table,
    ) -> Result<Vfs> {
        let cache = Arc::new(Cache::open(&config.cache_dir, config.cache_bytes)?);
        let commits = Box::pin(replay(&config, &cache)).await?;
        let mount = MountId { uuid: cache.uuid(), verifier: cache.verifier() };
        let client =
            Client::connect_sharing(config, mount, kernel, runtime, Arc::new(SystemClock), table)
                .await?;
        let content = Content::start_after_replay(&client, cache, &commits)?;
        client.run()?;
        let started = Vfs::from_parts(Arc::clone(&client), content).await;
        if started.is_err() {
            // Its session would otherwise compete with that of the next attempt.
            client.session.close().await;
        }
        started
    }

    /// Creates the file system interface of a running client.
    pub(crate) async fn from_parts(client: Arc<Client>, content: Arc<Content>) -> Result<Vfs> {
        let lease = timeout(FIRST_LEASE, client.session.gate_until(None)).await;
        lease.map_err(|_| FsError::new(Code::Unavailable, "the server granted no lease"))??;
        let sent = timeout(FIRST_LEASE, content.sender.send_recovered_creates()).await;
        sent.map_err(|_| FsError::new(Code::Unavailable, "the server does not answer"))?;
        if client.table().is_enabled() && !client.session.allows_takeover() {
            return Err(FsError::new(Code::TooOld, "option 'restart' needs a newer server"));
        }
        let root = subtree(&client).await?;
        client.table().put(handover::Kind::Root.only(), || root.0);
        Ok(Vfs::new(client, content, root))
    }

    fn new(client: Arc<Client>, content: Arc<Content>, root: Ino) -> Vfs {
        client.metadata.paths_begin_at(root);
        let (dirs, totals, root_cache, strict, personal, write_backs) = Default::default();
        let prefetcher = prefetch::ListingPrefetcher::new(&client);
        let vfs = Vfs {
            client,
            content,
            root,
            dirs,
            prefetcher,
            totals,
            root_cache,
            strict,
            personal,
            named_views: history::NamedViews::default(),
            write_backs,
            copying: conflicts::Copying::default(),
        };
        if vfs.client.table().get::<()>(handover::Kind::ChecksPermissions.only()).is_some() {
            vfs.check_permissions();
        }
        vfs
    }

    /// The directory that is the root here.
    pub fn root(&self) -> Ino {
        self.root
    }

    /// The client below, for its counters and its session.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// The caller's credentials as the server maps them, so that local checks match the server's.
    pub fn as_the_server_sees(&self, creds: Credentials) -> Credentials {
        self.client.session.seen_by_the_server(creds)
    }

    /// The start of a system call that begins now.
    pub fn call_start(&self) -> CallStart {
        CallStart::at(self.client.pending.queue.position())
    }

    /// Whether a refusal can cancel the changes of a system call that began at `start`.
    pub fn may_cancel(&self, start: CallStart) -> bool {
        self.client.pending.queue.may_be_refused_after(start.position)
    }

    /// Announces a write-back of mapped pages, which a shutdown waits for until the result is dropped.
    pub fn begin_write_back(&self) -> impl Send + use<> {
        self.write_backs.subscribe()
    }

    /// Whether the kernel has sent mapped pages that are not in the cache yet.
    pub fn has_write_backs(&self) -> bool {
        !self.write_backs.is_closed()
    }

    /// Saves everything and ends the session.
    pub async fn shutdown(&self) {
        if self.has_write_backs() {
            tracing::info!("waiting for the write-back of mapped pages");
            self.write_backs.closed().await;
        }
        if !self.client.succession.has_inherited_work() && !self.serves_soon().await {
            return;
        }
        self.until_serving().await;
        self.client.shutdown().await;
        if !self.is_unreachable() && self.content.unsaved().is_empty() {
            self.content.services.cache.retire_uuid();
        }
    }

    /// Keeps what a shutdown has not saved for the next mount, even after a reboot. Blocks until
    /// the cache is on disk. Errors: those of the cache's file system.
    pub fn seal_cache(&self) -> Result<()> {
        self.content.services.cache.seal()
    }

    /// Whether the server is believed to be unreachable.
    pub fn is_unreachable(&self) -> bool {
        self.client.is_unreachable()
    }

    /// Refuses a change on a read-only mount.
    pub(crate) fn writable(&self) -> Result<()> {
        match self.client.config.read_only {
            true => Err(FsError::new(Code::ReadOnly, "mounted read-only")),
            false => Ok(()),
        }
    }
}

/// Finds the configured subtree.
async fn subtree(client: &Client) -> Result<Ino> {
    let root = client.session.root();
    if client.config.subtree.is_empty() {
        return Ok(root);
    }
    let names = &client.config.subtree;
    let path = names.iter().map(|name| format!("/{name}")).collect::<String>();
    let request = v1::LookupPathReq {
        dir: root.0,
        components: names.iter().map(|name| name.as_bytes().to_vec().into()).collect(),
        ..Default::default()
    };
    let reply = client.call(&Credentials::root(), request).await?;
    let missing = || FsError::new(Code::NotFound, format!("the server has no directory '{path}'"));
    let attr = convert::attr_from(reply.attr.ok_or_else(missing)?)?;
    match attr.kind {
        Kind::Directory => Ok(attr.ino),
        _ => Err(FsError::new(Code::NotDirectory, format!("'{path}' is not a directory"))),
    }
}
