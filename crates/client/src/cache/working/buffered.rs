//! Buffered writes, which are acknowledged before they are applied
//! (`docs/internals/design/client-cache.md`).
//!
//! They are queued in order, each in a slot that survives a daemon crash. A thread that takes the
//! file's lock applies the queue first, so the file is never seen without them. Only writes that
//! cannot run out of space are buffered: overwrites of on-disk bytes in a file that has unsaved
//! work and is not in passthrough mode.
//!
//! Lock order: the state, then the queue.

use crate::cache::write_buffer::{Slot, Slots};
use dfs_core::range::Range;
use dfs_core::{FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The buffered writes of one file.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    queue: Mutex<Queue>,
    /// Queue length, readable without the lock. Decremented after a write is applied.
    waiting: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    condition: BufferCondition,
    writes: VecDeque<Slot>,
    /// The error with which the first write failed.
    stuck: Option<FsError>,
}

/// The condition for buffering: the write ends at or below `end`, on version `base_ver`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BufferCondition {
    pub(super) end: u64,
    pub(super) base_ver: u64,
}

impl WriteQueue {
    /// Whether any write is queued. Takes no lock.
    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    /// Tries to queue a write. No lock is held while its slot is written.
    pub(super) fn try_enqueue(&self, slots: &Slots, ino: Ino, range: Range, data: &[u8]) -> bool {
        let condition = {
            let queue = self.queue.lock();
            if range.end > queue.condition.end || queue.stuck.is_some() {
                return false;
            }
            queue.condition
        };
        let Some(slot) = slots.put(ino, condition.base_ver, range.start, data) else {
            return false;
        };
        let mut queue = self.queue.lock();
        if queue.condition != condition {
            drop(queue);
            slots.free(&slot);
            return false;
        }
        queue.writes.push_back(slot);
        self.waiting.fetch_add(1, Ordering::SeqCst);
        true
    }

    /// Fails if a queued write could not be applied.
    pub(super) fn check(&self) -> Result<()> {
        self.queue.lock().stuck.clone().map_or(Ok(()), Err)
    }

    /// Applies the queued writes up to the first failure, whose error is recorded.
    pub(super) fn apply(&self, slots: &Slots, mut write: impl FnMut(&Slot) -> Result<()>) {
        for _ in 0..self.waiting.load(Ordering::SeqCst) {
            let next = {
                let mut queue = self.queue.lock();
                queue.stuck = None;
                queue.writes.pop_front()
            };
            let Some(slot) = next else { return };
            if let Err(error) = write(&slot) {
                let mut queue = self.queue.lock();
                queue.stuck = Some(error);
                queue.writes.push_front(slot);
                return;
            }
            slots.free(&slot);
            self.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Discards all queued writes.
    pub(super) fn clear(&self, slots: &Slots) {
        let mut queue = self.queue.lock();
        queue.stuck = None;
        for slot in queue.writes.drain(..) {
            slots.free(&slot);
            self.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Queues a write of an earlier daemon, whatever the condition is.
    pub(super) fn push_recovered(&self, slot: Slot) {
        self.queue.lock().writes.push_back(slot);
        self.waiting.fetch_add(1, Ordering::SeqCst);
    }

    /// Sets the condition for further writes.
    pub(super) fn set_condition(&self, condition: BufferCondition) {
        self.queue.lock().condition = condition;
    }
}
