//! Orders each change of a file after the previous one in flight
//! (`docs/internals/design/delegated-directories.md`).

use crate::transport::Sent;
use dfs_core::Ino;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// The last change in flight of each inode.
#[derive(Debug, Default)]
pub(crate) struct InodeOrder(Mutex<HashMap<Ino, Step>>);

/// A change in flight. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    sent: Sent,
    over: watch::Receiver<()>,
}

/// Ends a step when dropped.
pub(crate) type End = watch::Sender<()>;

/// Registers the last change of a file until it is dropped.
#[derive(Debug)]
pub(crate) struct LastChangeGuard {
    all: Arc<InodeOrder>,
    of: Ino,
    over: End,
}

impl InodeOrder {
    fn last_of(&self) -> MutexGuard<'_, HashMap<Ino, Step>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a change of a file. `sent` is set once it is sent.
    pub(crate) fn begin(self: &Arc<Self>, of: Ino, sent: Sent) -> LastChangeGuard {
        let (step, end) = Step::begin(sent);
        self.follow(of, step, end)
    }

    /// Registers a started step as the last change of a file.
    pub(crate) fn follow(self: &Arc<Self>, of: Ino, step: Step, end: End) -> LastChangeGuard {
        self.last_of().insert(of, step);
        LastChangeGuard { all: Arc::clone(self), of, over: end }
    }

    /// The last change in flight of a file.
    pub(crate) fn last(&self, of: Ino) -> Option<Step> {
        self.last_of().get(&of).cloned()
    }
}

impl Step {
    /// Starts a step. `sent` is set once it is sent.
    pub(crate) fn begin(sent: Sent) -> (Step, End) {
        let (end, over) = watch::channel(());
        (Step { sent, over }, end)
    }

    /// The flag that is set once the step is sent.
    pub(crate) fn sent(&self) -> &Sent {
        &self.sent
    }

    /// Whether `other` is the same step.
    pub(crate) fn is(&self, other: &Step) -> bool {
        self.over.same_channel(&other.over)
    }

    /// Returns when the step has completed, successfully or not.
    pub(crate) async fn over(mut self) {
        // No value is ever sent; dropping the sender is the signal.
        while self.over.changed().await.is_ok() {}
    }
}

impl Drop for LastChangeGuard {
    fn drop(&mut self) {
        let mut last = self.all.last_of();
        if last.get(&self.of).is_some_and(|step| step.over.same_channel(&self.over.subscribe())) {
            last.remove(&self.of);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pending::in_flight::tests::is_ready;

    #[tokio::test]
    async fn step_is_the_last_one_of_its_file_until_it_is_over() {
        let (all, file) = (Arc::new(InodeOrder::default()), Ino(5));
        assert!(all.last(file).is_none());
        let first = all.begin(file, Sent::default());
        let of_first = all.last(file).unwrap();
        let second = all.begin(file, Sent::default());
        assert!(!is_ready(of_first.clone().over()).await);
        drop(first);
        assert!(is_ready(of_first.over()).await);
        let of_second = all.last(file).expect("the end of an earlier one does not end it");
        assert!(!is_ready(of_second.clone().over()).await && all.last(Ino(6)).is_none());
        drop(second);
        assert!(is_ready(of_second.over()).await && all.last(file).is_none());
    }
}
