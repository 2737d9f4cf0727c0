//! Waits for a condition whose changes a [`Notify`] announces.

use tokio::sync::Notify;

/// Returns the first value of `check`, which is repeated after each `changed.notify_waiters()`.
pub(crate) async fn until<T>(changed: &Notify, mut check: impl FnMut() -> Option<T>) -> T {
    loop {
        // Registered before the check, so that no change is missed.
        let mut notified = std::pin::pin!(changed.notified());
        notified.as_mut().enable();
        if let Some(value) = check() {
            return value;
        }
        notified.await;
    }
}
