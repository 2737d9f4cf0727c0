//! The name server: owns sessions, the namespace, leases, locks and callback promises.
//!
//! The state machines of `dfs-core` make all decisions, behind one lock in [`machines`]; this
//! directory executes them. Changes flow through [`mutate`] to the [`committer`], reads through
//! [`reads`], and leases through [`leases`].
//!
//! A change is committed only after other clients have invalidated what it affects. Session state
//! is journaled in the order in which it was decided.

pub(crate) mod coherence;
pub mod committer;
mod compat;
pub(crate) mod data;
pub mod locks;
pub mod mutation;
pub(crate) mod namespace;
pub mod op;
pub mod resolve;
pub(crate) mod session;
mod startup;
mod state;

#[doc(hidden)]
pub use compat::*;

use crate::clock::Clock;
use crate::storage::metadata::{Durability, MetaStore};
use crate::storage::objects::Objects;
use committer::{Committer, Work};
use dfs_core::access::Credentials;
use dfs_core::{BootTime, Code, FsError, Ino, OpId, Result, Seq, SessionId, grant, lock};
use dfs_proto::v1;
use dfs_threads::{Rest, Threads};
pub use session::control::StoresFor;
use state::journal::{Continuation, Entry, Journal, Record, rows_of};
use state::machines::Machines;
pub use state::outbox::Message;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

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
    /// A standby may take over, without knowing the directory delegations.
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

/// The one active name server.
pub struct NameServer {
    /// Durable metadata.
    pub store: Arc<dyn MetaStore>,
    /// File data, on the local disk or in the file stores.
    pub objects: Objects,
    /// Leader epoch.
    pub leader_epoch: u16,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    started: BootTime,
    settings: Settings,
    cookie_key: [u8; 16],
    /// Lower content versions were allocated before this start.
    first_version: u64,
    /// Lower inode numbers were allocated before this start.
    first_ino: Ino,
    /// See [`NameServer::is_roomy`].
    roomy: AtomicBool,
    committer: Committer,
    machines: Mutex<Machines>,
    /// Total time for which `machines` was locked.
    locked_time: committer::serial::Spent,
    journal: Mutex<Journal>,
    notes: data::compact::Notes,
    /// The change feed for watchers.
    pub changes: coherence::changes::Changes,
    /// When names and attributes last changed.
    pub recent: Arc<op::recent::RecentChanges>,
    watchers: coherence::holders::Watchers,
    /// Per-client request statistics.
    pub traffic: session::traffic::Traffic,
    delegations: OnceLock<Mutex<coherence::delegations::Delegations>>,
    /// Wakes the garbage collector.
    pub activity: Arc<committer::activity::Activity>,
    history: namespace::history::History,
    /// Whether the reference counts cover all stripes; false until the first recount.
    counted: AtomicBool,
    standing: locks::persistent::Pool,
    lookups: namespace::lookups::Lookups,
    /// Whether the server before this start recorded lookups.
    has_lookups: bool,
    /// Whether the index from inodes to their names is known to exist.
    has_name_index: AtomicBool,
    /// Wakes the timer task.
    rest: Arc<Rest>,
    me: Weak<NameServer>,
}

impl NameServer {
    /// Locks the state machines. Their records are queued for the journal before the lock is
    /// released, so the journal has them in decision order.
    fn lock(&self) -> Locked<'_> {
        let machines = self.machines.lock().expect("no panic under this lock");
        Locked { machines, server: self, since: Instant::now() }
    }

    /// Runs work that blocks on a disk off the request threads. Call it within their runtime.
    pub fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.settings.threads.blocking(&Handle::current(), work)
    }

    /// Converts the caller of a request from its wire form, applying root squash.
    pub fn caller(&self, caller: &v1::Caller) -> Caller {
        let mut who = dfs_proto::convert::credentials_from(caller);
        if self.settings.root_squash {
            who = who.squashed();
        }
        Caller {
            sid: SessionId(caller.sid),
            epoch: Seq(caller.epoch),
            op: OpId(caller.op_id),
            done_below: OpId(caller.done_below),
            who,
            is_ephemeral: false,
        }
    }

    /// Totals of the file system (statvfs(3)).
    pub fn statfs(&self, caller: &Caller) -> Result<v1::StatFsRep> {
        self.may_read(caller)?;
        let space = self.objects.space()?;
        Ok(v1::StatFsRep {
            fail: None,
            total_bytes: space.total,
            free_bytes: space.free,
            available_bytes: space.available,
            inodes: self.store.inodes()?,
        })
    }

    /// The hash key for directory cookies.
    pub fn cookie_key(&self) -> [u8; 16] {
        self.cookie_key
    }

    /// The inode that a directory entry refers to; `None` if it is missing or unreadable.
    pub fn named(&self, dir: Ino, name: &dfs_core::name::Name) -> Option<Ino> {
        let found = resolve::entry(&self.cookie_key, &*self.store, dir, name);
        found.ok().flatten().map(|entry| entry.ino)
    }

    /// Milliseconds since it was started.
    pub fn up_ms(&self) -> u64 {
        self.clock.now().since(self.started).as_millis() as u64
    }

    /// The status report of the server.
    pub fn status(&self) -> Result<v1::StatusRep> {
        let space = self.objects.space()?;
        let recovering = self.lock().sessions.in_grace();
        Ok(v1::StatusRep {
            fail: None,
            version: env!("CARGO_PKG_VERSION").into(),
            up_ms: self.up_ms(),
            leader_epoch: self.leader_epoch.into(),
            relaxed: self.settings.durability == Durability::Relaxed,
            root_squash: self.settings.root_squash,
            recovering,
            total_bytes: space.total,
            available_bytes: space.available.saturating_sub(self.settings.reserve_bytes),
            inodes: self.store.inodes()?,
            file_system_id: self.identity().id.0,
            ..v1::StatusRep::default()
        })
    }

    /// At shutdown, makes all metadata durable so that the next start needs no recovery.
    pub fn finish(&self) {
        if let Err(error) = self.store.finish() {
            tracing::error!(%error, "metadata could not be flushed");
        }
    }

    /// Fires expired timers and writes the journal.
    pub fn tick(&self) {
        self.lock().tick(self.clock.now());
        self.write_journal();
    }

    /// Appends records to the journal.
    fn journal(&self, records: Vec<Record>) {
        if !records.is_empty() {
            self.pending().add(records);
            self.write_journal();
        }
    }

    /// Commits the waiting journal records, unless a batch is in flight.
    fn write_journal(&self) {
        let Some(records) = self.pending().take(self.clock.now()) else { return };
        let me = self.me.clone();
        self.committer.submit(Work::Rows(rows_of(&records)), move |done| {
            let Some(server) = me.upgrade() else { return };
            if let Err(error) = done {
                tracing::error!(%error, "session records could not be journaled, trying again");
                server.pending().failed(server.clock.now(), records);
                return server.rest.end();
            }
            server.pending().committed();
            records.into_iter().for_each(|record| server.journaled(record.then));
            server.write_journal();
        });
    }

    fn pending(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().expect("no panic under this lock")
    }

    fn journaled(&self, then: Continuation) {
        let now = self.clock.now();
        match then {
            Continuation::Nothing => {}
            Continuation::Grant { ino, id } => {
                self.lock().grant(now, grant::Event::LostDurable { ino, id });
            }
            Continuation::Locks { ino, session } => {
                self.lock().lock(now, lock::Event::LostDurable { ino, session });
            }
            Continuation::Wake(waiter) => {
                // The waiter may have been cancelled.
                let _ = waiter.send(());
            }
        }
    }

    /// Waits until everything journaled so far is durable.
    async fn journal_settled(&self) -> Result<()> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.journal(vec![Record { fact: Entry::Nothing, then: Continuation::Wake(tx) }]);
        rx.await.map_err(|_| FsError::new(Code::Io, "the server is stopping"))
    }

    /// Returns when every change acknowledged so far is durable.
    pub async fn flush_for(&self, caller: &Caller) -> Result<()> {
        self.may_read(caller)?;
        self.commit_work(Work::Flush).await.map(drop)
    }

    /// Commits internal work, which has no client operation ID.
    async fn commit_work(&self, work: Work) -> Result<committer::Done> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        let turn = self.committer.enqueue(work, move |done| {
            // The receiver is gone if the server is stopping.
            let _ = tx.send(done);
        });
        turn.take().await;
        rx.await.unwrap_or_else(|_| Err(FsError::new(Code::Io, "the server is stopping")))
    }
}

/// The lock guard of the state machines. Dropping it dispatches their pending output.
struct Locked<'a> {
    machines: MutexGuard<'a, Machines>,
    server: &'a NameServer,
    since: Instant,
}

impl Deref for Locked<'_> {
    type Target = Machines;
    fn deref(&self) -> &Machines {
        &self.machines
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut Machines {
        &mut self.machines
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        self.server.rest.end();
        self.server.journal(std::mem::take(&mut self.machines.records));
        for ino in std::mem::take(&mut self.machines.orphans) {
            self.server.free_orphan(ino);
        }
        if self.machines.uploads.take_has_ended() {
            self.server.activity.expect_garbage();
        }
        self.server.locked_time.add(self.since.elapsed());
    }
}
