//! The inode numbers that programs may refer to. A server that was rolled back must not give them
//! to other files (PROTOCOL 6.8).

use dfs_core::Ino;
use dfs_core::history::view::snapshots_dir;
use dfs_proto::v1::KnownInodes;
use std::sync::atomic::{AtomicU64, Ordering};

/// Most open inodes that are reported. A rollback loses the highest.
const OPEN_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct Known {
    highest: AtomicU64,
    /// Identifies the last start of a server that has admitted this client; 0 before the first.
    first_version: AtomicU64,
}

/// The numbers of history and of local names are too large to have a `.snapshots` directory.
fn is_allocated(ino: Ino) -> bool {
    snapshots_dir(ino).is_some()
}

impl Known {
    pub(crate) fn add(&self, ino: Ino) {
        if is_allocated(ino) {
            self.highest.fetch_max(ino.0, Ordering::Relaxed);
        }
    }

    pub(super) fn admitted(&self, first_version: u64) {
        self.first_version.store(first_version, Ordering::Relaxed);
    }

    pub(super) fn report(&self, open: Vec<Ino>) -> Option<KnownInodes> {
        let first_version @ 1.. = self.first_version.load(Ordering::Relaxed) else { return None };
        let mut open =
            Vec::from_iter(open.into_iter().filter(|ino| is_allocated(*ino)).map(|ino| ino.0));
        open.sort_unstable_by(|a, b| b.cmp(a));
        open.truncate(OPEN_MAX);
        let highest = open.iter().copied().fold(self.highest.load(Ordering::Relaxed), u64::max);
        Some(KnownInodes { first_version, highest, open })
    }
}
