//! Starts the paths that are due: as single steps, or together if there are many.

use super::Engine;
use crate::error::StepError;
use crate::step::{Outcome, StepContext, sync_path};
use dfs_core::BootTime;
use std::collections::HashSet;
use std::time::Duration;

/// The steps and batches that may be in flight beside the window.
const STEPS_BESIDE: usize = 8;
/// Fewer paths are not worth a batch, which flushes the whole file system.
const BATCH_MIN: usize = 4;
/// The paths of a full batch.
const BATCH_MAX: usize = dfs_core::limits::BATCH_FILES;

impl Engine {
    /// How many more steps may start. For each copy in the window, one step examines the next file.
    pub(super) fn free_steps(&self) -> usize {
        let copies =
            if self.sides.limits.is_link_fast() { self.sides.limits.window.requests() } else { 0 };
        (STEPS_BESIDE + 2 * copies).saturating_sub(self.tasks.len())
    }

    /// Fills the free slots.
    pub(super) fn dispatch(&mut self, now: BootTime) {
        for _ in 0..self.free_steps().min(self.sides.limits.large_transfers.available_permits()) {
            let Some(path) = self.deferred.pop_front() else { break };
            self.start_step(path, false, now);
        }
        let mut batch = Vec::new();
        while self.free_steps() > 0
            && let Some((path, last)) = self.queue.begin(now)
        {
            if last || self.attempts.get(&path).is_some_and(|attempts| !attempts.may_batch) {
                self.start_step(path, last, now);
                continue;
            }
            batch.push(path);
            if batch.len() == BATCH_MAX {
                self.start_batch(std::mem::take(&mut batch));
            }
        }
        match batch.len() < BATCH_MIN {
            true => batch.into_iter().for_each(|path| self.start_step(path, false, now)),
            false => self.start_batch(batch),
        }
    }

    fn start_step(&mut self, path: Vec<u8>, last: bool, now: BootTime) {
        let unsettled =
            self.attempts.get(&path).map_or(Duration::ZERO, |tries| now.since(tries.since));
        let context = StepContext { last, remove: self.deletions.may_remove(&path), unsettled };
        let sides = self.sides.clone();
        self.tasks.spawn(dfs_threads::boxed(async move {
            let outcome = Box::pin(sync_path(&sides, &path, context)).await;
            vec![(path, outcome)]
        }));
    }

    /// The paths that the batch leaves get single steps, which also meet and report its errors.
    fn start_batch(&mut self, paths: Vec<Vec<u8>>) {
        let sides = self.sides.clone();
        self.tasks.spawn(dfs_threads::boxed(async move {
            let (_permit, mut done) = (sides.limits.batches.acquire().await, HashSet::new());
            let mut error = Box::pin(sides.sync_batch(&paths, &mut done)).await.err();
            let is_unreachable = matches!(error, Some(StepError::Unreachable));
            let mut end =
                error.take_if(|e| matches!(e, StepError::Fatal(_) | StepError::Restart(_)));
            let mut outcome = |path: &Vec<u8>| match end.take() {
                Some(error) => Err(error),
                None if done.contains(path) => Ok(Outcome::Synchronized),
                None if is_unreachable => Err(StepError::Unreachable),
                None => Ok(Outcome::Again { last: false }),
            };
            paths.iter().map(|path| (path.clone(), outcome(path))).collect()
        }));
    }
}
