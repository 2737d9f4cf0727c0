//! The inodes that were recently sent to the kernel in a reply.
//!
//! The kernel drops a notification about an inode that it does not have. It may be about to create
//! that inode from a reply that is now stale, if the woken program has not run yet.

use dfs_core::Ino;
use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The time within which a woken program is assumed to have run.
const MOMENT: Duration = Duration::from_secs(1);

/// The set of inodes that the kernel may be about to create.
#[derive(Debug, Default)]
pub struct Arriving(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    since: Option<Instant>,
    /// The inodes sent in the current and in the previous interval.
    told: [HashSet<Ino>; 2],
}

impl Arriving {
    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that an inode is about to be sent to the kernel.
    pub fn told(&self, ino: Ino) {
        self.recent().told(ino, Instant::now());
    }

    /// Records that the kernel forgot an inode, which proves that it had arrived.
    pub fn left(&self, ino: Ino) {
        self.recent().told.iter_mut().for_each(|told| _ = told.remove(&ino));
    }

    /// Whether the inode may still be on its way into the kernel.
    pub fn has(&self, ino: Ino) -> bool {
        self.recent().told.iter().any(|told| told.contains(&ino))
    }
}

impl Recent {
    fn told(&mut self, ino: Ino, now: Instant) {
        if self.since.is_none_or(|since| now.duration_since(since) >= MOMENT) {
            self.since = Some(now);
            self.told.swap(0, 1);
            self.told[0].clear();
        }
        self.told[0].insert(ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inode_is_tracked_until_it_expires_or_is_forgotten() {
        let (arriving, start) = (Arriving::default(), Instant::now());
        let told = |ino, at| arriving.recent().told(Ino(ino), start + at);
        told(1, Duration::ZERO);
        told(2, MOMENT / 2);
        arriving.left(Ino(2));
        assert!(arriving.has(Ino(1)) && !arriving.has(Ino(2)));
        told(3, MOMENT);
        assert!(arriving.has(Ino(1)), "not long enough ago to be sure");
        told(4, 2 * MOMENT);
        assert!(!arriving.has(Ino(1)) && arriving.has(Ino(3)));
    }
}
