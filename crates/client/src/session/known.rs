//! The inode numbers that programs may refer to. A server that was rolled back must not give them
//! to other files (PROTOCOL 6.8).

use crate::handover::{Kind, Table};
use dfs_core::history::view::snapshots_dir;
use dfs_core::range::{Range, RangeSet};
use dfs_core::reused::Reused;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::convert::{range_from, range_to};
use dfs_proto::v1::{self, KnownInodes};
use parking_lot::{Mutex, RwLock};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Most open inodes that are reported. A rollback loses the highest.
const OPEN_MAX: usize = 65_536;

/// Lists the inodes that a driver has already translated from the kernel's numbers.
type InUse = Box<dyn Fn() -> Vec<Ino> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Known {
    highest: AtomicU64,
    /// The file system and the starts of the last server that has admitted this client.
    server: Mutex<Option<(u64, Vec<u64>)>>,
    reused: Arc<RwLock<Reused>>,
    in_use: OnceLock<InUse>,
}

/// The numbers of history and of local names are too large to have a `.snapshots` directory.
fn is_allocated(ino: Ino) -> bool {
    snapshots_dir(ino).is_some()
}

impl Known {
    pub(crate) fn add(&self, ino: Ino, table: &Table) {
        if is_allocated(ino) && self.highest.fetch_max(ino.0, Ordering::Relaxed) < ino.0 {
            table.put(Kind::HighestInode.only(), || self.highest.load(Ordering::Relaxed));
        }
    }

    pub(crate) fn share_with_driver(&self, in_use: InUse) -> Arc<RwLock<Reused>> {
        self.in_use.get_or_init(|| in_use);
        self.reused.clone()
    }

    fn in_use(&self) -> Vec<Ino> {
        self.in_use.get().map(|list| list()).unwrap_or_default()
    }

    /// Applies the reply to a report of these `open` inodes. Fails with `Unavailable` if a call has
    /// begun to use a reused number since, so that the next report includes it.
    pub(super) fn admitted(&self, attached: &v1::Attached, open: &[u64]) -> Result<()> {
        let mut reused =
            RangeSet::from_iter(attached.reused.iter().map(|it| range_from(Some(*it))));
        open.iter().for_each(|ino| reused.remove(Range::of_len(*ino, 1)));
        self.reused.write().0.extend(reused.iter());
        if self.in_use().iter().any(|ino| reused.overlaps(Range::of_len(ino.0, 1))) {
            return Err(FsError::new(Code::Unavailable, "a waiting call uses a lost inode"));
        }
        *self.server.lock() = Some((attached.file_system_id, attached.starts.clone()));
        Ok(())
    }

    pub(super) fn report(&self, open: Vec<Ino>) -> Option<KnownInodes> {
        let summary = self.summary()?;
        let open = open.into_iter().chain(self.in_use()).filter(|ino| is_allocated(*ino));
        let mut open = Vec::from_iter(open.map(|ino| ino.0));
        open.sort_unstable_by(|a, b| b.cmp(a));
        open.truncate(OPEN_MAX);
        let highest = open.iter().copied().fold(summary.highest, u64::max);
        Some(KnownInodes { highest, open, ..summary })
    }

    /// The ID of the file system of the last attach.
    pub(crate) fn file_system_id(&self) -> Option<u64> {
        self.server.lock().as_ref().map(|(id, _)| *id)
    }

    pub(super) fn summary(&self) -> Option<KnownInodes> {
        let (file_system_id, starts) = self.server.lock().clone()?;
        let highest = self.highest.load(Ordering::Relaxed);
        Some(KnownInodes { starts, highest, open: Vec::new(), file_system_id })
    }

    pub(super) fn reused(&self) -> Vec<v1::Range> {
        self.reused.read().0.iter().copied().map(range_to).collect()
    }

    /// Continues with the [`summary`](Self::summary) and the ranges of an earlier daemon.
    pub(super) fn inherit(&self, summary: &KnownInodes, reused: &[v1::Range]) {
        *self.server.lock() = Some((summary.file_system_id, summary.starts.clone()));
        self.reused.write().0.extend(reused.iter().map(|it| range_from(Some(*it))));
    }
}
