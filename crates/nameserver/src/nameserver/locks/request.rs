//! The kinds of lease requests.

use dfs_core::grant::Mode;
use dfs_core::range::Range;
use dfs_core::{Ino, limits};
use std::time::Duration;

/// The minimum hold time of an upload's lease; longer than any upload takes.
const UNTIL_DONE: Duration = Duration::from_secs(30 * 24 * 3600);

/// Maximum wait for an appender to commit; longer than its minimum hold time.
const PUBLISH_WAIT: Duration = Duration::from_secs(1);

/// The parameters of a lease request.
#[derive(Clone, Copy, Debug)]
pub struct LeaseRequest {
    /// The inode.
    pub ino: Ino,
    /// The byte range.
    pub range: Range,
    /// Read or write.
    pub mode: Mode,
    /// Refuse instead of waiting.
    pub nonblock: bool,
    /// Longest wait.
    pub wait: Duration,
    /// Minimum time before the lease can be recalled.
    pub min_hold: Duration,
    /// The file is going to be appended to.
    pub append: bool,
    /// Held briefly by the server on the client's behalf.
    pub passing: bool,
    /// Permission was checked when the handle was opened.
    pub opened: bool,
    /// A token, which is extended over all free bytes around `range`.
    pub token: bool,
}

impl LeaseRequest {
    /// A lease on the whole of an open file that can be recalled at any time.
    fn new(ino: Ino, mode: Mode) -> LeaseRequest {
        LeaseRequest {
            ino,
            range: Range::ALL,
            mode,
            nonblock: false,
            wait: limits::LEASE_WAIT_MAX,
            min_hold: Duration::ZERO,
            append: false,
            passing: false,
            opened: true,
            token: false,
        }
    }

    /// A read lease on an open file.
    pub fn read(ino: Ino) -> LeaseRequest {
        LeaseRequest::new(ino, Mode::Read)
    }

    /// A write lease under which a mount caches its writes to an open file.
    pub fn cached_write(ino: Ino, append: bool) -> LeaseRequest {
        let min_hold = if append { limits::LEASE_HOLD_MIN_APPEND } else { limits::LEASE_HOLD_MIN };
        LeaseRequest { min_hold, append, ..LeaseRequest::new(ino, Mode::Write) }
    }

    /// The write lease on a file that the caller has just created. Does not wait.
    pub fn for_new_file(ino: Ino) -> LeaseRequest {
        LeaseRequest {
            nonblock: true,
            wait: Duration::ZERO,
            ..LeaseRequest::cached_write(ino, false)
        }
    }

    /// The write lease for an upload through the path API. Requires write permission.
    pub fn for_upload(ino: Ino) -> LeaseRequest {
        LeaseRequest { min_hold: UNTIL_DONE, opened: false, ..LeaseRequest::new(ino, Mode::Write) }
    }

    /// A token that the client keeps, for at least `range`.
    pub fn for_token(ino: Ino, mode: Mode, range: Range) -> LeaseRequest {
        LeaseRequest { token: true, ..LeaseRequest::for_range(ino, mode, range) }
    }

    /// A lease for one read or write of a client without tokens.
    pub fn for_range(ino: Ino, mode: Mode, range: Range) -> LeaseRequest {
        LeaseRequest { range, ..LeaseRequest::new(ino, mode) }
    }

    /// The write lease for the duration of one change, which checks the permissions itself.
    pub fn for_change(ino: Ino) -> LeaseRequest {
        LeaseRequest { passing: true, ..LeaseRequest::new(ino, Mode::Write) }
    }

    /// The write lease under which a persistent lock is taken, which checks the permissions itself.
    pub fn for_persistent_lock(ino: Ino, wait: Duration) -> LeaseRequest {
        LeaseRequest { wait, ..LeaseRequest::new(ino, Mode::Write) }
    }

    /// A brief write lease that makes the holders commit and release theirs before a rescue.
    pub(super) fn before_rescue(ino: Ino) -> LeaseRequest {
        LeaseRequest {
            wait: limits::LEASE_HOLD_MIN + PUBLISH_WAIT,
            ..LeaseRequest::for_change(ino)
        }
    }

    /// A brief read lease that makes an appender commit its writes.
    pub fn for_publish(ino: Ino) -> LeaseRequest {
        LeaseRequest { wait: PUBLISH_WAIT, passing: true, ..LeaseRequest::read(ino) }
    }
}
