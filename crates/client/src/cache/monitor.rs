//! The recorded health of the cache directory, which `health.rs` checks.

use dfs_core::FsError;
use parking_lot::Mutex;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

type Listener = Box<dyn Fn() + Send>;

/// The state of the cache directory.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// Why it cannot be used, if it cannot.
    pub failure: Option<FsError>,
    /// When it was last recreated.
    pub recreated: Option<Instant>,
}

/// The state of the directory, and the listeners for its recreation.
#[derive(Default)]
pub struct Monitor {
    /// An operation has failed since the last check.
    pub suspect: AtomicBool,
    /// An operation has missed a subdirectory, and created it, since the last check.
    pub lost: AtomicBool,
    pub health: Mutex<Health>,
    pub listeners: Mutex<Vec<Listener>>,
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.health.fmt(f)
    }
}
