//! A task that sleeps as long as there is nothing to do.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Whether one task rests, and who wakes it. Both sides change or look at what there is to do under one lock:
/// the task begins to rest before it looks, others end that after they changed something.
#[derive(Debug, Default)]
pub struct Rest {
    resting: AtomicBool,
    over: Notify,
}

impl Rest {
    /// The task will rest, if there is nothing to do.
    pub fn begin(&self) {
        self.resting.store(true, Ordering::Relaxed);
    }

    /// There is something to do. Costs next to nothing if the task is at work.
    pub fn end(&self) {
        if self.resting.load(Ordering::Relaxed) && self.resting.swap(false, Ordering::Relaxed) {
            self.over.notify_one();
        }
    }

    /// Returns when there is something to do.
    pub async fn over(&self) {
        self.over.notified().await;
    }

    /// The task is at work again though nobody ended its rest: what it does now must not end the next one.
    pub fn give_up(&self) {
        self.resting.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[test]
    fn regression_rest_after_one_that_was_given_up() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let rest = Rest::default();
            for _ in 0..3 {
                rest.begin();
                let over = timeout(Duration::from_millis(1), rest.over()).await;
                assert!(over.is_err(), "nobody has ended it");
                rest.give_up();
                // What the task itself does.
                rest.end();
            }
            rest.begin();
            rest.end();
            rest.over().await;
        });
    }
}
