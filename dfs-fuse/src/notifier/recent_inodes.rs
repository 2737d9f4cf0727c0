//! The inodes that were recently sent to the kernel in a reply.
//!
//! The kernel drops a notification about an inode that it does not have. It may be about to create
//! that inode from a reply that is now stale, if the woken program has not run yet.

use dfs_core::Ino;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::Instant;

/// The time within which a woken program is assumed to have run.
const SCHEDULING_DELAY: Duration = Duration::from_secs(1);

/// The set of inodes that the kernel may be about to create.
#[derive(Debug, Default)]
pub struct RecentInodes(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    since: Option<Instant>,
    /// The inodes sent in the current and in the previous interval.
    sent: [HashSet<Ino>; 2],
}

impl RecentInodes {
    /// Records that an inode is about to be sent to the kernel.
    pub fn record_sent(&self, ino: Ino) {
        self.0.lock().record_sent(ino, Instant::now());
    }

    /// Records that the kernel forgot an inode, which proves that it had arrived.
    pub fn left(&self, ino: Ino) {
        self.0.lock().sent.iter_mut().for_each(|sent| _ = sent.remove(&ino));
    }

    /// Whether the inode may still be on its way into the kernel.
    pub fn has(&self, ino: Ino) -> bool {
        self.0.lock().sent.iter().any(|sent| sent.contains(&ino))
    }
}

impl Generations {
    fn record_sent(&mut self, ino: Ino, now: Instant) {
        if self.since.is_none_or(|since| now.duration_since(since) >= SCHEDULING_DELAY) {
            self.since = Some(now);
            self.sent.swap(0, 1);
            self.sent[0].clear();
        }
        self.sent[0].insert(ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inode_is_tracked_until_it_expires_or_is_forgotten() {
        let (recent_inodes, start) = (RecentInodes::default(), Instant::now());
        let record_sent = |ino, at| recent_inodes.0.lock().record_sent(Ino(ino), start + at);
        record_sent(1, Duration::ZERO);
        record_sent(2, SCHEDULING_DELAY / 2);
        recent_inodes.left(Ino(2));
        assert!(recent_inodes.has(Ino(1)) && !recent_inodes.has(Ino(2)));
        record_sent(3, SCHEDULING_DELAY);
        assert!(recent_inodes.has(Ino(1)), "not long enough ago to be sure");
        record_sent(4, 2 * SCHEDULING_DELAY);
        assert!(!recent_inodes.has(Ino(1)) && recent_inodes.has(Ino(3)));
    }
}
