//! Group commit: each batch consists of the jobs that were queued while the previous batch was
//! being made durable. A job completes after its batch.
//!
//! Jobs take effect in queue order. Queueing never blocks; the queue is bounded by the operations
//! that sessions may have outstanding (`REPLAY_SLOTS`).
//!
//! A dedicated thread commits. As an exception, the request thread commits a single job itself once
//! no other request is runnable, which saves a thread handoff. It stops doing so while the disk is
//! slow (`docs/internals/design/durability.md`).

mod accounts;
pub mod activity;
mod batches;
mod capture;
mod change_log;
pub mod changed_groups;
mod copy_progress;
mod counts;
mod diff;
pub(crate) mod feed;
mod homes;
mod link_renames;
pub mod numbers;
mod recorder;
mod recount;
pub(super) mod serial;
pub(super) mod starts;
mod writers;

use super::catalog::Catalog;
use super::op::{Op, Outcome};
use crate::clock::Clock;
use crate::storage::metadata::records::{Settings, Snapshot, Totals};
use crate::storage::metadata::{Batch, Durability, MetaStore};
#[doc(hidden)]
pub use QueuedCommit as Turn;
use activity::Activity;
#[doc(hidden)]
pub use activity::Garbage;
use batches::Batches;
pub use change_log::Scope;
pub use copy_progress::CopyPolicy;
pub use counts::CountEdit;
use dfs_core::access::Credentials;
use dfs_core::quota::{Account, Limits};
use dfs_core::seq::Sequencer;
use dfs_core::{OpId, Result, SessionId};
use dfs_threads::{Service, Threads};
use numbers::Numbers;
pub(super) use recorder::check_quotas;
use serial::TotalTime;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Maximum number of jobs in one batch.
const GROUP_MAX: usize = 512;
/// In relaxed durability, unflushed batches wait at most this long.
const FLUSH_WITHIN: Duration = Duration::from_millis(10);
/// A batch that takes longer marks the disk as slow.
const SLOW: Duration = Duration::from_millis(20);
/// After a slow batch, the request thread does not commit for this long.
const AVOID: Duration = Duration::from_secs(5);

/// The key under which a reply is stored for replay.
#[derive(Clone, Copy, Debug)]
pub struct AnswerKey {
    /// The session.
    pub sid: SessionId,
    /// The operation.
    pub op: OpId,
    /// The client has received the replies of all operations below this one.
    pub done_below: OpId,
}

/// Something to make durable.
pub enum Work {
    /// The effect of an operation, with its reply.
    Op {
        /// The operation; its checks have passed and its intents are held.
        op: Arc<dyn Op>,
        /// The caller's credentials.
        who: Credentials,
        /// The key for storing the reply.
        answer: Option<AnswerKey>,
        /// Independent rows that must be durable no later than the effect.
        rows: Batch,
    },
    /// Rows that depend on nothing.
    Rows(Batch),
    /// A change of reference counts.
    Counts(CountEdit),
    /// A new version number.
    Version,
    /// Later version numbers are above this one.
    VersionsAbove(u64),
    /// This many consecutive inode numbers.
    Inos(u32),
    /// A barrier that completes when all earlier work is durable.
    Flush,
    /// An edit of history or quotas. It gets a durable batch of its own.
    History(Edit),
}

/// A change of the records of history and quotas.
#[derive(Debug)]
pub enum Edit {
    /// Writes these records, and adds to the totals.
    Records(Box<Batch>, Totals),
    /// Adds a point, for a snapshot or else an automatic one. The result is its ID.
    Point(Option<Snapshot>),
    /// Sets the limits of an account.
    Limit(Account, Limits),
    /// Counts the usage of the whole tree while all changes wait, and then writes the settings, if
    /// any. The result is the number of corrections.
    Recount(Option<Settings>),
}

/// The result of a job.
#[derive(Debug, Default)]
pub struct Done {
    /// What the operation did.
    pub outcome: Outcome,
    /// The (first) number allocated by `Work::Version` or `Work::Inos`, or the result of an [`Edit`].
    pub number: u64,
}

type Callback = Box<dyn FnOnce(Result<Done>) + Send>;

/// Work that waits for its batch.
struct Job {
    work: Work,
    done: Callback,
}

/// The dependencies and settings of the committer.
pub struct Setup {
    /// Where batches go.
    pub store: Arc<dyn MetaStore>,
    /// Inode and version numbers.
    pub numbers: Numbers,
    /// The order of all events.
    pub seq: Arc<Mutex<Sequencer>>,
    /// For file times.
    pub clock: Arc<dyn Clock>,
    /// Leader epoch of this server.
    pub epoch: u16,
    /// Key of the directory cookies.
    pub cookie_key: [u8; 16],
    /// When commits are acknowledged.
    pub durability: Durability,
    /// How the committing thread is run.
    pub threads: Threads,
    /// Notified of every commit.
    pub activity: Arc<Activity>,
    /// The tables of history and quotas.
    pub catalog: Arc<Catalog>,
}

/// The job queue and the thread that drains it. Dropping it commits the queued jobs and stops the
/// thread.
pub struct Committer {
    shared: Arc<Shared>,
    thread: Mutex<Option<Service>>,
}

struct Shared {
    queue: Mutex<Queue>,
    /// The thread waits here.
    due: Notify,
    batches: Mutex<Batches>,
    spent: TotalTime,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// The thread has been asked to check the queue.
    wanted: bool,
    closed: bool,
    /// The thread has a timer set to flush the unflushed commits.
    watching: bool,
    /// Until this time, only the committing thread commits.
    slow_until: Option<Instant>,
}

impl Committer {
    /// Starts the thread.
    pub fn start(setup: Setup) -> std::io::Result<Committer> {
        let threads = setup.threads;
        let shared = Arc::new(Shared {
            queue: Mutex::default(),
            due: Notify::new(),
            batches: Mutex::new(Batches::new(setup)),
            spent: TotalTime::default(),
        });
        let worker = shared.clone();
        let thread = threads.serve("committer", async move { worker.run().await })?;
        Ok(Committer { shared, thread: Mutex::new(Some(thread)) })
    }

    /// Queues a job; `done` runs on the thread that commits it.
    pub fn submit(&self, work: Work, done: impl FnOnce(Result<Done>) + Send + 'static) {
        drop(self.enqueue(work, done));
    }

    /// Queues a job whose submitter waits for it: it keeps its place in the queue from now on, and is
    /// committed by [`QueuedCommit::take`].
    pub fn enqueue(
        &self,
        work: Work,
        done: impl FnOnce(Result<Done>) + Send + 'static,
    ) -> QueuedCommit<'_> {
        self.shared.queue().jobs.push_back(Job { work, done: Box::new(done) });
        QueuedCommit { shared: &self.shared, taken: false }
    }

    /// Total time spent committing batches, which run one at a time.
    pub fn spent(&self) -> Duration {
        self.shared.spent.total()
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.shared.queue().closed = true;
        self.shared.due.notify_one();
        let thread = self.thread.lock().expect("no panic under this lock").take();
        if !thread.is_none_or(Service::join) {
            tracing::error!("the committing thread panicked");
        }
    }
}

/// A queued job. The committing thread takes it if this is dropped.
pub struct QueuedCommit<'a> {
    shared: &'a Shared,
    taken: bool,
}

impl QueuedCommit<'_> {
    /// Yields to all runnable tasks, then commits inline if only one job is queued; otherwise wakes
    /// the thread. Blocks for one commit, so no lock may be held that a job's `done` takes.
    pub async fn take(mut self) {
        if self.shared.queue().is_prompt() {
            tokio::task::yield_now().await;
            self.taken = true;
            self.shared.commit_inline();
        }
    }
}

impl Drop for QueuedCommit<'_> {
    fn drop(&mut self) {
        if !self.taken {
            self.shared.wake();
        }
    }
}

impl Queue {
    fn is_prompt(&self) -> bool {
        self.slow_until.is_none_or(|until| Instant::now() >= until)
    }

    /// Whether the thread must wake up.
    fn is_due(&self) -> bool {
        self.wanted || self.closed
    }

    fn group(&mut self) -> Vec<Job> {
        let is_alone = |job: &Job| matches!(job.work, Work::History(_));
        let alone = self.jobs.iter().take(GROUP_MAX).position(is_alone);
        let count = alone.map_or(self.jobs.len().min(GROUP_MAX), |at| at.max(1));
        self.jobs.drain(..count).collect()
    }

    /// Like `group`, but empty if a large operation is queued: only the thread runs those.
    fn small_group(&mut self) -> Vec<Job> {
        let is_large = |job: &Job| match &job.work {
            Work::Op { op, .. } => op.is_large(),
            work => matches!(work, Work::History(_)),
        };
        if self.jobs.iter().any(is_large) { Vec::new() } else { self.group() }
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no panic under this lock")
    }

    /// Wakes the thread.
    fn wake(&self) {
        self.queue().wanted = true;
        self.due.notify_one();
    }

    /// Commits a single job inline. Several are left to the thread, so requests are read meanwhile.
    fn commit_inline(&self) {
        if self.queue().jobs.len() != 1 {
            return self.wake();
        }
        let mut batches = match self.batches.try_lock() {
            Ok(batches) => batches,
            // The thread is committing, or another helper that will leave the rest to it.
            Err(TryLockError::WouldBlock) => return self.wake(),
            Err(TryLockError::Poisoned(_)) => panic!("no panic under this lock"),
        };
        let group = self.queue().small_group();
        self.commit(&mut batches, group);
        let unflushed = batches.unflushed.is_some();
        drop(batches);
        let is_wanted = {
            let queue = self.queue();
            unflushed && !queue.watching || !queue.jobs.is_empty()
        };
        if is_wanted {
            self.wake();
        }
    }

    /// Commits one batch; false if it is empty. `group` must be taken while `batches` is locked.
    fn commit(&self, batches: &mut Batches, group: Vec<Job>) -> bool {
        if group.is_empty() {
            return false;
        }
        let begun = Instant::now();
        batches.commit_group(group);
        let ended = Instant::now();
        self.spent.add(ended - begun);
        if ended - begun > SLOW {
            self.queue().slow_until = Some(ended + AVOID);
        }
        true
    }

    /// The main loop of the committing thread.
    async fn run(&self) {
        // An idle thread takes no lock, because that would keep a submitter from committing inline.
        let mut unflushed: Option<Instant> = None;
        loop {
            let closed = self.wait(unflushed.map(|since| since + FLUSH_WITHIN)).await;
            let mut batches = self.batches();
            loop {
                let group = self.queue().group();
                if !self.commit(&mut batches, group) {
                    break;
                }
            }
            if closed || batches.unflushed.is_some_and(|since| since.elapsed() >= FLUSH_WITHIN) {
                batches.flush();
            }
            if closed {
                return;
            }
            unflushed = batches.unflushed;
        }
    }

    /// Waits for a wake-up or for `until`. Returns true on shutdown.
    async fn wait(&self, until: Option<Instant>) -> bool {
        self.queue().watching = until.is_some();
        while !self.queue().is_due() {
            match until {
                None => self.due.notified().await,
                Some(until) if timeout_at(until, self.due.notified()).await.is_err() => break,
                Some(_) => {}
            }
        }
        let mut queue = self.queue();
        queue.wanted = false;
        queue.watching = false;
        queue.closed
    }

    fn batches(&self) -> MutexGuard<'_, Batches> {
        self.batches.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
mod tests;
