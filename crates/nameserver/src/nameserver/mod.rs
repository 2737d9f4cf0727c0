//! The name server: owns sessions, the namespace, leases, locks and callback promises.
//!
//! The state machines of `dfs-core` make all decisions, behind one lock; this directory executes
//! them. [`NameServer`] only assembles the components. Each owns its private state and holds the
//! components that it calls, which are in the same or an earlier row of this table.
//!
//! | Module | Contents |
//! |---|---|
//! | [`catalog`], `views`, `old_paths` | the tables of history and quotas, and old trees |
//! | [`resolve`], [`op`], [`committer`] | permission checks, one file per change, group commit |
//! | `state` | the state machines, their lock and their journal |
//! | `coherence` | callback promises, invalidations, delegations and watchers |
//! | `namespace` | reads, the mutation pipeline and access checks |
//! | [`timeline`] | snapshots, the trash and the retention of history |
//! | `session` | the sessions of mounts, and ephemeral sessions |
//! | [`locks`] | leases, record locks and persistent locks |
//! | `data` | reads and writes of file data, uploads, compaction and snapshots |
//!
//! A change is committed only after other clients have invalidated what it affects. Session state
//! is journaled in the order in which it was decided.

/// Defines `new` for a component, from the components that it calls. Its own fields follow a `;`.
macro_rules! constructor {
    ($($part:ident: $kind:ty),+ $(,)? $(; $($field:ident = $value:expr),+)?) => {
        pub(in crate::nameserver) fn new($($part: &Arc<$kind>),+) -> Self {
            Self { $($part: $part.clone(),)+ $($($field: $value),+)? }
        }
    };
}

pub mod catalog;
#[doc(hidden)]
pub mod coherence;
pub mod committer;
mod compat;
#[doc(hidden)]
pub mod data;
mod eras;
#[doc(hidden)]
pub mod events;
#[cfg(test)]
pub(crate) mod fixture;
pub mod locks;
pub mod mutation;
#[doc(hidden)]
pub mod namespace;
#[doc(hidden)]
pub mod old_paths;
pub mod op;
#[doc(hidden)]
mod removals;
pub mod replies;
pub mod resolve;
pub mod second_copy;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod snapshot;
mod startup;
mod state;
mod statfs;
mod takeover;
pub mod timeline;
pub(crate) mod views;

#[doc(hidden)]
pub use compat::*;

use crate::clock::Clock;
use crate::storage::metadata::records::Point;
use crate::storage::metadata::{Batch, Durability, MetaStore};
use crate::storage::objects::Objects;
use crate::tasks::Tasks;
use catalog::Catalog;
use coherence::Coherence;
use coherence::changes::Changes;
use committer::activity::Activity;
use committer::{Edit, Work};
use data::compact::Compactor;
use data::content::FileReader;
use data::references::References;
use data::uploads::UploadManager;
use data::write::Writer;
use dfs_core::access::Credentials;
use dfs_core::callback::Key;
use dfs_core::extent::ObjectName;
use dfs_core::loss::LostLock;
use dfs_core::name::Name;
use dfs_core::quota::{Account, Limits};
use dfs_core::{BootTime, Code, FsError, Ino, OpId, Result, Seq, SessionId};
use dfs_proto::v1;
use dfs_threads::Threads;
use locks::leases::Leases;
use locks::list::LockList;
use locks::persistent::PersistentLocks;
use locks::record::RecordLocks;
use namespace::access::Access;
use namespace::history::History;
use namespace::mutate::Mutator;
use namespace::reads::Reader;
use session::Sessions;
pub use session::control::StoresFor;
use session::traffic::Traffic;
pub use state::outbox::Message;
use state::{Claimant, Shortage, State};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use timeline::Timeline;
use tokio::task::JoinHandle;

/// Bytes of history that [`NameServer::reclaim_for_store`] gives up.
const FOR_FULL_STORE: u64 = 256 << 20;

/// The session, operation ID and credentials of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The session.
    pub sid: SessionId,
    /// Its fencing number.
    pub epoch: Seq,
    /// Operation number.
    pub op: OpId,
    /// The client has received the replies of all operations below this one.
    pub done_below: OpId,
    /// The calling process.
    pub who: Credentials,
    /// The server keeps the session for one request of a program without a mount.
    pub is_ephemeral: bool,
    /// What the client assumed when it applied the change locally, if it says so.
    pub precondition: Option<ClientBaseline>,
    /// The lapse up to which the client has checked the request against its losses, if it says so.
    pub checked_lapse: Option<Seq>,
    /// The lost locks under which the data of a commit was written.
    pub lost_locks: Vec<LostLock>,
}

/// The state on which a client has applied a change ahead of the server.
#[derive(Clone, Copy, Debug)]
pub struct ClientBaseline {
    /// The latest lapse of its session at that time.
    pub last_lapse: Seq,
    /// The [own version](dfs_core::attr::Attr::own_version) of the inode that it changes.
    pub version: u64,
}

/// Settings of a name server.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// When changes are acknowledged.
    pub durability: Durability,
    /// Treat uid 0 of clients as nobody.
    pub root_squash: bool,
    /// Disk space in bytes that is reserved for changes that free space.
    pub reserve_bytes: u64,
    /// Where blocking work runs.
    pub threads: Threads,
    /// The root directory of a new tree.
    pub root: RootDir,
    /// Maximum number of concurrent persistent lock requests.
    pub lock_pool: usize,
    /// The metadata is in an external database, where a standby may take it over.
    pub followed: bool,
}

/// The owner and mode of a new root directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootDir {
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its permissions.
    pub mode: u32,
}

impl Default for RootDir {
    fn default() -> RootDir {
        RootDir { uid: 0, gid: 0, mode: 0o755 }
    }
}

/// The one active name server: the components that serve its requests.
pub struct NameServer {
    /// Durable metadata.
    pub store: Arc<dyn MetaStore>,
    /// File data, on the local disk or in the file stores.
    pub objects: Objects,
    /// Leader epoch.
    pub leader_epoch: u16,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// The change feed for watchers.
    pub changes: Changes,
    /// Per-client request statistics.
    pub traffic: Traffic,
    /// Wakes the garbage collector.
    pub activity: Arc<Activity>,
    /// The sessions of mounts.
    pub sessions: Arc<Sessions>,
    /// Callback promises, delegations and watchers.
    pub coherence: Arc<Coherence>,
    /// The position of the metadata, and the suspension of deletion.
    pub history: Arc<History>,
    /// The tables of history and quotas.
    pub catalog: Arc<Catalog>,
    /// Snapshots, the trash and retention.
    pub timeline: Arc<Timeline>,
    /// The listings of locks.
    pub lock_list: Arc<LockList>,
    #[doc(hidden)]
    pub access: Arc<Access>,
    #[doc(hidden)]
    pub reader: Arc<Reader>,
    #[doc(hidden)]
    pub mutator: Arc<Mutator>,
    #[doc(hidden)]
    pub leases: Arc<Leases>,
    #[doc(hidden)]
    pub record_locks: Arc<RecordLocks>,
    pub(crate) persistent_locks: Arc<PersistentLocks>,
    #[doc(hidden)]
    pub files: Arc<FileReader>,
    #[doc(hidden)]
    pub uploads: Arc<UploadManager>,
    pub(crate) compactor: Arc<Compactor>,
    #[doc(hidden)]
    pub references: Arc<References>,
    #[doc(hidden)]
    pub writer: Arc<Writer>,
    state: Arc<State>,
    started: BootTime,
}

impl NameServer {
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.state.tasks
    }

    /// Converts the caller of a request from its wire form, applying root squash.
    pub fn caller(&self, caller: &v1::Caller) -> Caller {
        let who = self.effective_credentials(dfs_proto::convert::credentials_from(caller));
        Caller {
            sid: SessionId(caller.sid),
            epoch: Seq(caller.epoch),
            op: OpId(caller.op_id),
            done_below: OpId(caller.done_below),
            who,
            is_ephemeral: false,
            precondition: (caller.expected_version != 0).then_some(ClientBaseline {
                last_lapse: Seq(caller.last_lapse),
                version: caller.expected_version,
            }),
            checked_lapse: caller.guarded.then_some(Seq(caller.last_lapse)),
            lost_locks: caller.lost_locks.iter().map(dfs_proto::convert::lost_lock_from).collect(),
        }
    }

    /// Applies root squash, if it is enabled.
    pub(crate) fn effective_credentials(&self, who: Credentials) -> Credentials {
        if self.state.settings.root_squash { who.squashed() } else { who }
    }

    /// The hash key for directory cookies.
    pub fn cookie_key(&self) -> [u8; 16] {
        self.state.cookie_key
    }

    /// Milliseconds since it was started.
    pub fn up_ms(&self) -> u64 {
        self.clock.now().since(self.started).as_millis() as u64
    }

    /// The status report of the server.
    pub fn status(&self) -> Result<v1::StatusRep> {
        let space = self.objects.reported_space()?;
        let recovering = self.state.lock().sessions.in_grace();
        let volume = self.objects.bucket().and_then(|objects| objects.volume().ok());
        Ok(v1::StatusRep {
            fail: None,
            version: env!("CARGO_PKG_VERSION").into(),
            up_ms: self.up_ms(),
            leader_epoch: self.leader_epoch.into(),
            relaxed: self.state.settings.durability == Durability::Relaxed,
            root_squash: self.state.settings.root_squash,
            recovering,
            read_only: self.history.may_change().is_err(),
            encrypted: volume.is_some_and(|volume| volume.data_key() != 0),
            total_bytes: space.total,
            available_bytes: self.state.usable(&space),
            inodes: self.store.inodes()?,
            file_system_id: self.history.identity().id.0,
            ..v1::StatusRep::default()
        })
    }

    /// At shutdown, makes all metadata durable so that the next start needs no recovery.
    pub fn finish(&self) {
        if let Err(error) = self.store.finish() {
            tracing::error!(%error, "metadata could not be flushed");
        }
    }

    /// Whether a session has returned from a lapse at or after `since`.
    #[doc(hidden)]
    pub fn has_lapsed_since(&self, sid: SessionId, since: BootTime) -> bool {
        self.state.inspect().absences.has_returned_since(sid, since)
    }

    /// Returns when every change acknowledged so far is durable, also in the [`second_copy`].
    pub async fn flush_for(&self, caller: &Caller) -> Result<()> {
        self.state.may_read(caller)?;
        self.state.flush().await?;
        Box::pin(second_copy::for_flush(self)).await
    }

    /// Runs work that waits for a disk or a database on a blocking thread.
    pub async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&NameServer) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let server = self.clone();
        let done = self.state.spawn_blocking(async move { work(&server) }).await;
        done.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?
    }

    /// Runs work that blocks on a disk off the request threads. Call it within their runtime.
    pub fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.state.settings.threads.blocking(&tokio::runtime::Handle::current(), work)
    }

    /// The client's description of itself; empty if the session is gone.
    pub fn description(&self, sid: SessionId) -> String {
        self.state.description(sid)
    }

    /// The inode that a directory entry refers to; `None` if it is missing or unreadable.
    pub fn named(&self, dir: Ino, name: &Name) -> Option<Ino> {
        self.state.named(dir, name)
    }

    /// Makes every change that was queued before durable.
    pub async fn flush(&self) -> Result<()> {
        self.state.flush().await
    }

    /// Durably commits rows that no client caches.
    #[doc(hidden)]
    pub async fn commit_rows(&self, rows: Batch) -> Result<()> {
        self.state.commit_work(Work::Rows(rows)).await?;
        self.flush().await
    }

    /// Removes an unlinked inode that is no longer open. After a failure, the next start retries.
    pub fn free_orphan(&self, ino: Ino) {
        self.state.free_orphan(ino);
    }

    /// Frees space as for a write by the superuser until `has_room`, for a few seconds at most.
    pub async fn reclaim_until(&self, has_room: impl Fn() -> bool) {
        // The caller's write reports a lack of space.
        let _ = self
            .state
            .reclaim(Shortage::Data, Claimant::User(0), || (!has_room()).then_some(0))
            .await;
    }

    /// Frees space for a file store that is full, and whose disk is not visible here.
    pub async fn reclaim_for_store(&self) {
        let target = self.timeline.expendable().saturating_sub_unsigned(FOR_FULL_STORE);
        self.reclaim_until(|| self.timeline.expendable() <= target).await;
        self.activity.reclaim_space().await;
    }

    /// Gives up history if a copy of the metadata then fits on the local disk.
    #[doc(hidden)]
    pub async fn reclaim_for_copy(&self) {
        // The copy reports a lack of space.
        let _ = self.state.reclaim_for_copy().await;
    }

    /// Frees the `missing` bytes for an object, if there are that many. Returns whether it has.
    #[doc(hidden)]
    pub async fn reclaim_if_enough(
        &self,
        object: Option<ObjectName>,
        missing: impl Fn() -> Option<u64>,
    ) -> Result<bool> {
        let claimant = match object {
            Some(name) => state::writers::of_object(&self.state, name).await,
            None => Claimant::Unknown,
        };
        Ok(self.state.can_reclaim(claimant, || missing().unwrap_or(0), Duration::ZERO).await?
            && self.state.reclaim(Shortage::Data, claimant, missing).await?)
    }

    /// Sets the limits of an account. Changes that clients have acknowledged arrive first.
    pub async fn set_limits(&self, account: Account, limits: Limits) -> Result<()> {
        let dir = if let Account::Directory(dir) = account { dir } else { Ino::ROOT };
        self.coherence.recall_below(dir).await?;
        self.state.edit(Edit::Limit(account, limits)).await?;
        self.state.lock().outboxes.quotas_changed();
        // Delegations that were granted meanwhile have ignored the limits.
        self.coherence.recall_below(dir).await
    }

    /// The automatic point that shows a time. Fails with `NotFound`.
    pub(crate) async fn point_at(&self, time: &[u8]) -> Result<(u64, Point)> {
        namespace::browse::point_at(&self.state, time).await
    }

    /// The total time since the start under the lock of the state machines, and in commits.
    pub fn serial(&self) -> [(&'static str, Duration); 2] {
        self.state.serial()
    }

    /// Fires expired timers and writes the journal.
    pub fn tick(&self) {
        self.state.tick();
    }

    /// Runs the timers until the server is dropped.
    pub fn run_timers(self: Arc<Self>) -> impl Future<Output = ()> + Send {
        self.state.clone().run_timers()
    }

    /// Compacts stripes until the server is dropped.
    pub fn run_compaction(self: Arc<Self>) -> impl Future<Output = ()> + Send {
        self.compactor.clone().run_compaction()
    }

    /// Moves the delegations that an earlier release recorded in this file to the metadata store.
    /// Call this before serving any client.
    pub fn remember_delegations(&self, path: &Path) -> Result<()> {
        self.coherence.remember_delegations(path)
    }

    /// For simulations: whether the server would wait for the session before a change (I7).
    #[doc(hidden)]
    pub fn counts_on(&self, sid: SessionId, epoch: Seq) -> bool {
        self.coherence.counts_on(sid, epoch)
    }

    /// For simulations: the first of these keys that could change without an invalidation (I6).
    pub fn first_unpromised(
        &self,
        sid: SessionId,
        keys: impl IntoIterator<Item = Key>,
    ) -> Result<Option<Key>> {
        self.coherence.first_unpromised(sid, keys)
    }
}
