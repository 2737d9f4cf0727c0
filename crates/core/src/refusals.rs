//! Changes that a program saw succeed and that the server refused afterwards.
//!
//! The error is kept for the next `fsync` of each inode that the change concerned. As with
//! writeback errors on Linux, it is reported once through every handle that was open when it was
//! first reported.

use crate::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, BTreeSet};

/// Inodes with an error of their own. Further errors are reported by the next `fsync` of any inode.
const INODES_MAX: usize = 4096;

/// The errors of refused changes, by inode.
#[derive(Debug, Default)]
pub struct Refusals {
    by_inode: BTreeMap<Ino, Refusal>,
    overflow: Option<FsError>,
}

#[derive(Debug)]
struct Refusal {
    error: FsError,
    /// The newest handle at the time of the first report.
    newest_handle: Option<u64>,
    reported_to: BTreeSet<u64>,
}

impl Refusals {
    /// Records that a change of these inodes was undone.
    pub fn add(&mut self, inos: &[Ino], cause: &FsError) {
        // The cause belongs to another system call; fsync(2) has only these three.
        let code = match cause.code {
            Code::NoSpace | Code::QuotaExceeded => cause.code,
            _ => Code::Io,
        };
        let error = FsError::new(code, format!("the server refused an earlier change: {cause}"));
        if self.by_inode.len() + inos.len() > INODES_MAX {
            self.by_inode.retain(|_, refusal| refusal.newest_handle.is_none());
        }
        for ino in inos {
            if self.by_inode.len() >= INODES_MAX {
                self.overflow = Some(error.clone());
                continue;
            }
            let reported_to = BTreeSet::new();
            let refusal = Refusal { error: error.clone(), newest_handle: None, reported_to };
            self.by_inode.insert(*ino, refusal);
        }
    }

    /// Fails if `handle` has not reported the error of `ino` yet. Handles are numbered in the order
    /// in which they were opened, up to `newest`.
    pub fn report(&mut self, ino: Ino, handle: u64, newest: u64) -> Result<()> {
        if let Some(refusal) = self.by_inode.get_mut(&ino)
            && handle <= *refusal.newest_handle.get_or_insert(newest)
            && refusal.reported_to.insert(handle)
        {
            return Err(refusal.error.clone());
        }
        self.overflow.take().map_or(Ok(()), Err)
    }

    /// Fails if any error was not reported yet. All of them count as reported afterwards.
    pub fn report_all(&mut self) -> Result<()> {
        let Refusals { by_inode, overflow } = std::mem::take(self);
        let unreported = by_inode.into_values().find(|refusal| refusal.newest_handle.is_none());
        unreported.map(|refusal| refusal.error).or(overflow).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_reported_once_by_each_handle_that_was_open() {
        let mut refusals = Refusals::default();
        refusals.add(&[Ino(5)], &Code::NotFound.into());
        assert!(refusals.report(Ino(6), 3, 3).is_ok(), "another directory");
        assert_eq!(refusals.report(Ino(5), 2, 3).unwrap_err().code, Code::Io);
        assert!(refusals.report(Ino(5), 2, 3).is_ok(), "reported already");
        assert!(refusals.report(Ino(5), 4, 4).is_ok(), "opened after the report");
        assert!(refusals.report(Ino(5), 1, 4).is_err());
        assert!(refusals.report_all().is_ok());
    }

    #[test]
    fn refusals_beyond_the_bound_are_not_dropped() {
        let mut refusals = Refusals::default();
        let inos: Vec<Ino> = (0..10 * INODES_MAX as u64).map(Ino).collect();
        refusals.add(&inos, &Code::NoSpace.into());
        assert_eq!(refusals.by_inode.len(), INODES_MAX);
        assert_eq!(refusals.report(inos[INODES_MAX], 1, 1).unwrap_err().code, Code::NoSpace);
        assert!(refusals.report_all().is_err() && refusals.report_all().is_ok());
    }
}
