//! The deadlines that a change must meet to return early
//! (`docs/internals/design/delegated-directories.md`).
//!
//! A change that misses one waits for the server, which is slower but correct. A test that has
//! stopped the server cannot allow that, so it lengthens the deadlines with [`VARIABLE`].

use std::sync::LazyLock;
use std::time::Duration;

/// Adds [`EXTENSION`] to each deadline if it is set.
const VARIABLE: &str = "DFS_TEST_LONG_DEADLINES";
/// Far longer than the usual pauses of a virtual machine, and shorter than a test's session.
const EXTENSION: Duration = Duration::from_secs(1);

/// The value in this process of a deadline with this `default`.
pub(crate) fn early_deadline(default: Duration) -> Duration {
    static IS_LONG: LazyLock<bool> = LazyLock::new(|| std::env::var_os(VARIABLE).is_some());
    if *IS_LONG { default + EXTENSION } else { default }
}
