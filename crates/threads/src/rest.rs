//! Lets a task sleep while it has no work.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The idle flag and wake-up signal of one task. Both sides access the work under one lock: the
/// task sets the flag before it checks for work, and producers clear it after they add some.
#[derive(Debug, Default)]
pub struct Rest {
    resting: AtomicBool,
    over: Notify,
}

impl Rest {
    /// Marks the task as idle. Call it before checking for work.
    pub fn begin(&self) {
        self.resting.store(true, Ordering::Relaxed);
    }

    /// Wakes the task if it is idle. Nearly free if it is busy.
    pub fn end(&self) {
        if self.resting.load(Ordering::Relaxed) && self.resting.swap(false, Ordering::Relaxed) {
            self.over.notify_one();
        }
    }

    /// Returns when the task is woken.
    pub async fn over(&self) {
        self.over.notified().await;
    }

    /// Clears the flag when the task resumes by itself, so that its own work does not wake it
    /// later.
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
    fn regression_abandoned_rest_does_not_end_the_next_one() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let rest = Rest::default();
            for _ in 0..3 {
                rest.begin();
                let over = timeout(Duration::from_millis(1), rest.over()).await;
                assert!(over.is_err(), "woken without work");
                rest.give_up();
                // Work that the task adds itself.
                rest.end();
            }
            rest.begin();
            rest.end();
            rest.over().await;
        });
    }
}
