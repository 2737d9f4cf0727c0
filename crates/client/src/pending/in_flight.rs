//! Directory changes that were acknowledged when they were sent
//! (`docs/internals/design/delegated-directories.md`). In a delegated directory no other client can
//! observe whether the server has executed them yet.
//!
//! Other requests wait until these changes complete, and so does the acknowledgement that releases
//! the delegation. They may overtake each other unless they are ordered (`order.rs`).

use super::order::Step;
use dfs_core::Ino;
use dfs_core::limits::PIPELINED_CALLS;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Maximum number of changes in flight.
const CONCURRENCY_MAX: usize = PIPELINED_CALLS;

/// The acknowledged changes in flight, by directory.
#[derive(Debug)]
pub(crate) struct InFlight {
    /// The steps in flight in each directory.
    dirs: Mutex<BTreeMap<Ino, Vec<Step>>>,
    ended: Notify,
    slots: Arc<Semaphore>,
}

impl Default for InFlight {
    fn default() -> InFlight {
        InFlight {
            dirs: Mutex::default(),
            ended: Notify::new(),
            slots: Arc::new(Semaphore::new(CONCURRENCY_MAX)),
        }
    }
}

/// One change, in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct Change {
    all: Arc<InFlight>,
    dirs: Vec<Ino>,
    step: Step,
    _slot: OwnedSemaphorePermit,
}

impl InFlight {
    /// Registers a step that delays the release of `dirs`. Waits while too many are in flight.
    pub(crate) async fn begin(self: &Arc<Self>, dirs: Vec<Ino>, step: Step) -> Change {
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        let slot = slot.expect("the semaphore is never closed");
        let mut under_way = self.dirs();
        dirs.iter().for_each(|dir| under_way.entry(*dir).or_default().push(step.clone()));
        drop(under_way);
        Change { all: Arc::clone(self), dirs, step, _slot: slot }
    }

    /// The steps in flight in a directory, other than `step`.
    pub(crate) fn others_in(&self, step: &Step, dir: Ino) -> Vec<Step> {
        let under_way = self.dirs();
        let steps = under_way.get(&dir).into_iter().flatten();
        steps.filter(|other| !other.is(step)).cloned().collect()
    }

    /// All steps in flight. One that concerns several inodes is repeated.
    pub(crate) fn steps(&self) -> Vec<Step> {
        self.dirs().values().flatten().cloned().collect()
    }

    /// The directories with changes in flight.
    pub(crate) fn under_way(&self) -> Vec<Ino> {
        self.dirs().keys().copied().collect()
    }

    /// Whether the next one has to wait.
    pub(crate) fn is_full(&self) -> bool {
        self.slots.available_permits() == 0
    }

    /// Whether a change is in flight in any of these directories.
    pub(crate) fn touch(&self, dirs: &[Ino]) -> bool {
        let under_way = self.dirs();
        dirs.iter().any(|dir| under_way.contains_key(dir))
    }

    /// Returns when no change is in flight in any of these directories.
    pub(crate) async fn over(&self, dirs: &[Ino]) {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if !self.touch(dirs) {
                return;
            }
            ended.await;
        }
    }

    fn dirs(&self) -> MutexGuard<'_, BTreeMap<Ino, Vec<Step>>> {
        self.dirs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        let mut under_way = self.all.dirs();
        for dir in &self.dirs {
            if let Some(steps) = under_way.get_mut(dir) {
                steps.retain(|step| !step.is(&self.step));
                if steps.is_empty() {
                    under_way.remove(dir);
                }
            }
        }
        drop(under_way);
        self.all.ended.notify_waiters();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::transport::Sent;
    use std::future::poll_fn;
    use std::task::Poll;

    fn step() -> Step {
        Step::begin(Sent::default()).0
    }

    /// Whether a future is ready when it is polled once.
    pub(crate) async fn is_ready(future: impl Future<Output = ()>) -> bool {
        tokio::pin!(future);
        poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_ready())).await
    }

    #[tokio::test]
    async fn removals_are_waited_for_by_directory() {
        let all = Arc::new(InFlight::default());
        let (one, two) = (Ino(1), Ino(2));
        let first = all.begin(vec![one, two], step()).await;
        let second = all.begin(vec![one], step()).await;
        assert_eq!(all.under_way(), [one, two]);
        drop(first);
        assert!(is_ready(all.over(&[two])).await && !is_ready(all.over(&[two, one])).await);
        let waited_for = [one];
        let waiting = all.over(&waited_for);
        tokio::pin!(waiting);
        assert!(!is_ready(waiting.as_mut()).await);
        drop(second);
        waiting.await;
        assert!(all.under_way().is_empty());
    }

    #[tokio::test]
    async fn removals_in_flight_are_bounded() {
        let all = Arc::new(InFlight::default());
        let mut some = Vec::new();
        for n in 0..CONCURRENCY_MAX as u64 {
            some.push(all.begin(vec![Ino(n)], step()).await);
        }
        let next = async { drop(all.begin(vec![Ino(7)], step()).await) };
        assert!(!is_ready(next).await);
        some.pop();
        assert!(is_ready(async { drop(all.begin(vec![Ino(7)], step()).await) }).await);
    }
}
