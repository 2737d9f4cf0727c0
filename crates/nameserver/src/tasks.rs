//! The background tasks of one server: work that no request waits for, and that may be cancelled at
//! any `await`. Work that must finish after its caller was cancelled does not belong here.

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A set of named tasks. Clones share it. If it is only dropped, the tasks end with their runtime.
#[derive(Clone, Default)]
pub struct Tasks {
    by_name: Arc<Mutex<BTreeMap<&'static str, TaskTracker>>>,
    stopping: CancellationToken,
}

impl Tasks {
    /// Runs `work` on the current runtime until it ends or the set shuts down. The handle is needed
    /// only to abort it earlier.
    pub fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.spawn_boxed(name, dfs_threads::boxed(work))
    }

    fn spawn_boxed(&self, name: &'static str, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let tracker = self.by_name.lock().entry(name).or_default().clone();
        let stopping = self.stopping.clone();
        tracker.spawn(async move {
            // Biased, so that cancelled work takes no further step.
            tokio::select! {
                biased;
                () = stopping.cancelled() => {}
                () = work => {}
            }
        })
    }

    /// Cancels all tasks, later ones too, and waits until they are dropped. A task that blocks its
    /// thread beyond `deadline` is left behind.
    pub async fn shut_down(&self, deadline: Instant) {
        self.stopping.cancel();
        let by_name = self.by_name.lock().clone();
        for (task, tracker) in by_name {
            tracker.close();
            if timeout_at(deadline, tracker.wait()).await.is_err() {
                tracing::warn!(task, "timed out waiting for a background task");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn shutdown_drops_the_tasks_of_its_own_set_and_starts_no_more() {
        let (tasks, others, state) = (Tasks::default(), Tasks::default(), Arc::new(()));
        for set in [&tasks, &tasks, &others] {
            let state = state.clone();
            set.spawn("holder", async move {
                std::future::pending::<()>().await;
                drop(state);
            });
        }
        tasks.shut_down(Instant::now() + Duration::from_secs(60)).await;
        assert_eq!(Arc::strong_count(&state), 2);
        tasks.spawn("late", async { unreachable!() }).await.unwrap();
    }
}
