//! The inode numbers that programs may refer to. A server that was rolled back must not give them
//! to other files (PROTOCOL 6.8).

use dfs_core::Ino;
use dfs_core::attr::{Attr, Kind};
use dfs_core::history::view::snapshots_dir;
use dfs_proto::v1::KnownInodes;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

/// Most open inodes that are reported. A rollback loses the highest.
const OPEN_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct Known {
    highest: AtomicU64,
    /// `Attached.starts` of the last server that has admitted this client.
    starts: Mutex<Option<Vec<u64>>>,
    /// The highest directories that the kernel has, since any may be a working directory. `None`
    /// without a kernel.
    directories: Mutex<Option<BTreeSet<Ino>>>,
}

/// The numbers of history and of local names are too large to have a `.snapshots` directory.
fn is_allocated(ino: Ino) -> bool {
    snapshots_dir(ino).is_some()
}

impl Known {
    pub(crate) fn add(&self, attr: &Attr) {
        if !is_allocated(attr.ino) {
            return;
        }
        self.highest.fetch_max(attr.ino.0, Ordering::Relaxed);
        if attr.kind == Kind::Directory
            && let Some(directories) = &mut *self.directories.lock()
            && directories.insert(attr.ino)
            && directories.len() > OPEN_MAX
        {
            directories.pop_first();
        }
    }

    pub(crate) fn track_directories(&self, in_kernel: impl Iterator<Item = Ino>) {
        *self.directories.lock() = Some(in_kernel.filter(|ino| is_allocated(*ino)).collect());
    }

    pub(crate) fn forget(&self, ino: Ino) {
        if let Some(directories) = &mut *self.directories.lock() {
            directories.remove(&ino);
        }
    }

    /// The part of a report that a successor of this daemon needs.
    pub(super) fn summary(&self) -> Option<KnownInodes> {
        let (starts, highest) = (self.starts.lock().clone()?, self.highest.load(Ordering::Relaxed));
        Some(KnownInodes { starts, highest, open: Vec::new() })
    }

    pub(super) fn admitted(&self, starts: &[u64]) {
        *self.starts.lock() = Some(starts.to_vec());
    }

    pub(super) fn report(&self, open: Vec<Ino>) -> Option<KnownInodes> {
        let KnownInodes { starts, highest, .. } = self.summary()?;
        let mut open =
            Vec::from_iter(open.into_iter().filter(|ino| is_allocated(*ino)).map(|ino| ino.0));
        open.sort_unstable_by(|a, b| b.cmp(a));
        open.extend(self.directories.lock().iter().flatten().rev().map(|ino| ino.0));
        open.truncate(OPEN_MAX);
        let highest = open.iter().copied().fold(highest, u64::max);
        Some(KnownInodes { starts, highest, open })
    }
}
