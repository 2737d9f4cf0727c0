//! Waits for lock rights, whose holders know the real locks of a file
//! (`docs/internals/design/cached-locks.md`).

use super::State;
use dfs_core::lock::{self, Owner, RecordLock};
use dfs_core::{Ino, Result, SessionId};
use dfs_proto::{convert, v1};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// The longest wait of a caller that can treat an unreturned right as a lock.
pub(crate) const BRIEF_WAIT: Duration = Duration::from_secs(3);

/// Recalls the rights on these inodes. Returns when each has ended, its holder has lapsed, or `limit`
/// has passed since its first recall.
pub(crate) async fn recall(state: &State, inos: RangeInclusive<Ino>, limit: Duration) {
    if state.inspect().locks.live_rights(inos.clone()).next().is_none() {
        return;
    }
    let changed = state.inspect().locks_changed.clone();
    let recalled = state.lock().recall_rights(state.clock.now(), inos);
    for right in recalled {
        let waited = right.recalled.map_or(Duration::ZERO, |at| state.clock.now().since(at));
        let is_live =
            || state.inspect().locks.live_rights(right.ino..=right.ino).any(|it| it.id == right.id);
        let ended = async {
            loop {
                let mut notified = pin!(changed.notified());
                notified.as_mut().enable();
                if !is_live() {
                    return;
                }
                notified.await;
            }
        };
        // After a timeout, the caller finds the right in the table.
        let _ = timeout(limit.saturating_sub(waited), ended).await;
    }
}

/// Like [`recall`], for a caller that needs the locks of one inode. No new right follows soon.
pub(crate) async fn contend(state: &State, ino: Ino, limit: Duration) {
    state.lock().change_locks(state.clock.now(), |locks, now| {
        locks.contend_for_right(now, ino);
        Vec::new()
    });
    recall(state, ino..=ino, limit).await;
}

/// Converts a lock that a session claims to hold. Fails with `Invalid` for an empty range.
pub(crate) fn claimed_lock(session: SessionId, claim: &v1::ReclaimLock) -> Result<RecordLock> {
    let v1::ReclaimLock { owner, pid, exclusive, one_client, start, end, .. } = *claim;
    let (owner, kind) = (Owner { session, owner }, convert::lock_kind_from(claim.kind()));
    Ok(RecordLock { owner, kind, pid, exclusive, one_client, range: lock::range_of(start, end)? })
}

/// Prevents new rights while it exists.
pub(crate) struct Suspension<'a>(&'a State);

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.0.lock().right_suspensions -= 1;
    }
}

/// Makes the table show the real locks of these inodes, until the result is dropped.
pub(crate) async fn suspend(state: &State, inos: RangeInclusive<Ino>) -> Suspension<'_> {
    state.lock().right_suspensions += 1;
    let suspension = Suspension(state);
    recall(state, inos, BRIEF_WAIT).await;
    suspension
}
