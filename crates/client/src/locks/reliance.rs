//! The locks that programs rely on, whether they are held or lost.

use super::{ByOwner, HeldLocks, claimed};
use crate::types::RecordLock;
use dfs_core::Ino;
use std::collections::BTreeSet;

impl HeldLocks {
    /// Whether an owner holds an exclusive lock on a file, and whether it relies on a lost one.
    pub(crate) fn exclusive_state(&self, key: (Ino, u64)) -> (bool, bool) {
        let all = self.all();
        let has = |list: &ByOwner| list.get(&key).into_iter().flatten().any(|it| it.exclusive);
        (has(&all.held), has(&all.lost) && !all.closing.contains(&key))
    }

    /// The files with locks of any kind.
    pub(crate) fn locked_files(&self) -> BTreeSet<Ino> {
        let all = self.all();
        all.held.keys().chain(all.lost.keys()).map(|(ino, _)| *ino).collect()
    }

    /// The exclusive locks that ended with earlier mounts, each with that mount's device number.
    pub(crate) fn earlier_locks(&self) -> Vec<(Ino, RecordLock, String)> {
        let all = self.all();
        let entries = all.record.iter().flat_map(|record| record.earlier_with_devices());
        entries.map(|(it, device)| (Ino(it.lock.ino), claimed(&it.lock), device.into())).collect()
    }
}
