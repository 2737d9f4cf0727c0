//! The inode numbers that programs may refer to. A server that was rolled back must not give them
//! to other files (PROTOCOL 6.8).

use dfs_core::Ino;
use dfs_core::history::view::snapshots_dir;
use dfs_proto::v1::KnownInodes;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Most open inodes that are reported. A rollback loses the highest.
const OPEN_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct Known {
    highest: AtomicU64,
    /// `Attached.starts` of the last server that has admitted this client.
    starts: Mutex<Option<Vec<u64>>>,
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

    pub(super) fn admitted(&self, starts: &[u64]) {
        *self.starts.lock() = Some(starts.to_vec());
    }

    pub(super) fn report(&self, open: Vec<Ino>) -> Option<KnownInodes> {
        let starts = self.starts.lock().clone()?;
        let mut open =
            Vec::from_iter(open.into_iter().filter(|ino| is_allocated(*ino)).map(|ino| ino.0));
        open.sort_unstable_by(|a, b| b.cmp(a));
        open.truncate(OPEN_MAX);
        let highest = open.iter().copied().fold(self.highest.load(Ordering::Relaxed), u64::max);
        Some(KnownInodes { starts, highest, open })
    }
}
