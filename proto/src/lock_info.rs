//! A common view of the lock types in a listing.

use crate::convert::lock_kind_from;
use crate::v1::{HeldLock, LockHolder, LockInfo};

/// The last byte of a lock that extends to the end of the file.
const LAST_BYTE: u64 = i64::MAX as u64;

impl LockInfo {
    /// The entry for a persistent lock.
    pub fn of_persistent(ino: u64, holder: LockHolder) -> LockInfo {
        let client = holder.client.clone();
        LockInfo { ino, client, persistent: Some(holder), ..LockInfo::default() }
    }

    /// `persistent`, `lease`, or the system call that takes a record lock.
    pub fn kind_name(&self) -> &'static str {
        match (&self.persistent, &self.lease) {
            (Some(_), _) => "persistent",
            (_, Some(_)) => "lease",
            _ => lock_kind_from(self.lock.unwrap_or_default().kind()).call(),
        }
    }

    /// The session, mode and byte range of a lock of any type.
    pub fn as_record_lock(&self) -> HeldLock {
        let whole = HeldLock { end: LAST_BYTE, ..HeldLock::default() };
        match (&self.persistent, &self.lease) {
            (Some(holder), _) => HeldLock { exclusive: holder.write, ..whole },
            (_, Some(lease)) => {
                let grant = lease.grant.unwrap_or_default();
                let (start, end) = grant.range.map_or((0, LAST_BYTE), |range| {
                    let len = if range.len == 0 { u64::MAX } else { range.len };
                    (range.off, range.off.saturating_add(len - 1).min(LAST_BYTE))
                });
                HeldLock { sid: lease.sid, exclusive: grant.write, start, end, ..whole }
            }
            _ => self.lock.unwrap_or_default(),
        }
    }
}
