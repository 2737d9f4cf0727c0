//! Detects conflicts of changes that a client up to release aa3fa6a acknowledged before its session
//! lapsed (`docs/internals/design/delegated-directories.md`). Does no I/O.
//!
//! A lapse ends the session's delegations, so other clients may have changed an inode by the time
//! such a *late* change arrives. The inode's `ctime` shows that. The session's own changes advance
//! it too, so the value before the first of them is kept for a while.

use dfs_core::limits::CLOCK_GUARD;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Ino, SessionId};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// How long after a session's return its own changes are told apart from those of others.
const WINDOW: Duration = Duration::from_secs(60);
/// Without a record, a session's own change counts as a conflict.
const RECORDS_MAX: usize = 65_536;
/// Later than every change.
const CONFLICT: Timestamp = Timestamp { seconds: i64::MAX, nanos: 0 };

/// The sessions that have returned after a lapse.
#[derive(Debug, Default)]
pub struct Absences {
    returned: HashMap<SessionId, BootTime>,
    last_return: BootTime,
    /// The `ctime` that an inode would have without the session's changes since its return.
    ctimes: BTreeMap<(Ino, SessionId), Timestamp>,
}

impl Absences {
    /// Records that a lapsed session is active again.
    pub fn returned(&mut self, now: BootTime, sid: SessionId) {
        self.returned.insert(sid, now);
        self.last_return = now;
    }

    /// Forgets a closed session.
    pub fn forget(&mut self, sid: SessionId) {
        self.returned.remove(&sid);
    }

    /// Whether a change that the client acknowledged at `at` precedes the return of its session.
    pub fn is_late(&self, now: (BootTime, Timestamp), sid: SessionId, at: Timestamp) -> bool {
        let age = now.1.as_nanos() - at.as_nanos();
        self.returned.get(&sid).is_some_and(|back| age > now.0.since(*back).as_nanos() as i128)
    }

    /// Whether the session has returned at or after `since`.
    pub(crate) fn has_returned_since(&self, sid: SessionId, since: BootTime) -> bool {
        self.returned.get(&sid).is_some_and(|back| *back >= since)
    }

    /// Whether late changes of the session are still expected.
    pub fn has_just_returned(&self, now: BootTime, sid: SessionId) -> bool {
        self.returned.get(&sid).is_some_and(|back| now.since(*back) < WINDOW)
    }

    /// Records the `ctime` of an inode that the session is about to change. Returns the one that
    /// it had without the session's earlier changes.
    pub fn touch(&mut self, sid: SessionId, ino: Ino, ctime: Timestamp) -> Timestamp {
        match self.ctimes.len() < RECORDS_MAX {
            true => *self.ctimes.entry((ino, sid)).or_insert(ctime),
            false => self.ctimes.get(&(ino, sid)).copied().unwrap_or(ctime),
        }
    }

    /// Records that `sid` changes these inodes, which conflicts with late changes of all others.
    pub fn changed(&mut self, now: BootTime, sid: SessionId, inos: impl Iterator<Item = Ino>) {
        if now.since(self.last_return) >= WINDOW {
            return self.ctimes.clear();
        }
        for ino in inos {
            let records = self.ctimes.range_mut((ino, SessionId(0))..=(ino, SessionId(u64::MAX)));
            records.filter(|((_, of), _)| *of != sid).for_each(|(_, ctime)| *ctime = CONFLICT);
        }
    }

    /// Records that a late change of an inode failed. The later ones assumed its success.
    pub fn refused(&mut self, sid: SessionId, ino: Ino) {
        self.ctimes.entry((ino, sid)).and_modify(|ctime| *ctime = CONFLICT);
    }
}

/// Whether another client set `ctime` after a change was acknowledged at `at`. A session lapses
/// more than [`CLOCK_GUARD`] after its client has stopped acknowledging changes.
pub fn is_newer(ctime: Timestamp, at: Timestamp) -> bool {
    ctime.as_nanos() - at.as_nanos() > CLOCK_GUARD.as_nanos() as i128
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);
    const FILE: Ino = Ino(7);

    fn boot(seconds: u64) -> BootTime {
        BootTime(Duration::from_secs(seconds))
    }

    fn wall(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 0 }
    }

    fn after_a_return() -> Absences {
        let mut all = Absences::default();
        all.returned(boot(100), A);
        all
    }

    #[test]
    fn only_changes_from_before_a_return_are_late() {
        let (mut all, now) = (after_a_return(), (boot(110), wall(5010)));
        assert!(all.is_late(now, A, wall(4999)));
        assert!(!all.is_late(now, A, wall(5001)) && !all.is_late(now, B, wall(4999)));
        all.forget(A);
        assert!(!all.is_late(now, A, wall(4999)));
    }

    #[test]
    fn own_changes_are_no_conflict_but_those_of_others_are() {
        let mut all = after_a_return();
        assert!(!is_newer(all.touch(A, FILE, wall(10)), wall(10)));
        all.changed(boot(101), A, [FILE].into_iter());
        all.changed(boot(101), B, [Ino(8)].into_iter());
        assert!(!is_newer(all.touch(A, FILE, wall(50)), wall(10)));
        all.changed(boot(101), B, [FILE].into_iter());
        assert!(is_newer(all.touch(A, FILE, wall(50)), wall(10)));
    }

    #[test]
    fn refusal_extends_to_later_changes_of_the_inode() {
        let mut all = after_a_return();
        all.touch(A, FILE, wall(10));
        all.refused(A, FILE);
        assert!(is_newer(all.touch(A, FILE, wall(10)), wall(10)));
    }

    #[test]
    fn records_are_dropped_after_the_window() {
        let mut all = after_a_return();
        all.touch(A, FILE, wall(10));
        assert!(all.has_just_returned(boot(159), A) && !all.has_just_returned(boot(160), A));
        all.changed(boot(160), B, std::iter::empty());
        assert!(all.ctimes.is_empty());
    }
}
