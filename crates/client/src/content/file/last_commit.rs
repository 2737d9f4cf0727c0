//! The times that the server has given a file at this client's latest commit.
//!
//! A reply reaches the metadata cache, the working file and the file's state in separate steps, and
//! a `stat` can run between any two. Its result must not depend on them, so one record decides: a
//! change that the latest commit carried has the server's times, and only a later change has an
//! estimated time. The estimate can be ahead of the server's clock, so comparing times cannot tell.

use dfs_core::attr::Attr;
use dfs_core::time::Timestamp;

/// The estimated times of a file's latest local changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChangeTimes {
    pub(crate) written_at: Option<Timestamp>,
    pub(crate) staged_at: Option<Timestamp>,
}

/// The reply to the latest commit, or the predicted reply to a new file's commit in flight. The
/// default stands for no commit.
#[derive(Debug, Default)]
pub(crate) struct LastCommit {
    carried: ChangeTimes,
    attr_ver: u64,
    /// `atime`, `mtime` and `ctime`.
    times: [Timestamp; 3],
}

impl LastCommit {
    pub(crate) fn new(carried: ChangeTimes, reply: &Attr) -> LastCommit {
        let times = [reply.atime, reply.mtime, reply.ctime];
        LastCommit { carried, attr_ver: reply.attr_ver, times }
    }

    /// Gives its times to attributes that were read before the commit. Returns whether they were.
    pub(super) fn update(&self, attr: &mut Attr) -> bool {
        let is_outdated = attr.attr_ver < self.attr_ver;
        if is_outdated {
            [attr.atime, attr.mtime, attr.ctime] = self.times;
        }
        is_outdated
    }

    /// Whether the commit has carried the write at `written_at`.
    pub(crate) fn has_carried(&self, written_at: Timestamp) -> bool {
        self.carried.written_at == Some(written_at)
    }

    /// The changes that the commit did not carry.
    pub(super) fn later(&self, changes: ChangeTimes) -> ChangeTimes {
        ChangeTimes {
            written_at: changes.written_at.filter(|at| Some(*at) != self.carried.written_at),
            staged_at: changes.staged_at.filter(|at| Some(*at) != self.carried.staged_at),
        }
    }
}
