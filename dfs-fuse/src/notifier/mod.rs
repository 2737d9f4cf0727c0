//! Invalidates the kernel's caches (PROTOCOL 5.3). Notifications run on dedicated threads, so that
//! a blocked one never delays a request or a reply to the server.
//!
//! A notification may need a kernel lock that a request holds until it is answered. A request
//! therefore waits only for notifications whose locks come later in this order than its own:
//!
//! | | kernel locks | held by | notification that needs it | thread | who may wait for it |
//! |---|---|---|---|---|---|
//! | 1 | directory, then inode | lookups and namespace changes; writes, truncation, `chmod` | entries, listings | `slow` | nobody: an acknowledgement takes the epoch, or a delay, instead |
//! | 2 | pages | reads, and writes through the page cache | pages | one for each inode | `open`, `link`, `rename`, record locks, direct writes |
//! | 3 | none | | attributes, epoch | `quick` | everybody |
//!
//! A path lookup takes the same locks as any program. It has its own thread, and no request waits
//! for it. The exception is a read at the end of a truncated file (`driver/short_reads.rs`), whose
//! waits are limited for that reason.
//!
//! If a batch of entries is not finished after [`BLOCKED`], `quick` raises the epoch, which makes
//! the kernel revalidate every entry, and the batch counts as done. If the epoch is
//! [unavailable](Epoch::Unavailable), the directory is marked busy instead, and its entries are not
//! cached for a while.
//!
//! Lock order: [`queue`] and [`pages`] have one lock each. Neither is taken under the other, and no
//! notification or callback runs under them.

mod pages;
mod queue;
mod recent_inodes;
mod sink;

pub use recent_inodes::RecentInodes;
pub use sink::{Device, Epoch, Sink};

use dfs_client::kernel::{KernelCache, StaleEntry};
use dfs_core::Ino;
use dfs_core::limits::SOFT_ACK_DELAY;
use dfs_core::planted::{Fault, planted};
use dfs_core::range::Range;
use dfs_threads::Threads;
use pages::{AddOutcome, Pages};
use parking_lot::Mutex;
use queue::{Done, Queue, SlowJob};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

deprecated_names!(notifier);

/// Entry notifications that take longer than this are considered blocked (rule 5).
pub const BLOCKED: Duration = Duration::from_millis(5);
/// The same for evicted entries. No change waits for them, and an epoch would cost all others.
const EVICTION_BLOCKED: Duration = Duration::from_secs(1);

/// How long to wait for a recently sent inode to appear in the kernel before raising the epoch.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(20);

/// Sends invalidations to the kernel. Before [`Notifier::attach`] the kernel caches nothing, so all
/// requests complete immediately.
pub struct Notifier {
    shared: Arc<Shared>,
    threads: Threads,
}

struct Shared {
    queue: Mutex<Queue>,
    /// Wakes `quick`.
    quick: Notify,
    /// Wakes `slow`.
    slow: Notify,
    pages: Mutex<Pages>,
    sink: std::sync::OnceLock<Box<dyn Sink>>,
    /// An epoch has been unavailable, so directories may be busy.
    no_epoch: AtomicBool,
}

impl Notifier {
    /// A notifier without a kernel yet.
    pub fn new(threads: Threads) -> Arc<Notifier> {
        Arc::new(Notifier {
            shared: Arc::new(Shared {
                queue: Mutex::new(Queue::default()),
                quick: Notify::new(),
                slow: Notify::new(),
                pages: Mutex::default(),
                sink: std::sync::OnceLock::new(),
                no_epoch: AtomicBool::new(false),
            }),
            threads,
        })
    }

    /// Begins to send to `sink`. Call once, before the first request is served.
    pub fn attach(&self, sink: Box<dyn Sink>) -> std::io::Result<()> {
        if self.shared.sink.set(sink).is_err() {
            return Err(std::io::Error::other("notifier is attached already"));
        }
        let (quick, slow) = (self.shared.clone(), self.shared.clone());
        self.threads.serve("dfs-notify", async move { quick.run_quick().await })?;
        self.threads.serve("dfs-notify-slow", async move { slow.run_slow().await })?;
        Ok(())
    }

    /// Like [`forget_pages`](KernelCache::forget_pages), without waiting for the earlier ranges of
    /// the inode, which may be blocked by the caller's pages.
    pub(crate) fn forget_pages_unqueued(
        &self,
        ino: Ino,
        range: Range,
        done: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<()> {
        let shared = self.shared.clone();
        let forget = async move {
            if let Some(sink) = shared.sink.get() {
                sink.pages(ino, range).await;
            }
            done();
        };
        self.threads.serve("dfs-notify-pages", forget).map(drop)
    }

    /// Stops the threads after the unmount and completes all queued work. Does not join them,
    /// because a notification may hang until the kernel has torn the mount down.
    pub fn close(&self) {
        let mut done = self.shared.queue.lock().close();
        done.append(&mut self.shared.pages.lock().close());
        self.shared.quick.notify_one();
        self.shared.slow.notify_one();
        call(done);
    }
}

impl KernelCache for Notifier {
    fn forget_attr(&self, ino: Ino) {
        let Some(sink) = self.shared.sink.get() else { return };
        if self.shared.queue.lock().add_attr(ino) {
            self.shared.quick.notify_one();
        } else {
            // The queue is full. This notification never blocks, so the caller can send it.
            sink.attr(ino);
        }
    }

    /// `done` also waits for every attribute and epoch that was asked for before this call.
    fn forget_entries(
        &self,
        entries: Vec<StaleEntry>,
        listings: Vec<Ino>,
        done: Box<dyn FnOnce() + Send>,
    ) {
        let for_ever = planted(Fault::AckWaitsForLocks);
        let blocked = if for_ever { Duration::from_secs(3600) } else { BLOCKED };
        self.shared.add_batch(entries, listings, done, blocked);
    }

    fn evict_entries(&self, entries: Vec<StaleEntry>, listings: Vec<Ino>, done: Done) {
        self.shared.add_batch(entries, listings, done, EVICTION_BLOCKED);
    }

    fn forget_pages(&self, ino: Ino, range: Range, done: Box<dyn FnOnce() + Send>) {
        if self.shared.sink.get().is_none() {
            return done();
        }
        let added = self.shared.pages.lock().add(ino, range, done);
        match added {
            AddOutcome::Queued => {}
            AddOutcome::Refused(done) => done(),
            AddOutcome::First => {
                let shared = self.shared.clone();
                let drops = async move { shared.drop_pages(ino).await };
                if let Err(error) = self.threads.serve("dfs-notify-pages", drops) {
                    tracing::warn!(%ino, %error, "cannot start a thread; pages stay until the next open");
                    let waiting = self.shared.pages.lock().abandon(ino);
                    call(waiting);
                }
            }
        }
    }

    /// Runs on the caller's thread.
    fn forget_attr_now(&self, ino: Ino) {
        if let Some(sink) = self.shared.sink.get() {
            sink.attr(ino);
        }
    }

    /// Runs on the caller's thread.
    fn give_pages(&self, ino: Ino, bytes: &[u8]) -> bool {
        self.shared.sink.get().is_some_and(|sink| sink.give(ino, bytes))
    }

    fn bump_epoch(&self) {
        self.shared.queue.lock().epoch_wanted = true;
        self.shared.quick.notify_one();
    }

    fn is_busy(&self, dir: Ino) -> bool {
        let shared = &self.shared;
        shared.no_epoch.load(Ordering::Relaxed) && shared.queue.lock().is_busy(dir, Instant::now())
    }

    fn look_up(&self, path: PathBuf, done: Box<dyn FnOnce() + Send>) {
        let shared = self.shared.clone();
        let look = async move {
            if let Some(sink) = shared.sink.get() {
                sink.look_up(&path).await;
            }
            done();
        };
        if let Err(error) = self.threads.serve("dfs-look-up", look) {
            tracing::debug!(%error, "cannot start a thread for a path lookup");
        }
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    /// Queues a batch, which the epoch replaces after `limit`.
    fn add_batch(&self, entries: Vec<StaleEntry>, listings: Vec<Ino>, done: Done, limit: Duration) {
        if self.sink.get().is_none() {
            return done();
        }
        let finished = self.queue.lock().add_batch(entries, listings, done, Instant::now() + limit);
        self.slow.notify_one();
        self.quick.notify_one();
        call(finished);
    }

    /// The thread that drops the queued page ranges of one inode, and then of those that wait.
    async fn drop_pages(&self, mut ino: Ino) {
        let Some(sink) = self.sink.get() else { return };
        loop {
            let next = self.pages.lock().take(ino);
            let Some((inode, range)) = next else { return };
            ino = inode;
            sink.pages(ino, range).await;
            let done = self.pages.lock().dropped(ino);
            call(done);
        }
    }

    async fn run_quick(&self) {
        let Some(sink) = self.sink.get() else { return };
        while let Some(next) = self.next_quick() {
            let (attrs, epoch) = match next {
                QuickAction::Send(attrs, epoch) => (attrs, epoch),
                QuickAction::Wait(Some(until)) => {
                    // Check the queue again after a wake-up or a timeout.
                    let _ = timeout_at(until, self.quick.notified()).await;
                    continue;
                }
                QuickAction::Wait(None) => {
                    self.quick.notified().await;
                    continue;
                }
            };
            let all_told = match &attrs {
                Some(attrs) => invalidate_attrs(&**sink, attrs).await,
                None => true,
            };
            let answer = epoch.then(|| sink.epoch());
            call(self.sent_quick(attrs.is_some(), all_told, answer));
        }
    }

    /// The next action of `quick`; `None` after the unmount.
    fn next_quick(&self) -> Option<QuickAction> {
        let (mut queue, now) = (self.queue.lock(), Instant::now());
        if queue.closed {
            return None;
        }
        let (attrs, epoch) = (queue.take_attrs(), queue.take_epoch(now));
        match attrs.is_none() && !epoch && !queue.soft_due(now) {
            true => Some(QuickAction::Wait(queue.next_deadline())),
            false => Some(QuickAction::Send(attrs, epoch)),
        }
    }

    /// Records what `quick` has sent. Returns the callbacks of the completed batches.
    fn sent_quick(&self, attrs: bool, all_told: bool, answer: Option<Epoch>) -> Vec<Done> {
        let mut queue = self.queue.lock();
        queue.epoch_wanted |= !all_told;
        let mut done = if attrs { queue.attrs_sent() } else { Vec::new() };
        match answer {
            Some(Epoch::Raised) => done.append(&mut queue.epoch_raised()),
            Some(Epoch::Unavailable) => {
                self.no_epoch.store(true, Ordering::Relaxed);
                let now = Instant::now();
                done.append(&mut queue.epoch_unavailable(now, now + SOFT_ACK_DELAY));
                self.slow.notify_one();
            }
            None => {}
        }
        done.append(&mut queue.take_soft(Instant::now()));
        done
    }

    async fn run_slow(&self) {
        let Some(sink) = self.sink.get() else { return };
        while !self.queue.lock().closed {
            let next = self.queue.lock().take_slow();
            let Some(job) = next else {
                self.slow.notified().await;
                continue;
            };
            match &job {
                SlowJob::Entry { entry, .. } => sink.entry(entry).await,
                SlowJob::Listing { dir, .. } => sink.pages(*dir, Range::ALL).await,
            }
            let done = self.queue.lock().slow_sent(&job);
            call(done);
        }
    }
}

/// What the quick thread does next.
enum QuickAction {
    /// Invalidate attributes, and raise the epoch if the flag is set.
    Send(Option<BTreeSet<Ino>>, bool),
    /// Wait for work, or until the deadline.
    Wait(Option<Instant>),
}

/// Invalidates attributes, including those of inodes still on their way into the kernel. Returns
/// false if some did not arrive in time.
async fn invalidate_attrs(sink: &dyn Sink, attrs: &BTreeSet<Ino>) -> bool {
    let mut pending: Vec<Ino> = attrs.iter().copied().filter(|ino| !sink.attr(*ino)).collect();
    let wait = if planted(Fault::ArrivalMissed) { Duration::ZERO } else { ARRIVAL_TIMEOUT };
    let end = Instant::now() + wait;
    while !pending.is_empty() && Instant::now() < end {
        sink.moment().await;
        pending.retain(|ino| !sink.attr(*ino));
    }
    pending.is_empty() || planted(Fault::ArrivalMissed)
}

fn call(done: Vec<Done>) {
    for done in done {
        done();
    }
}

#[cfg(test)]
mod tests;
