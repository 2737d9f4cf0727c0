//! Lets a task sleep while it has no work.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The idle flag and wake-up signal of one task. Both sides access the work under one lock: the
/// task sets the flag before it checks for work, and producers clear it after they add some.
#[derive(Debug, Default)]
pub struct IdleSignal {
    is_idle: AtomicBool,
    wakeup: Notify,
}

impl IdleSignal {
    /// Marks the task as idle. Call it before checking for work.
    pub fn set_idle(&self) {
        self.is_idle.store(true, Ordering::Relaxed);
    }

    /// Wakes the task if it is idle. Nearly free if it is busy.
    pub fn wake(&self) {
        if self.is_idle.load(Ordering::Relaxed) && self.is_idle.swap(false, Ordering::Relaxed) {
            self.wakeup.notify_one();
        }
    }

    /// Returns when the task is woken.
    pub async fn woken(&self) {
        self.wakeup.notified().await;
    }

    /// Clears the flag when the task resumes by itself, so that its own work does not wake it
    /// later.
    pub fn clear_idle(&self) {
        self.is_idle.store(false, Ordering::Relaxed);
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
            let signal = IdleSignal::default();
            for _ in 0..3 {
                signal.set_idle();
                let woken = timeout(Duration::from_millis(1), signal.woken()).await;
                assert!(woken.is_err(), "woken without work");
                signal.clear_idle();
                // Work that the task adds itself.
                signal.wake();
            }
            signal.set_idle();
            signal.wake();
            signal.woken().await;
        });
    }
}
