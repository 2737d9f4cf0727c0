//! Buffered writes, which are acknowledged before they are applied
//! (`docs/internals/design/client-cache.md`).
//!
//! They are queued in order, each in a slot that survives a daemon crash. A thread that takes the
//! file's lock applies the queue first, so the file is never seen without them. Only writes that
//! cannot run out of space are buffered: overwrites of on-disk bytes in a file that has unsaved
//! work and is not in passthrough mode.
//!
//! Lock order: the state, then the queue.

use super::{State, WorkingFile};
use crate::cache::write_buffer::{RecoveredWrite, Slot};
use dfs_core::range::Range;
use dfs_core::{FsError, Result};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The buffered writes of one file.
#[derive(Debug, Default)]
pub(in crate::cache::working) struct Buffered {
    queue: Mutex<Queue>,
    /// Queue length, readable without the lock. Decremented after a write is applied.
    waiting: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    terms: Terms,
    writes: VecDeque<Slot>,
    /// The error with which the first write failed.
    stuck: Option<FsError>,
}

/// The condition for buffering: the write ends at or below `end`, on version `base_ver`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cache::working) struct Terms {
    end: u64,
    base_ver: u64,
}

/// The file's lock, taken with the queue applied. Dropping it updates the buffering condition.
#[derive(Debug)]
pub(in crate::cache::working) struct Locked<'a> {
    file: &'a WorkingFile,
    state: MutexGuard<'a, State>,
}

impl Deref for Locked<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        let terms = self.state.terms();
        if std::mem::replace(&mut self.state.terms, terms) != terms {
            self.file.buffered.queue.lock().terms = terms;
            // Writes queued meanwhile were accepted under the old condition.
            self.file.apply_queued(&mut self.state);
        }
    }
}

impl Buffered {
    /// Whether any write is queued. Takes no lock.
    pub(in crate::cache::working) fn is_waiting(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }
}

impl WorkingFile {
    /// Like [`write`](WorkingFile::write), but may only queue the write, so the caller must call
    /// [`apply_buffered`](WorkingFile::apply_buffered) afterwards. A queued write survives this
    /// process, counts as unsaved and is visible to all readers.
    pub fn write_buffered(&self, off: u64, data: &[u8]) -> Result<()> {
        let range = Range::of_len(off, data.len() as u64);
        match !self.is_cheap(range) && self.try_enqueue(range, data) {
            true => Ok(()),
            false => self.write(off, data),
        }
    }

    /// Tries to queue a write. No lock is held while its slot is written.
    fn try_enqueue(&self, range: Range, data: &[u8]) -> bool {
        let terms = {
            let queue = self.buffered.queue.lock();
            if range.end > queue.terms.end || queue.stuck.is_some() {
                return false;
            }
            queue.terms
        };
        let slots = &self.shared.slots;
        let Some(slot) = slots.put(self.ino, terms.base_ver, range.start, data) else {
            return false;
        };
        let mut queue = self.buffered.queue.lock();
        if queue.terms != terms {
            drop(queue);
            slots.free(&slot);
            return false;
        }
        queue.writes.push_back(slot);
        self.buffered.waiting.fetch_add(1, Ordering::SeqCst);
        true
    }

    /// Whether a direct write needs neither a journal record nor a wait for the lock.
    fn is_cheap(&self, range: Range) -> bool {
        !self.buffered.is_waiting()
            && self.state.try_lock().is_some_and(|state| state.map.dirty.covers(range))
    }

    /// Applies the queued writes, unless another thread holds the lock.
    ///
    /// Errors: that of the failed write. It stays queued, and reads and commits of the file fail
    /// until it succeeds.
    pub fn apply_buffered(&self) -> Result<()> {
        while self.buffered.is_waiting()
            && let Some(state) = self.state.try_lock()
        {
            drop(self.locked(state));
            self.check_queue()?;
        }
        Ok(())
    }

    /// Takes the lock; fails if a queued write cannot be applied.
    pub(in crate::cache::working) fn settled(&self) -> Result<Locked<'_>> {
        let state = self.lock();
        self.check_queue().map(|()| state)
    }

    fn check_queue(&self) -> Result<()> {
        self.buffered.queue.lock().stuck.clone().map_or(Ok(()), Err)
    }

    pub(in crate::cache::working) fn locked<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
    ) -> Locked<'a> {
        self.apply_queued(&mut state);
        Locked { file: self, state }
    }

    /// Applies the queued writes up to the first failure, whose error is recorded.
    fn apply_queued(&self, state: &mut State) {
        for _ in 0..self.buffered.waiting.load(Ordering::SeqCst) {
            let next = {
                let mut queue = self.buffered.queue.lock();
                queue.stuck = None;
                queue.writes.pop_front()
            };
            let Some(slot) = next else { return };
            if let Err(error) = self.write_under(state, slot.off, slot.data()) {
                let mut queue = self.buffered.queue.lock();
                queue.stuck = Some(error);
                queue.writes.push_front(slot);
                return;
            }
            self.shared.slots.free(&slot);
            self.buffered.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Queues a write of an earlier daemon. Returns it if it does not belong to the current work.
    pub(in crate::cache) fn replay_acknowledged(
        &self,
        acknowledged: RecoveredWrite,
    ) -> Option<RecoveredWrite> {
        let state = self.lock_unloaded();
        if !state.map.has_work() || state.map.base_ver != acknowledged.base_ver {
            return Some(acknowledged);
        }
        self.buffered.queue.lock().writes.push_back(acknowledged.slot);
        self.buffered.waiting.fetch_add(1, Ordering::SeqCst);
        None
    }

    /// Discards all queued writes.
    pub(in crate::cache::working) fn drop_waiting(&self) {
        let mut queue = self.buffered.queue.lock();
        queue.stuck = None;
        for slot in queue.writes.drain(..) {
            self.shared.slots.free(&slot);
            self.buffered.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl State {
    /// Writes are not buffered in passthrough mode or where they could need more space.
    fn terms(&self) -> Terms {
        let map = &self.map;
        let ours = self.journal.is_some() && map.has_work() && !self.gone;
        let read_here = !self.passthrough.is_active() && !self.passthrough.mapped;
        let stored = self.file.on_disk().is_some() && !self.from_index && map.holes.is_empty();
        match ours && read_here && stored && map.present.covers(map.extent()) {
            true => Terms { end: map.size, base_ver: map.base_ver },
            false => Terms::default(),
        }
    }
}
