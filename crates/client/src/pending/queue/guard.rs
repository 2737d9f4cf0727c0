//! The condition of a change that no lease or token fences, such as a truncation (PROTOCOL 2.3).
//!
//! It is checked before each attempt. The server refuses an attempt that a lapse has overtaken.

use dfs_core::Result;
use std::fmt;
use std::sync::Arc;

/// Fails once a change has lost the lock or the data that it relies on.
#[derive(Clone)]
pub(crate) struct Guard(Arc<dyn Fn() -> Result<()> + Send + Sync>);

impl Guard {
    pub(crate) fn new(check: impl Fn() -> Result<()> + Send + Sync + 'static) -> Guard {
        Guard(Arc::new(check))
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.0()
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Guard")
    }
}
