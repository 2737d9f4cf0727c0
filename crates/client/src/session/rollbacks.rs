//! Stops the writers of content versions that the server has lost in a restore or a power loss
//! (PROTOCOL 6.8). Their next write would otherwise leave zeros or old bytes before it.

use crate::handover::{Kind, Loss, Table};
use crate::types::OpenFlags;
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Stands for a lost version. No later one replaces it.
const LOST: u64 = u64::MAX;

/// The version that each writable handle builds on, in the default mode and in strict mode.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rollbacks(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Kept for replies of the previous server that are processed late.
    lost: RangeSet,
    /// By inode and handle.
    writers: BTreeMap<(Ino, u64), Writer>,
}

#[derive(Debug)]
struct Writer {
    version: u64,
    can_map: bool,
    has_lost_locks: bool,
    table: Table,
}

/// The registration of a writable handle, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Base {
    all: Rollbacks,
    key: (Ino, u64),
}

impl Writer {
    fn advance(&mut self, fh: u64, version: u64, lost: &RangeSet) {
        let is_lost = version == LOST || lost.overlaps(Range::of_len(version, 1));
        let version = if is_lost { LOST } else { version };
        if version > self.version {
            self.version = version;
            self.table.put(Kind::Base.of(fh), || version);
        }
    }

    fn check(&self, ino: Ino) -> Result<()> {
        match self.version {
            LOST => {
                Err(FsError::new(Code::Io, format!("the server has lost changes to inode {ino}")))
            }
            _ => Ok(()),
        }
    }

    fn check_pages(&self, ino: Ino) -> Result<()> {
        if self.can_map && self.has_lost_locks {
            return Err(FsError::new(Code::Io, format!("record locks of inode {ino} were lost")));
        }
        if self.can_map { self.check(ino) } else { Ok(()) }
    }
}

impl Rollbacks {
    /// Registers a handle. That of an earlier daemon continues from its entry in the table.
    pub(crate) fn add(&self, ino: Ino, fh: u64, flags: OpenFlags, table: &Table) -> Base {
        let version = table.get(Kind::Base.of(fh)).unwrap_or(0);
        let has_lost_locks =
            table.has_loss(fh, Loss::Everything) || table.has_loss(fh, Loss::Stores);
        let writer = Writer { version, can_map: flags.read, has_lost_locks, table: table.clone() };
        self.0.lock().writers.insert((ino, fh), writer);
        Base { all: self.clone(), key: (ino, fh) }
    }

    /// Records that this client has committed or received a version of a file.
    pub(crate) fn saw(&self, ino: Ino, version: u64) {
        let State { lost, writers } = &mut *self.0.lock();
        for ((_, fh), writer) in writers.range_mut((ino, 0)..=(ino, u64::MAX)) {
            writer.advance(*fh, version, lost);
        }
    }

    /// Applies `Attached.lost_versions`. They replace the earlier ones, because metadata that is
    /// put back has those versions again.
    pub(super) fn attached(&self, mut lost: RangeSet, first_version: u64) {
        let mut state = self.0.lock();
        for ((_, fh), writer) in &mut state.writers {
            writer.advance(*fh, writer.version, &lost);
        }
        // The server may still issue these.
        lost.remove(Range::new(first_version, u64::MAX));
        state.lost = lost;
    }

    /// Records that the record locks of a file were lost, as they are in every restore.
    pub(crate) fn locks_lost(&self, ino: Ino) {
        let writers = &mut self.0.lock().writers;
        writers.range_mut((ino, 0)..=(ino, u64::MAX)).for_each(|(_, it)| it.has_lost_locks = true);
    }

    /// Records the loss of one version, which a server up to aa3fa6a does not announce.
    pub(crate) fn went_back(&self, ino: Ino, from: u64) {
        let State { lost, writers } = &mut *self.0.lock();
        for ((_, fh), writer) in writers.range_mut((ino, 0)..=(ino, u64::MAX)) {
            if writer.version == from {
                writer.advance(*fh, LOST, lost);
            }
        }
    }
}

impl Base {
    /// Fails with `Io` once the version is lost.
    pub(crate) fn check(&self) -> Result<()> {
        self.all.0.lock().writers[&self.key].check(self.key.0)
    }

    /// Fails with `Io` while any handle of the file [taints its pages](Self::taints_pages). The
    /// kernel writes the stores of all mappings back through one of their handles.
    pub(crate) fn check_pages(&self) -> Result<()> {
        let (state, ino) = (self.all.0.lock(), self.key.0);
        let mut writers = state.writers.range((ino, 0)..=(ino, u64::MAX));
        writers.try_for_each(|(_, writer)| writer.check_pages(ino))
    }

    /// Records that the stores through this handle may rely on a lost lock.
    pub(crate) fn refuse_stores(&self) {
        self.all.0.lock().writers.entry(self.key).and_modify(|it| it.has_lost_locks = true);
    }

    /// Whether the kernel's pages may have stores that rely on a lost version or lock.
    pub(crate) fn taints_pages(&self) -> bool {
        self.all.0.lock().writers[&self.key].check_pages(self.key.0).is_err()
    }
}

impl Drop for Base {
    fn drop(&mut self) {
        self.all.0.lock().writers.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(all: &Rollbacks, ino: u64, fh: u64, version: u64) -> Base {
        let flags = OpenFlags { read: true, write: true, ..OpenFlags::default() };
        let base = all.add(Ino(ino), fh, flags, &Table::default());
        all.saw(Ino(ino), version);
        base
    }

    #[test]
    fn only_writers_of_lost_versions_fail_and_they_fail_permanently() {
        let all = Rollbacks::default();
        let bases = [(1, 9), (2, 10), (3, 9), (4, 9)].map(|(n, ver)| open(&all, n, n, ver));
        all.attached(RangeSet::from_iter([Range::new(10, 30)]), 20);
        all.saw(Ino(1), 20);
        all.saw(Ino(3), 19);
        all.went_back(Ino(1), 12);
        all.went_back(Ino(4), 9);
        all.attached(RangeSet::new(), 20);
        assert_eq!(open(&all, 2, 5, 10).check(), Ok(()));
        (1..=4).for_each(|ino| all.saw(Ino(ino), 20));
        assert_eq!(bases.map(|base| base.check().is_ok()), [true, false, false, false]);
    }

    #[test]
    fn no_pages_of_a_file_are_written_until_its_stopped_writer_is_closed() {
        let all = Rollbacks::default();
        let stopped = [open(&all, 1, 1, 10), open(&all, 2, 2, 9)];
        all.attached(RangeSet::from_iter([Range::new(10, 20)]), 20);
        all.locks_lost(Ino(2));
        let later = [1, 2, 3].map(|ino| open(&all, ino, 10 + ino, 9));
        assert_eq!(later.each_ref().map(|base| base.check_pages().is_ok()), [false, false, true]);
        assert_eq!(later.iter().try_for_each(Base::check), Ok(()));
        drop(stopped);
        assert_eq!(later.iter().try_for_each(Base::check_pages), Ok(()));
    }
}
