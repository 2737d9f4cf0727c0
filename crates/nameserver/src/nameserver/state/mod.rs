//! The state that all components share: the state machines, the journal and the stores.
//!
//! The state machines of `dfs-core` and the tables that their effects update (`uploads`,
//! `preallocated`, `inode_table`, `absences`, `replay`, `outbox`) are behind one mutex, which
//! is never held across a wait.
//!
//! A component locks the machines, steps them and unlocks them. Before the mutex is released, the
//! resulting records are queued for the `journal`, so they become durable in decision order. A
//! record takes effect only when it and all earlier ones are durable (I3).

pub(crate) mod absences;
pub(crate) mod authors;
pub(super) mod closes;
pub(crate) mod inode_table;
pub(crate) mod journal;
pub(crate) mod lapses;
pub(crate) mod lock_rights;
pub(crate) mod machines;
pub(crate) mod outbox;
pub(crate) mod preallocated;
pub(crate) mod queue;
pub(crate) mod recall_pause;
pub(crate) mod replay;
mod space;
pub(crate) mod timers;
pub(crate) mod unfinished;
pub(crate) mod uploads;
pub(crate) mod writers;

use super::catalog::Catalog;
use super::committer::activity::Activity;
use super::committer::serial::TotalTime;
use super::committer::starts::RecentStarts;
use super::committer::{Committer, Done, Edit, Setup, Work};
use super::op::FreeOrphan;
use super::replies::read_only;
use super::resolve::{self, Context};
use super::{Caller, Settings};
use crate::clock::Clock;
use crate::storage::disk;
use crate::storage::metadata::{Batch, MetaStore};
use crate::storage::objects::Objects;
use crate::tasks::Tasks;
use dfs_core::access::Credentials;
use dfs_core::history::view::is_old;
use dfs_core::{Code, Fence, FsError, GrantId, Ino, Result, Seq, SessionId, grant, lock};
use dfs_threads::IdleSignal;
use journal::{Continuation, Entry, Journal, Record, rows_of};
use machines::Machines;
pub(super) use space::Attempt;
pub use space::{Claimant, Expendable, Shortage};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, Instant};

/// The origin of the server's own operations. No session has this ID.
pub const NOBODY: SessionId = SessionId(0);

/// The state machines, and the stores and settings that every component uses.
pub struct State {
    /// Durable metadata.
    pub store: Arc<dyn MetaStore>,
    /// File data, on the local disk or in the file stores.
    pub objects: Objects,
    pub leader_epoch: u16,
    pub clock: Arc<dyn Clock>,
    pub settings: Settings,
    /// The hash key for directory cookies.
    pub cookie_key: [u8; 16],
    /// Lower content versions were allocated before this start.
    pub first_version: u64,
    /// Lower inode numbers were allocated before this start.
    pub first_ino: Ino,
    pub(super) starts: RecentStarts,
    pub committer: Committer,
    pub(crate) tasks: Tasks,
    /// Wakes the garbage collector.
    pub activity: Arc<Activity>,
    /// The tables of history and quotas.
    pub catalog: Arc<Catalog>,
    /// What frees space when collecting garbage is not enough.
    pub expendable: OnceLock<Weak<dyn Expendable>>,
    pub(crate) writers: writers::Writers,
    /// The error for all changes, once the file system is read-only.
    pub read_only: OnceLock<FsError>,
    /// What gives way before that: the data of uploads that may be resumed.
    pub(super) resumable: OnceLock<Weak<dyn Expendable>>,
    /// Unlinked inodes that could not be freed for lack of space.
    postponed: Arc<Mutex<BTreeSet<Ino>>>,
    /// Held while history gives way to a shortage of each kind. They have separate locks, because a
    /// deletion from a bucket waits for the copy of the metadata.
    giving_way: [tokio::sync::Mutex<()>; 2],
    machines: Mutex<Machines>,
    /// Total time for which `machines` was locked.
    locked_time: TotalTime,
    journal: Mutex<Journal>,
    /// Wakes the timer task.
    rest: Arc<IdleSignal>,
    me: Weak<State>,
}

impl State {
    /// Starts the committer, with empty state machines.
    pub fn start(
        setup: Setup,
        objects: Objects,
        settings: Settings,
        tasks: Tasks,
    ) -> Result<Arc<State>> {
        let (store, clock) = (setup.store.clone(), setup.clock.clone());
        let (first_version, first_ino) = (setup.numbers.next_version(), setup.numbers.next_ino());
        let (leader_epoch, cookie_key, activity) =
            (setup.epoch, setup.cookie_key, setup.activity.clone());
        let starts = RecentStarts::load(&*store)?;
        let catalog = setup.catalog.clone();
        let mut machines = Machines::new(setup.seq.clone(), leader_epoch);
        machines.feed = activity.feed.clone();
        let committer =
            Committer::start(setup).map_err(|e| disk::failed("start the committing thread", &e))?;
        Ok(Arc::new_cyclic(|me| State {
            tasks,
            store,
            objects,
            leader_epoch,
            clock,
            settings,
            cookie_key,
            first_version,
            first_ino,
            starts,
            committer,
            activity,
            catalog,
            expendable: OnceLock::new(),
            writers: writers::Writers::default(),
            read_only: OnceLock::new(),
            resumable: OnceLock::new(),
            postponed: Arc::default(),
            giving_way: Default::default(),
            machines: Mutex::new(machines),
            locked_time: TotalTime::default(),
            journal: Mutex::default(),
            rest: Arc::default(),
            me: me.clone(),
        }))
    }

    /// Locks the state machines for a query, without waking the timer task or writing the journal.
    pub fn inspect(&self) -> impl Deref<Target = Machines> {
        self.machines.lock().expect("no panic under this lock")
    }

    /// Locks the state machines. Their records are queued for the journal before the lock is
    /// released, so the journal has them in decision order.
    pub fn lock(&self) -> MachinesGuard<'_> {
        let machines = self.machines.lock().expect("no panic under this lock");
        MachinesGuard { machines, state: self, since: Instant::now() }
    }

    /// Runs work that blocks on a disk off the request threads. Call it within their runtime.
    pub fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> dfs_threads::Blocking<T> {
        self.settings.threads.spawn_blocking(work)
    }

    /// The inode that a directory entry refers to; `None` if it is missing or unreadable.
    pub fn named(&self, dir: Ino, name: &dfs_core::name::Name) -> Option<Ino> {
        let found = resolve::entry(&self.cookie_key, &*self.store, dir, name);
        found.ok().flatten().map(|entry| entry.ino)
    }

    /// The bytes of the `space` for file data that writes may use. A bucket has no reserve, and file
    /// stores have already subtracted theirs.
    pub fn usable(&self, space: &crate::storage::disk::Space) -> u64 {
        let is_local = self.objects.bucket().is_none() && !self.objects.is_shared();
        space.available.saturating_sub(if is_local { self.settings.reserve_bytes } else { 0 })
    }

    /// Fires expired timers and writes the journal.
    pub fn tick(&self) {
        self.lock().tick(self.clock.now());
        self.write_journal();
    }

    /// Commits internal work, which has no client operation ID.
    pub async fn commit_work(&self, work: Work) -> Result<Done> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        let turn = self.committer.enqueue(work, move |done| {
            // The receiver is gone if the server is stopping.
            let _ = tx.send(done);
        });
        turn.take().await;
        rx.await.unwrap_or_else(|_| Err(FsError::new(Code::Io, "the server is stopping")))
    }

    /// Commits an edit of history or quotas, and returns its result.
    pub async fn edit(&self, edit: Edit) -> Result<u64> {
        Ok(Box::pin(self.commit_work(Work::History(edit))).await?.number)
    }

    /// Reads the store on a blocking thread.
    pub async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&State) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let this = self.clone();
        let done = self.spawn_blocking(async move { read(&this) }).await;
        done.map_err(|_| FsError::new(Code::Io, "the metadata read was interrupted"))?
    }

    /// Waits until everything journaled so far is durable.
    pub async fn journal_settled(&self) -> Result<()> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.journal(vec![Record { fact: Entry::Nothing, then: Continuation::Wake(tx) }]);
        rx.await.map_err(|_| FsError::new(Code::Io, "the server is stopping"))
    }

    /// Whether journal records are waiting that the committer does not have yet.
    pub fn is_journal_behind(&self) -> bool {
        self.pending().is_waiting()
    }

    /// The caller as operations see it.
    pub fn context<'a>(&'a self, caller: &'a Caller) -> Context<'a> {
        Context { who: &caller.who, cookie_key: &self.cookie_key }
    }

    /// Refuses a caller whose session may not read. While the database is unavailable, the caller
    /// must retry: cached rows may be those of commits that the database has lost.
    pub fn may_read(&self, caller: &Caller) -> Result<()> {
        self.store.check_available()?;
        self.lock().sessions.check_read(caller.sid, caller.epoch, self.clock.now())
    }

    /// Refuses a read-only caller, and asks any caller to retry while the database is unavailable.
    pub fn may_change(&self, caller: &Caller) -> Result<()> {
        self.store.check_available()?;
        match caller.who.reach.read_only {
            true => Err(FsError::new(Code::ReadOnly, "this client may only read")),
            false => self.read_only.get().cloned().map_or(Ok(()), Err),
        }
    }

    /// Like [`may_change`](State::may_change), and also refuses an inode of history.
    pub fn may_change_inode(&self, caller: &Caller, ino: Ino) -> Result<()> {
        if is_old(ino) { Err(read_only()) } else { self.may_change(caller) }
    }

    /// The client's description of itself; empty if the session is gone.
    pub fn description(&self, sid: SessionId) -> String {
        self.lock().sessions.description(sid).unwrap_or_default().to_owned()
    }

    /// Whether a grant is from a previous run. Its ID and fence are the same sequence number.
    pub fn is_from_previous_run(&self, id: GrantId, fence: Fence) -> bool {
        id.0 == fence.0 && Seq(fence.0).epoch() < self.leader_epoch
    }

    /// A batch with numbers is always durable.
    pub async fn commit_numbers<const N: usize>(
        &self,
        numbers: [(Cow<'static, str>, u64); N],
    ) -> Result<()> {
        let batch = Batch { numbers: numbers.into(), ..Batch::default() };
        self.commit_work(Work::Rows(batch)).await.map(drop)
    }

    /// Makes every change that was queued before durable.
    pub async fn flush(&self) -> Result<()> {
        self.commit_work(Work::Flush).await.map(drop)
    }

    /// Removes an unlinked inode that is no longer open. After a failure for lack of space,
    /// [`free_postponed`](Self::free_postponed) retries, and after any other the next start.
    pub fn free_orphan(&self, ino: Ino) {
        let work = Work::Op {
            op: Arc::new(FreeOrphan { ino }),
            who: Credentials::root(),
            answer: None,
            rows: Default::default(),
        };
        let postponed = self.postponed.clone();
        self.committer.submit(work, move |done| {
            let mut postponed = postponed.lock().expect("no panic under this lock");
            postponed.remove(&ino);
            match done {
                Ok(_) => {}
                Err(error) if error.code == Code::NoSpace => drop(postponed.insert(ino)),
                Err(error) => {
                    tracing::error!(inode = %ino, %error, "an unlinked inode could not be freed");
                }
            }
        });
    }

    /// Whether an unlinked inode waits for space to be freed.
    pub(super) fn is_postponed(&self, ino: Ino) -> bool {
        self.postponed.lock().expect("no panic under this lock").contains(&ino)
    }

    /// Frees the inodes whose last rows did not fit into history on a full disk.
    pub(super) fn free_postponed(&self) {
        let inos = self.postponed.lock().expect("no panic under this lock").clone();
        inos.into_iter().for_each(|ino| self.free_orphan(ino));
    }

    /// The total time since the start in each serialized section: the state machines for leases,
    /// promises and locks; and commits, including their disk waits.
    pub fn serial(&self) -> [(&'static str, Duration); 2] {
        [("rules", self.locked_time.total()), ("commits", self.committer.spent())]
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
            let Some(this) = me.upgrade() else { return };
            if let Err(error) = done {
                tracing::error!(%error, "session records could not be journaled, trying again");
                this.pending().failed(this.clock.now(), records);
                return this.rest.wake();
            }
            this.pending().committed();
            records.into_iter().for_each(|record| this.journaled(record.then));
            this.write_journal();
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
}

/// The lock guard of the state machines. Dropping it dispatches their pending output.
pub struct MachinesGuard<'a> {
    machines: MutexGuard<'a, Machines>,
    state: &'a State,
    since: Instant,
}

impl Deref for MachinesGuard<'_> {
    type Target = Machines;
    fn deref(&self) -> &Machines {
        &self.machines
    }
}

impl DerefMut for MachinesGuard<'_> {
    fn deref_mut(&mut self) -> &mut Machines {
        &mut self.machines
    }
}

impl Drop for MachinesGuard<'_> {
    fn drop(&mut self) {
        self.state.rest.wake();
        self.state.journal(std::mem::take(&mut self.machines.records));
        for ino in std::mem::take(&mut self.machines.orphans) {
            self.state.free_orphan(ino);
        }
        if self.machines.uploads.take_has_ended() {
            self.state.activity.expect_garbage();
        }
        self.state.locked_time.add(self.since.elapsed());
    }
}
