//! Stops the writers of content versions that the server has lost in a restore or a power loss
//! (PROTOCOL 6.8). Their next write would otherwise leave zeros or old bytes before it.

use crate::handover::{Kind, Table};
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
    flags: OpenFlags,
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

    /// A writable mapping needs a handle that can also read.
    fn taints_pages(&self) -> bool {
        self.version == LOST && self.flags.read
    }
}

impl Rollbacks {
    /// Registers a handle. That of an earlier daemon continues from its entry in the table.
    pub(crate) fn add(&self, ino: Ino, fh: u64, flags: OpenFlags, table: &Table) -> Base {
        let version = table.get(Kind::Base.of(fh)).unwrap_or(0);
        self.0.lock().writers.insert((ino, fh), Writer { version, flags, table: table.clone() });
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
    /// Fails with `Io` once the version is lost, unless the handle appends.
    pub(crate) fn check(&self) -> Result<()> {
        let writer = &self.all.0.lock().writers[&self.key];
        self.fail_if(writer.version == LOST && !writer.flags.append)
    }

    /// Fails with `Io` while any handle of the file [taints its pages](Self::taints_pages). The
    /// kernel writes the stores of all mappings back through one of their handles.
    pub(crate) fn check_pages(&self) -> Result<()> {
        let (state, ino) = (self.all.0.lock(), self.key.0);
        let mut writers = state.writers.range((ino, 0)..=(ino, u64::MAX));
        self.fail_if(writers.any(|(_, writer)| writer.taints_pages()))
    }

    /// Whether the kernel's pages may have stores that build on a lost version.
    pub(crate) fn taints_pages(&self) -> bool {
        self.all.0.lock().writers[&self.key].taints_pages()
    }

    fn fail_if(&self, is_lost: bool) -> Result<()> {
        if !is_lost {
            return Ok(());
        }
        let text = format!("the server has lost earlier writes to inode {}", self.key.0);
        Err(FsError::new(Code::Io, text))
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

    fn open(all: &Rollbacks, ino: u64, fh: u64, version: u64, append: bool) -> Base {
        let flags = OpenFlags { read: true, write: true, append, ..OpenFlags::default() };
        let base = all.add(Ino(ino), fh, flags, &Table::default());
        all.saw(Ino(ino), version);
        base
    }

    #[test]
    fn only_writers_of_lost_versions_fail_and_they_fail_permanently() {
        let all = Rollbacks::default();
        let bases = [(1, 9), (2, 10), (3, 9), (4, 9)].map(|(n, ver)| open(&all, n, n, ver, false));
        all.attached(RangeSet::from_iter([Range::new(10, 30)]), 20);
        all.saw(Ino(1), 20);
        all.saw(Ino(3), 19);
        all.went_back(Ino(1), 12);
        all.went_back(Ino(4), 9);
        all.attached(RangeSet::new(), 20);
        assert_eq!(open(&all, 2, 5, 10, false).check(), Ok(()));
        (1..=4).for_each(|ino| all.saw(Ino(ino), 20));
        assert_eq!(bases.map(|base| base.check().is_ok()), [true, false, false, false]);
    }

    #[test]
    fn appender_continues_but_no_pages_are_written_until_it_is_closed() {
        let all = Rollbacks::default();
        let appender = open(&all, 1, 1, 10, true);
        all.attached(RangeSet::from_iter([Range::new(10, 30)]), 20);
        let (later, other) = (open(&all, 1, 2, 9, false), open(&all, 2, 3, 9, false));
        assert_eq!(appender.check().and(later.check()).and(other.check_pages()), Ok(()));
        assert!(appender.check_pages().is_err() && later.check_pages().is_err());
        drop(appender);
        assert_eq!(later.check_pages(), Ok(()));
    }
}
