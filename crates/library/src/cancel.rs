//! Cancelling calls that wait, for example when the program receives a signal.

use std::cell::Cell;
use std::time::Duration;

/// Interval between two calls of the check while a call waits.
pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(100);

thread_local! {
    static CHECK: Cell<Option<fn() -> bool>> = const { Cell::new(None) };
}

/// Runs `work` and calls `is_cancelled` ten times per second while one of its calls waits for the
/// server, another writer or a change. If that returns true, the call fails with `Interrupted`
/// unless it is about to finish. A change that was already sent may still take effect.
///
/// `is_cancelled` runs on the calling thread and may itself use this library.
pub fn cancellable<T>(is_cancelled: fn() -> bool, work: impl FnOnce() -> T) -> T {
    let _outer = CheckGuard(CHECK.replace(Some(is_cancelled)));
    work()
}

/// The check of the enclosing [`cancellable`], if there is one.
pub(crate) fn check() -> Option<impl Fn() -> bool> {
    let is_cancelled = CHECK.get()?;
    Some(move || {
        // Calls that the check makes are not part of the work.
        let _outer = CheckGuard(CHECK.take());
        is_cancelled()
    })
}

/// Reinstalls a check when dropped.
struct CheckGuard(Option<fn() -> bool>);

impl Drop for CheckGuard {
    fn drop(&mut self) {
        CHECK.set(self.0);
    }
}
