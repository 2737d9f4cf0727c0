//! The condition of a change that no lease or token fences, such as a truncation (PROTOCOL 2.3).
//!
//! It is checked before each attempt. The server refuses an attempt that a lapse has overtaken.

use dfs_core::Result;
use dfs_core::loss::LostLock;
use std::fmt;
use std::sync::Arc;

/// Fails once a change has lost the lock or the data that it relies on.
#[derive(Clone)]
pub(crate) struct Guard(Arc<dyn Fn() -> Result<Vec<LostLock>> + Send + Sync>);

impl Guard {
    pub(crate) fn new(check: impl Fn() -> Result<()> + Send + Sync + 'static) -> Guard {
        Guard::with_lost_locks(move || check().map(|()| Vec::new()))
    }

    /// A guard that leaves the decision about some lost locks to the server.
    pub(crate) fn with_lost_locks(
        check: impl Fn() -> Result<Vec<LostLock>> + Send + Sync + 'static,
    ) -> Guard {
        Guard(Arc::new(check))
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.lost_locks().map(drop)
    }

    /// Like [`check`](Guard::check), and returns the locks that the request must name.
    pub(super) fn lost_locks(&self) -> Result<Vec<LostLock>> {
        self.0()
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Guard")
    }
}
