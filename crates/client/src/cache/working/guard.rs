//! The guard of a working file's lock, which keeps the state and the buffered writes consistent.

use super::{State, WorkingFile};
use parking_lot::MutexGuard;
use std::ops::{Deref, DerefMut};

/// The file's lock, taken with the queue applied. Dropping it updates the buffering condition.
#[derive(Debug)]
pub(super) struct StateGuard<'a> {
    file: &'a WorkingFile,
    state: MutexGuard<'a, State>,
}

impl<'a> StateGuard<'a> {
    pub(super) fn new(file: &'a WorkingFile, mut state: MutexGuard<'a, State>) -> StateGuard<'a> {
        apply_queued(file, &mut state);
        StateGuard { file, state }
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        let condition = self.state.condition();
        if std::mem::replace(&mut self.state.condition, condition) != condition {
            self.file.buffered.set_condition(condition);
            // Writes queued meanwhile were accepted under the old condition.
            apply_queued(self.file, &mut self.state);
        }
    }
}

fn apply_queued(file: &WorkingFile, state: &mut State) {
    file.buffered.apply(&file.shared.slots, |slot| file.write_locked(state, slot.off, slot.data()));
}
