//! The guard of a working file's lock, which keeps the state and the buffered writes consistent.

use super::{State, WorkingFile};
use parking_lot::MutexGuard;
use std::ops::{Deref, DerefMut};

/// The file's lock, taken with the queue applied. Dropping it updates the buffering condition.
#[derive(Debug)]
pub(super) struct Locked<'a> {
    file: &'a WorkingFile,
    state: MutexGuard<'a, State>,
}

impl<'a> Locked<'a> {
    pub(super) fn new(file: &'a WorkingFile, mut state: MutexGuard<'a, State>) -> Locked<'a> {
        apply_queued(file, &mut state);
        Locked { file, state }
    }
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
            self.file.buffered.set_terms(terms);
            // Writes queued meanwhile were accepted under the old condition.
            apply_queued(self.file, &mut self.state);
        }
    }
}

fn apply_queued(file: &WorkingFile, state: &mut State) {
    file.buffered.apply(&file.shared.slots, |slot| file.write_under(state, slot.off, slot.data()));
}
