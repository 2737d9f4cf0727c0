//! The notifier's queue, as a pure state machine without clock, threads or kernel calls.
//!
//! Bounds: attributes are a set of at most [`INODES`] inodes; a batch of any size is accepted while
//! fewer than [`ENTRIES`] entries and listings wait. Beyond that attributes are sent by the caller,
//! entries and listings are covered by an epoch raised at once.

use dfs_client::kernel::StaleEntry;
use dfs_core::Ino;
use dfs_core::limits::PUSH_QUEUE;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of queued attribute invalidations.
const INODES: usize = PUSH_QUEUE;
/// The number of queued entries, or of queued listings, at which the queue is full.
const ENTRIES: usize = PUSH_QUEUE;

/// How long a directory counts as busy after a late invalidation without an epoch.
const BUSY: Duration = Duration::from_secs(15);

/// Called when a batch is done.
pub type Done = Box<dyn FnOnce() + Send>;

/// One notification that may block on the lock of a directory.
#[derive(Debug)]
pub enum SlowJob {
    /// Forget a name.
    Entry { batch: u64, entry: StaleEntry },
    /// Forget the cached listing of a directory, after its names.
    Listing { batch: u64, dir: Ino },
}

struct Batch {
    number: u64,
    /// Still to send.
    entries: VecDeque<StaleEntry>,
    /// Directories of the entries, and others, sent after them.
    dirs: BTreeSet<Ino>,
    /// One of them is being sent.
    busy: bool,
    /// The batch waits for an epoch, because one was requested earlier or its entries did not fit.
    needs_epoch: bool,
    /// Round of attributes this batch waits for.
    round: u64,
    /// When the epoch replaces the notifications that are still unsent.
    deadline: Instant,
    /// Without epochs: when the batch counts as done regardless.
    soft: Option<Instant>,
    /// Taken when done.
    done: Option<Done>,
}

/// Pending attribute, entry and listing invalidations, bounded by `INODES` and `ENTRIES`.
#[derive(Default)]
pub struct Queue {
    attrs: BTreeSet<Ino>,
    /// Rounds of attributes taken so far, and sent so far.
    rounds_taken: u64,
    rounds_sent: u64,
    /// A new epoch was requested.
    pub epoch_wanted: bool,
    /// It is being raised.
    epoch_busy: bool,
    batches: VecDeque<Batch>,
    next_batch: u64,
    /// Batches below this number are covered by the epoch taken last.
    epoch_covers: u64,
    entries: usize,
    listings: usize,
    /// The busy directories, each with its expiry time.
    busy: HashMap<Ino, Instant>,
    /// The mount is gone.
    pub closed: bool,
}

impl Queue {
    /// Queues an attribute invalidation. Returns false if the queue is full.
    pub fn add_attr(&mut self, ino: Ino) -> bool {
        let room = self.attrs.len() < INODES || self.attrs.contains(&ino);
        if room && !self.closed {
            self.attrs.insert(ino);
        }
        room
    }

    /// Adds a batch of entries and listings. Returns the callbacks of completed batches.
    pub fn add_batch(
        &mut self,
        entries: Vec<StaleEntry>,
        listings: Vec<Ino>,
        done: Done,
        deadline: Instant,
    ) -> Vec<Done> {
        if self.closed {
            return vec![done];
        }
        let mut batch = Batch {
            number: self.next_batch,
            dirs: entries.iter().map(|entry| entry.dir).chain(listings).collect(),
            entries: entries.into(),
            busy: false,
            needs_epoch: self.epoch_wanted || self.epoch_busy,
            round: self.rounds_taken + u64::from(!self.attrs.is_empty()),
            deadline,
            soft: None,
            done: Some(done),
        };
        if self.entries >= ENTRIES || self.listings >= ENTRIES {
            // Without an epoch, these entries expire through the kernel's timeouts.
            batch.clear();
            batch.needs_epoch = true;
        }
        self.epoch_wanted |= batch.needs_epoch;
        self.entries += batch.entries.len();
        self.listings += batch.dirs.len();
        self.next_batch += 1;
        self.batches.push_back(batch);
        self.take_done()
    }

    /// Takes all attributes, if there are any.
    pub fn take_attrs(&mut self) -> Option<BTreeSet<Ino>> {
        if self.attrs.is_empty() {
            return None;
        }
        self.rounds_taken += 1;
        Some(std::mem::take(&mut self.attrs))
    }

    /// Records that the attributes taken last were sent. Returns the completed callbacks.
    pub fn attrs_sent(&mut self) -> Vec<Done> {
        self.rounds_sent = self.rounds_taken;
        self.take_done()
    }

    /// Whether to raise the epoch now, because it was requested or a batch is late.
    pub fn take_epoch(&mut self, now: Instant) -> bool {
        self.epoch_covers = self.next_batch;
        let is_overdue = self.batches.iter().any(|b| b.is_overdue(now));
        self.epoch_busy = std::mem::take(&mut self.epoch_wanted) || is_overdue;
        self.epoch_busy
    }

    /// The epoch was raised. It covers every entry that was queued when it was taken; what came
    /// later may name lookups that began after it.
    pub fn epoch_raised(&mut self) -> Vec<Done> {
        let covers = self.epoch_covers;
        self.epoch_busy = false;
        for batch in self.batches.iter_mut().filter(|b| b.number < covers) {
            self.entries -= batch.entries.len();
            self.listings -= batch.dirs.len();
            batch.clear();
        }
        self.take_done()
    }

    /// No epoch was raised. Late batches count as done at `soft`, but are still sent.
    pub fn epoch_unavailable(&mut self, now: Instant, soft: Instant) -> Vec<Done> {
        self.epoch_busy = false;
        self.busy.retain(|_, until| *until > now);
        for batch in self.batches.iter_mut().filter(|b| b.is_overdue(now)) {
            if !batch.needs_epoch {
                self.busy.extend(batch.dirs.iter().map(|dir| (*dir, now + BUSY)));
            }
            batch.soft = Some(soft);
            batch.needs_epoch = false;
        }
        self.take_done()
    }

    /// Whether entry invalidations in this directory may be late.
    pub fn is_busy(&self, dir: Ino, now: Instant) -> bool {
        self.busy.get(&dir).is_some_and(|until| *until > now)
    }

    /// Whether a soft deadline has passed.
    pub fn soft_due(&self, now: Instant) -> bool {
        self.batches.iter().any(|b| b.done.is_some() && b.soft.is_some_and(|at| at <= now))
    }

    /// Takes the batches whose soft deadline has passed; their entries are still sent.
    pub fn take_soft(&mut self, now: Instant) -> Vec<Done> {
        let due = |b: &&mut Batch| b.soft.is_some_and(|at| at <= now);
        self.batches.iter_mut().filter(due).filter_map(|b| b.done.take()).collect()
    }

    /// When `quick` must check the queue again.
    pub fn next_deadline(&self) -> Option<Instant> {
        let open = self.batches.iter().filter(|b| b.done.is_some());
        open.filter(|b| b.soft.is_some() || !b.sent()).map(|b| b.soft.unwrap_or(b.deadline)).min()
    }

    /// Takes the next notification that may block. Skips batches that an epoch will cover: an epoch
    /// only revalidates names, and does not detach processes that work below them.
    pub fn take_slow(&mut self) -> Option<SlowJob> {
        for batch in self.batches.iter_mut().filter(|b| !b.busy && !b.needs_epoch) {
            let number = batch.number;
            if let Some(entry) = batch.entries.pop_front() {
                batch.busy = true;
                self.entries -= 1;
                return Some(SlowJob::Entry { batch: number, entry });
            }
            if let Some(dir) = batch.dirs.pop_first() {
                batch.busy = true;
                self.listings -= 1;
                return Some(SlowJob::Listing { batch: number, dir });
            }
        }
        None
    }

    /// Records that a notification has returned. Returns the completed callbacks.
    pub fn slow_sent(&mut self, job: &SlowJob) -> Vec<Done> {
        let (SlowJob::Entry { batch, .. } | SlowJob::Listing { batch, .. }) = job;
        if let Some(found) = self.batches.iter_mut().find(|b| b.number == *batch) {
            found.busy = false;
        }
        self.take_done()
    }

    /// Closes the queue. Everything queued counts as done.
    pub fn close(&mut self) -> Vec<Done> {
        self.closed = true;
        self.attrs.clear();
        self.batches.drain(..).filter_map(|batch| batch.done).collect()
    }

    fn take_done(&mut self) -> Vec<Done> {
        let sent = self.rounds_sent;
        let mut done = Vec::new();
        self.batches.retain_mut(|batch| {
            let open = !batch.sent() || batch.round > sent;
            if !open {
                done.extend(batch.done.take());
            }
            open
        });
        done
    }
}

impl Batch {
    /// Whether none of its notifications is left.
    fn sent(&self) -> bool {
        self.entries.is_empty() && self.dirs.is_empty() && !self.busy && !self.needs_epoch
    }

    /// Whether the epoch must replace its remaining notifications.
    fn is_overdue(&self, now: Instant) -> bool {
        self.soft.is_none() && !self.sent() && (self.needs_epoch || self.deadline <= now)
    }

    /// Nothing is left to send.
    fn clear(&mut self) {
        self.entries.clear();
        self.dirs.clear();
        self.busy = false;
        self.needs_epoch = false;
    }
}
