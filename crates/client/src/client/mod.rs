//! The state shared by all parts of a client: the session, the RPC layer, the metadata cache, and
//! the changes acknowledged ahead of the server.
//!
//! Cached metadata is served only while the session lease is valid. Pending changes are sent before
//! any request whose reply could depend on them.

pub(crate) mod change;
pub(crate) mod early;
mod hooks;
pub(crate) mod lock_holders;
pub(crate) mod lock_rights;
mod open_dirs;
mod replies;
mod succession;

pub use hooks::{BoxFuture, ContentHooks, ReclaimState};
pub(crate) use open_dirs::OpenDirs;
pub(crate) use succession::Succession;

use crate::clock::{Clock, SystemClock};
use crate::config::Config;
use crate::handover::Table;
use crate::interrupt;
use crate::kernel::KernelCache;
use crate::locks::HeldLocks;
use crate::metadata::{Key, Metadata};
use crate::metrics::Metrics;
use crate::pending::Pending;
use crate::pending::creates::PendingCreate;
use crate::pending::queue::Barrier;
use crate::rpc::Rpc;
use crate::session::{MountId, Session};
use crate::transport::Call;
use crate::types::Entry;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::{Ino, Result};
use dfs_proto::{convert, v1};
use std::future::Future;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::RwLock;

deprecated_names!(client);

/// One client's connection to one file system.
pub struct Client {
    /// The configuration.
    pub config: Config,
    /// The time source.
    pub clock: Arc<dyn Clock>,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// The session and its lease.
    pub session: Arc<Session>,
    /// The RPC layer.
    pub rpc: Rpc,
    /// Metadata cached under callback promises.
    pub metadata: Metadata,
    /// Record locks held here.
    pub locks: HeldLocks,
    pub(crate) lock_rights: lock_rights::Rights,
    /// The kernel's caches.
    pub kernel: Arc<dyn KernelCache>,
    /// Changes acknowledged locally that the server has not confirmed yet.
    pub(crate) pending: Pending,
    /// Shared by every moved directory that the kernel is about to look up.
    pub(crate) following: Arc<RwLock<()>>,
    /// Notified when promises on names have ended and new ones can be requested.
    pub(crate) promises_lost: tokio::sync::Notify,
    /// The runtime for RPCs.
    pub runtime: Handle,
    pub(crate) hooks: OnceLock<Weak<dyn ContentHooks>>,
    pub(crate) open_dirs: OpenDirs,
    pub(crate) succession: Succession,
    /// Set when the session is closed. Calls that fail after that say nothing about the server.
    pub(crate) was_unreachable: OnceLock<bool>,
}

impl Client {
    /// The server's view of the user who can read the cache directory. `None` if that is the root
    /// of a host, who can act as any of its users.
    pub(crate) fn cache_user(&self) -> Option<Credentials> {
        self.session.acts_as().or_else(|| self.config.cache_user.clone())
    }

    /// Opens a session without starting it, so that the content layer can be attached first.
    /// Errors: those of [`Session::establish`].
    pub async fn connect(
        config: Config,
        mount: MountId,
        kernel: Arc<dyn KernelCache>,
        runtime: Handle,
    ) -> Result<Arc<Client>> {
        Client::connect_with(config, mount, kernel, runtime, Arc::new(SystemClock)).await
    }

    /// As [`connect`](Self::connect), with another source of time.
    pub async fn connect_with(
        config: Config,
        mount: MountId,
        kernel: Arc<dyn KernelCache>,
        runtime: Handle,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Client>> {
        Client::connect_sharing(config, mount, kernel, runtime, clock, Table::default()).await
    }

    /// As [`connect_with`](Self::connect_with), for a client that keeps `table` current.
    pub(crate) async fn connect_sharing(
        config: Config,
        mount: MountId,
        kernel: Arc<dyn KernelCache>,
        runtime: Handle,
        clock: Arc<dyn Clock>,
        table: Table,
    ) -> Result<Arc<Client>> {
        let session = Session::open(&config, mount, clock, Arc::default()).await?;
        Client::of(config, session, kernel, runtime, table)
    }

    /// The client of a session that does not run yet.
    pub(crate) fn of(
        config: Config,
        mut session: Session,
        kernel: Arc<dyn KernelCache>,
        runtime: Handle,
        table: Table,
    ) -> Result<Arc<Client>> {
        let (clock, metrics) = (Arc::clone(&session.clock), Arc::clone(&session.metrics));
        session.table = table.clone();
        let session = Arc::new(session);
        let rpc = {
            let _inside = runtime.enter();
            Rpc::new(&config, Arc::clone(&session), Arc::clone(&metrics))?
        };
        Ok(Arc::new(Client {
            metadata: Metadata::new(Arc::clone(&clock)),
            open_dirs: OpenDirs::new(&session),
            config,
            clock,
            metrics,
            session,
            rpc,
            locks: HeldLocks::new(table.clone()),
            lock_rights: lock_rights::Rights::new(&table),
            kernel,
            pending: Pending::new(table),
            succession: Succession::default(),
            following: Arc::default(),
            promises_lost: Default::default(),
            runtime,
            hooks: OnceLock::new(),
            was_unreachable: OnceLock::new(),
        }))
    }

    /// The state for a successor. It stores nothing unless the mount outlives its daemon.
    pub fn table(&self) -> &Table {
        &self.session.table
    }

    /// Starts the control thread, which renews the lease and receives invalidations. Call once.
    pub fn run(self: &Arc<Self>) -> Result<()> {
        let me: Weak<Client> = Arc::downgrade(self);
        lock_rights::start(self);
        self.session.run(me)
    }

    /// Commits all work, releases all grants and ends the session.
    pub async fn shutdown(&self) {
        if let Some(hooks) = self.hooks() {
            hooks.shutdown().await;
        }
        let _ = self.was_unreachable.set(self.is_unreachable());
        self.session.close().await;
    }

    /// Attaches the content layer, once, before the session runs. The reference is weak because the
    /// content layer refers to the client.
    pub fn set_hooks(&self, hooks: Arc<dyn ContentHooks>) {
        let tied = self.hooks.set(Arc::downgrade(&hooks));
        assert!(tied.is_ok(), "the content layer is attached only once");
    }

    /// The content layer. `None` only during shutdown and in tests without one.
    pub fn hooks(&self) -> Option<Arc<dyn ContentHooks>> {
        self.hooks.get()?.upgrade()
    }

    /// Runs work that blocks on the disk on a background thread.
    pub(crate) fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> dfs_threads::Blocking<T> {
        self.config.threads.spawn_blocking_on(&self.runtime, work)
    }

    /// Whether the server is believed to be unreachable.
    pub(crate) fn is_unreachable(&self) -> bool {
        let now = || self.session.lease_left().is_none() || !self.rpc.is_answering();
        self.was_unreachable.get().copied().unwrap_or_else(now)
    }

    /// Whether a local handle of the file is open.
    pub fn is_open(&self, ino: Ino) -> bool {
        self.hooks().is_some_and(|hooks| hooks.is_open(ino))
    }

    /// Sends a call that changes no cached metadata (reads, grants, uploads), with the standard
    /// retry handling. Errors: PROTOCOL appendix A.
    pub async fn call<Q: Call>(&self, creds: &Credentials, request: Q) -> Result<Q::Reply> {
        if !Q::VERB.skips_pending_creates() {
            interrupt::wait(self.send_pending_changes()).await?;
        }
        self.rpc.call(creds, request).await
    }

    /// Like [`call`](Client::call), for a request about the data of `inos`. Only their deferred
    /// creates are sent first.
    pub(crate) async fn call_about<Q: Call>(
        &self,
        inos: &[Ino],
        creds: &Credentials,
        request: Q,
    ) -> Result<Q::Reply> {
        let these = || inos.iter().filter_map(|ino| self.pending.creates.get(*ino)).collect();
        interrupt::wait(self.send_pending(these)).await?;
        self.rpc.call(creds, request).await
    }

    /// Completes all deferred creates and removals, so that the next reply reflects them.
    pub(crate) async fn send_pending_changes(&self) {
        self.send_pending(|| self.pending.creates.all()).await;
    }

    async fn send_pending(&self, files: impl FnOnce() -> Vec<Arc<PendingCreate>>) {
        self.wait_for(self.pending.queue.holding(|_| true)).await;
        if !self.pending.creates.is_empty() {
            self.send_creates(files()).await;
        }
    }

    /// Returns when these changes are confirmed or undone.
    pub(crate) async fn wait_for(&self, changes: Barrier) {
        if !changes.is_passed() {
            self.rpc.poll_replies_now();
            changes.wait().await;
        }
    }

    /// Sends these deferred creates concurrently; the future waits for them. A refused file is kept
    /// or abandoned, and the commit of its data reports the error.
    pub(crate) fn send_creates(
        &self,
        files: Vec<Arc<PendingCreate>>,
    ) -> impl Future<Output = ()> + use<> {
        if !files.is_empty() {
            self.rpc.poll_replies_now();
        }
        let hooks = self.hooks();
        let send = |file: Arc<PendingCreate>| Some(hooks.as_ref()?.send_create(file.reserved.ino));
        let tasks: Vec<_> = files.into_iter().filter_map(send).collect();
        async move {
            for task in tasks {
                // A cancelled task is treated like a failed one.
                let _ = task.await;
            }
        }
    }

    /// Sends a change of the namespace or of attributes and follows it to its end even if the
    /// caller is interrupted. While it runs, nothing is answered from the cache for `touched`; when
    /// it is done `apply` enters the reply into the cache.
    pub async fn change<Q: Call>(
        self: &Arc<Self>,
        creds: &Credentials,
        touched: Vec<Key>,
        request: Q,
        apply: impl FnOnce(&Client, &Q::Reply) -> Result<()> + Send + 'static,
    ) -> Result<Q::Reply>
    where
        Q::Reply: Sync,
    {
        let inode = if let [Key::Attr(ino)] = touched[..] { Some(ino) } else { None };
        let place = self.pending.queue.push_waiting_update(creds.uid, inode);
        crate::client::change::run(self, creds, touched, request, place, apply).await
    }

    /// Like [`change`](Client::change), for a new name. It takes one round trip together with the
    /// pending changes. A refusal of the data of a `linked` file cancels it.
    pub(crate) async fn add_name<Q: Call<Reply: Sync>>(
        self: &Arc<Self>,
        creds: &Credentials,
        linked: Option<Ino>,
        touched: Vec<Key>,
        request: Q,
        apply: impl FnOnce(&Client, &Q::Reply) -> Result<()> + Send + 'static,
    ) -> Result<Q::Reply> {
        let place = self.push_after_pending(Change::new(ChangeKind::Update, creds.uid, linked));
        let place =
            place.unwrap_or_else(|| self.pending.queue.push_waiting_update(creds.uid, linked));
        crate::client::change::run(self, creds, touched, request, place, apply).await
    }

    /// Waits for a task that saves data. A signal interrupts the wait only while the server is
    /// unresponsive, so that a program's writes are visible once it has exited, even if killed.
    pub(crate) async fn wait_for_save<T>(
        &self,
        mut task: impl Future<Output = T> + Unpin,
    ) -> Result<T> {
        let interrupted = match interrupt::wait(&mut task).await {
            Ok(output) => return Ok(output),
            Err(interrupted) => interrupted,
        };
        tokio::select! {
            biased;
            output = &mut task => Ok(output),
            () = self.rpc.silence() => Err(interrupted),
            () = self.rpc.stall() => Err(interrupted),
        }
    }

    /// The server's attributes of an inode, from the cache if possible.
    pub async fn attr(&self, ino: Ino) -> Result<Attr> {
        self.session.gate().await?;
        if let Some(attr) = self.metadata.attr(ino) {
            self.metrics.hits.inc();
            return Ok(attr);
        }
        self.metrics.misses.inc();
        interrupt::wait(self.send_pending_changes()).await?;
        let stamp = self.metadata.stamp();
        let request = v1::GetAttrReq { ino: ino.0, ..Default::default() };
        let reply = self.rpc.call(&Credentials::root(), request).await?;
        let attr = convert::need_attr(reply.attr)?;
        Ok(self.metadata.store_attr(stamp, &reply.mark.unwrap_or_default(), attr))
    }

    /// Returns when every acknowledged change survives a power loss of the server, and with file
    /// stores or a bucket the loss of its disk. That is immediate if the server has acknowledged
    /// only such changes. Errors: `Io` if the server cannot confirm it; `NoSpace`.
    pub async fn flush(&self) -> Result<()> {
        interrupt::wait(self.send_pending_changes()).await?;
        let answered = self.pending.unflushed.answered();
        // The server that acknowledged these changes had already announced its durability mode.
        if !self.session.relaxed() && self.pending.unflushed.is_flushed() {
            return Ok(());
        }
        self.rpc.call(&Credentials::root(), v1::FlushReq::default()).await?;
        self.pending.unflushed.flushed(answered);
        Ok(())
    }

    /// The time for which the kernel may cache promised metadata (PROTOCOL 5.2); zero without a
    /// valid lease.
    pub fn ttl(&self) -> Duration {
        self.session.ttl()
    }

    /// Attributes for the kernel, overlaid with unsaved changes. Under a callback promise they are
    /// the newest known (at least as new as `attr`) and have a TTL.
    pub fn entry(&self, attr: Attr) -> Entry {
        self.session.known.add(attr.ino, self.table());
        let ttl = self.ttl();
        let (mut attr, ttl) = match self.metadata.share_attr(attr.ino, ttl) {
            Some(cached) if cached.attr_ver >= attr.attr_ver => (cached, ttl),
            _ => (attr, Duration::ZERO),
        };
        let unsaved = self.hooks().is_some_and(|hooks| hooks.overlay(&mut attr));
        // No invalidation would follow the commit, which changes them (ctime in particular).
        Entry { attr, ttl: if unsaved { Duration::ZERO } else { ttl } }
    }

    /// The last local handle of an inode without names is closed: the server may free it.
    pub fn orphan_done(&self, ino: Ino) {
        self.session.outbox.orphan_done(ino);
    }

    /// Keeps an inode alive that is open without a callback promise (PROTOCOL 3.6).
    pub fn open_hold(&self, ino: Ino) {
        self.session.outbox.open_hold(ino);
    }

    /// Old versions are no longer read here.
    pub fn unpin(&self, ino: Ino, ver: u64) {
        self.session.outbox.unpin(ino, ver);
    }

    /// Bytes flushed so far of a recalled grant (PROTOCOL 4.1).
    pub fn progress(&self, grant: u64, bytes: u64) {
        self.session.outbox.progress(grant, bytes);
    }
}
