//! Uploads that are reserved before their file is known (`docs/internals/design/window.md`).
//!
//! A restarted server knows only the uploads that are reclaimed. A spare one is therefore either
//! dropped before the reclaim, or is already in the `uploading` set of its file.

use crate::content::file::File;
use parking_lot::Mutex;

/// No more are requested once there are this many.
const SPARES_MAX: usize = 16;

/// The spare uploads of a client.
#[derive(Debug, Default)]
pub(crate) struct Spares(Mutex<Pool>);

#[derive(Debug, Default)]
struct Pool {
    versions: Vec<u64>,
    /// How often they were dropped.
    generation: u64,
}

impl Spares {
    /// The generation to pass to [`add`](Spares::add), if another one is wanted.
    pub(crate) fn wanted(&self) -> Option<u64> {
        let pool = self.0.lock();
        (pool.versions.len() < SPARES_MAX).then_some(pool.generation)
    }

    /// Adds one, unless the server may have forgotten it since it was requested.
    pub(crate) fn add(&self, generation: u64, version: u64) {
        let mut pool = self.0.lock();
        if pool.generation == generation {
            pool.versions.push(version);
        }
    }

    /// Makes the newest one an upload of `file`. Its capability is the least likely to have expired.
    pub(crate) fn take_for(&self, file: &File) -> Option<u64> {
        let mut pool = self.0.lock();
        let version = pool.versions.pop()?;
        file.lock().uploading.insert(version);
        Some(version)
    }

    /// Drops all, because the server has restarted or the session was replaced.
    pub(crate) fn clear(&self) {
        let mut pool = self.0.lock();
        *pool = Pool { versions: Vec::new(), generation: pool.generation + 1 };
    }
}
