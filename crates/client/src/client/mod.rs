//! What all parts of one client share: the session, calls, what is known under promises, and what was answered
//! before the server did.

pub(crate) mod change;
pub(crate) mod early;
mod hooks;

pub use hooks::{ContentHooks, Later, Restated};

use crate::clock::{Clock, SystemClock};
use crate::config::Config;
use crate::interrupt;
use crate::kernel::KernelCache;
use crate::locks::HeldLocks;
use crate::metadata::{Key, Metadata};
use crate::metrics::Metrics;
use crate::pending::Pending;
use crate::pending::creates::PendingCreate;
use crate::rpc::{Order, Rpc};
use crate::session::{MountId, Session};
use crate::transport::Call;
use crate::types::Entry;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::{Ino, Result};
use dfs_proto::{convert, v1};
use std::future::Future;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

/// One machine's relation to one server.
pub struct Client {
    /// How it was set up.
    pub config: Config,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// The session and its lease.
    pub session: Arc<Session>,
    /// Calls.
    pub rpc: Rpc,
    /// What is known under promises.
    pub metadata: Metadata,
    /// Record locks held here.
    pub locks: HeldLocks,
    /// The kernel's caches.
    pub kernel: Arc<dyn KernelCache>,
    /// Changes that were answered before the server did.
    pub(crate) pending: Pending,
    /// Shared by every moved directory that the kernel is about to look up.
    pub(crate) following: Arc<RwLock<()>>,
    /// Runtime of the calls.
    pub runtime: Handle,
    pub(crate) hooks: OnceLock<Weak<dyn ContentHooks>>,
}

impl Client {
    /// Opens a session. Nothing runs yet: the content layer is tied in first. Errors: those of
    /// [`Session::establish`].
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
        let metrics = Arc::new(Metrics::default());
        let session =
            Session::establish(&config, mount, Arc::clone(&clock), Arc::clone(&metrics)).await?;
        let rpc = {
            let _inside = runtime.enter();
            Rpc::new(&config, Arc::clone(&session), Arc::clone(&metrics))?
        };
        Ok(Arc::new(Client {
            metadata: Metadata::new(Arc::clone(&clock)),
            config,
            clock,
            metrics,
            session,
            rpc,
            locks: HeldLocks::default(),
            kernel,
            pending: Pending::default(),
            following: Arc::default(),
            runtime,
            hooks: OnceLock::new(),
        }))
    }

    /// Starts the control thread: from now on the lease lives and pushes arrive. Once.
    pub fn run(self: &Arc<Self>) -> Result<()> {
        let me: Weak<Client> = Arc::downgrade(self);
        self.session.run(me)
    }

    /// Saves everything, gives back what is held and ends the session.
    pub async fn shutdown(&self) {
        if let Some(hooks) = self.hooks() {
            hooks.shutdown().await;
        }
        self.session.close().await;
    }

    /// Ties the content layer in, once, before the session runs. It refers to the client, so the
    /// client holds it only weakly.
    pub fn set_hooks(&self, hooks: Arc<dyn ContentHooks>) {
        let tied = self.hooks.set(Arc::downgrade(&hooks));
        assert!(tied.is_ok(), "the content layer is tied in once");
    }

    /// The content layer. None only in tests that run without one, and while everything ends.
    pub fn hooks(&self) -> Option<Arc<dyn ContentHooks>> {
        self.hooks.get()?.upgrade()
    }

    /// Does work that waits for the disk, beside the calls.
    pub(crate) fn beside<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.config.threads.blocking(&self.runtime, work)
    }

    /// Whether the server does not answer, as far as is known.
    pub(crate) fn is_away(&self) -> bool {
        self.session.lease_left().is_none() || !self.rpc.is_answering()
    }

    /// Whether a local handle of the inode is open.
    pub fn is_open(&self, ino: Ino) -> bool {
        self.hooks().is_some_and(|hooks| hooks.is_open(ino))
    }

    /// Sends a call that changes nothing this side caches (reads, grants, uploads), follows the
    /// fixed reactions, and returns the reply. Errors: PROTOCOL appendix A.
    pub async fn call<Q: Call>(&self, who: &Credentials, request: Q) -> Result<Q::Reply> {
        if !Q::VERB.tells_itself() {
            interrupt::wait(self.tell_all()).await?;
        }
        self.rpc.call(who, request).await
    }

    /// As [`call`](Client::call), for what is asked about the content of some files: of those that were
    /// made here only these matter to the answer.
    pub(crate) async fn call_about<Q: Call>(
        &self,
        inos: &[Ino],
        who: &Credentials,
        request: Q,
    ) -> Result<Q::Reply> {
        let these = || inos.iter().filter_map(|ino| self.pending.creates.get(*ino)).collect();
        interrupt::wait(self.tell_of(these)).await?;
        self.rpc.call(who, request).await
    }

    /// Before anything is asked, the server hears of the files that were made here and of the names
    /// that were removed: the answer shows them.
    pub(crate) async fn tell_all(&self) {
        self.tell_of(|| self.pending.creates.all()).await;
    }

    async fn tell_of(&self, files: impl FnOnce() -> Vec<Arc<PendingCreate>>) {
        self.removals_over(&self.pending.in_flight.under_way()).await;
        if !self.pending.creates.is_empty() {
            self.tell(files()).await;
        }
    }

    /// Returns when no removal is under way in any of these directories.
    pub(crate) async fn removals_over(&self, dirs: &[Ino]) {
        if self.pending.in_flight.touch(dirs) {
            self.rpc.hurry();
            self.pending.in_flight.over(dirs).await;
        }
    }

    /// Begins to tell the server of these files, all at a time; the future waits for it. One that is refused stays or is given up; the
    /// commit of its content says so.
    pub(crate) fn tell(&self, files: Vec<Arc<PendingCreate>>) -> impl Future<Output = ()> + use<> {
        if !files.is_empty() {
            self.rpc.hurry();
        }
        let hooks = self.hooks();
        let tell = |file: Arc<PendingCreate>| Some(hooks.as_ref()?.tell(file.drawn.ino));
        let tasks: Vec<_> = files.into_iter().filter_map(tell).collect();
        async move {
            for task in tasks {
                // One that was cut off told nothing, like one that failed.
                let _ = task.await;
            }
        }
    }

    /// Sends a change of the namespace or of attributes and follows it to its end even if the
    /// caller is interrupted. While it runs, nothing is answered from the cache for `touched`; when
    /// it is done `apply` enters the reply into the cache.
    pub async fn change<Q: Call>(
        self: &Arc<Self>,
        who: &Credentials,
        touched: Vec<Key>,
        request: Q,
        apply: impl FnOnce(&Client, &Q::Reply) -> Result<()> + Send + 'static,
    ) -> Result<Q::Reply>
    where
        Q::Reply: Sync,
    {
        crate::client::change::run(self, who, touched, (request, Order::default()), apply).await
    }

    /// Waits for a task that saves something. A signal ends that only while the server does not answer: what
    /// a program has written is there for everybody when it is over, also if it was killed.
    pub(crate) async fn followed<T>(&self, mut task: impl Future<Output = T> + Unpin) -> Result<T> {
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

    /// Attributes as the server knows them: from the cache, else asked.
    pub async fn attr(&self, ino: Ino) -> Result<Attr> {
        self.session.gate().await?;
        if let Some(attr) = self.metadata.attr(ino) {
            self.metrics.hits.inc();
            return Ok(attr);
        }
        self.metrics.misses.inc();
        interrupt::wait(self.tell_all()).await?;
        let asked = self.metadata.asked();
        let request = v1::GetAttrReq { ino: ino.0, ..Default::default() };
        let reply = self.rpc.call(&Credentials::root(), request).await?;
        let attr = convert::need_attr(reply.attr)?;
        Ok(self.metadata.store_attr(asked, &reply.mark.unwrap_or_default(), attr))
    }

    /// Returns when every change answered so far survives a power loss of the server: at once unless
    /// it runs `--durability relaxed` or one was answered before its flush. Errors: `Io` if it cannot
    /// say so.
    pub async fn flush(&self) -> Result<()> {
        interrupt::wait(self.tell_all()).await?;
        let answered = self.pending.unflushed.answered();
        // What was answered was answered by a server that had said which it is.
        if !self.session.relaxed() && self.pending.unflushed.is_flushed() {
            return Ok(());
        }
        self.rpc.call(&Credentials::root(), v1::FlushReq::default()).await?;
        self.pending.unflushed.flushed(answered);
        Ok(())
    }

    /// Lifetime the kernel may give to something promised now (PROTOCOL 5.2); zero while the lease
    /// is not live.
    pub fn ttl(&self) -> Duration {
        self.session.ttl()
    }

    /// Attributes for the kernel: local unsaved changes laid over them, with a lifetime if they are
    /// promised (and then the newest ones known, at least as new as `attr`).
    pub fn entry(&self, attr: Attr) -> Entry {
        let ttl = self.ttl();
        let (mut attr, ttl) = match self.metadata.lend_attr(attr.ino, ttl) {
            Some(cached) if cached.attr_ver >= attr.attr_ver => (cached, ttl),
            _ => (attr, Duration::ZERO),
        };
        let unsaved = self.hooks().is_some_and(|hooks| hooks.overlay(&mut attr));
        // Nobody would tell the kernel what the commit makes of them (ctime, above all).
        Entry { attr, ttl: if unsaved { Duration::ZERO } else { ttl } }
    }

    /// The last local handle of an inode without names is closed: the server may free it.
    pub fn orphan_done(&self, ino: Ino) {
        self.session.outbox.orphan_done(ino);
    }

    /// An inode is open without a promise on it: keeps it alive (PROTOCOL 3.6).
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
