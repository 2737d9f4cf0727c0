//! Delays deletions until all other paths are examined, and holds mass deletions for confirmation.

use crate::sides::Sides;
use crate::state::report::{self, Decision};
use dfs_core::BootTime;
use dfs_core::sync::{DELETIONS_ALWAYS_ALLOWED, DeletionBurst, below};
use dfs_paths::failure::{Context, Result};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The longest time that deletions wait for other paths. While a backlog keeps revealing more, it
/// counts from the latest, so that the removal of a large tree is judged as a whole.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// More than a few deletions suggest that others follow, so they wait for a pause this long.
const QUIET: Duration = Duration::from_secs(1);
/// Polling intervals: while deletions are pending (and may be confirmed), and while none are.
const POLL_INTERVAL_PENDING: Duration = Duration::from_millis(250);
const POLL_INTERVAL_IDLE: Duration = Duration::from_secs(30);
/// A check reads all deletions. With more than this many, the next one waits for
/// `PAUSE_PER_DELETION` for each of them, so that checks take a fixed share of the time.
const UNPACED_MAX: usize = 256;
const PAUSE_PER_DELETION: Duration = Duration::from_micros(4);

#[derive(Clone, Copy, Debug)]
struct PendingDeletion {
    /// Whether to delete locally or on the server; `None` if the entry is to be restored.
    is_local: Option<bool>,
    file: bool,
    /// `--confirm` at the start of the process covers it.
    confirmed: bool,
    since: BootTime,
}

/// The pending deletions, and those that are allowed to proceed.
pub struct DeletionGuard {
    state_dir: PathBuf,
    /// Whether the program exits once both sides are synchronized.
    pub once: bool,
    /// `--reject` was given at the start, and still applies.
    pub rejects: bool,
    /// The reason why deletions are stopped.
    pub stopped: Option<String>,
    pending: BTreeMap<Vec<u8>, PendingDeletion>,
    /// The approved paths whose step has not begun, and whether it removes a file.
    allowed: BTreeMap<Vec<u8>, bool>,
    bursts: [DeletionBurst; 2],
    /// The file count when confirmation was requested, for local and for remote deletions; 0 if it
    /// was not. Files added since then must not bring the deletions under the threshold.
    requested_at: [usize; 2],
    next_check: BootTime,
    /// The last check was left out, so `stopped` may be outdated.
    is_check_skipped: bool,
}

impl DeletionGuard {
    /// Starts with no pending deletions.
    pub fn new(state_dir: PathBuf, once: bool) -> DeletionGuard {
        DeletionGuard {
            requested_at: report::requested_counts(&state_dir),
            state_dir,
            once,
            rejects: false,
            stopped: None,
            pending: BTreeMap::new(),
            allowed: BTreeMap::new(),
            bursts: [DeletionBurst::default(); 2],
            next_check: BootTime::default(),
            is_check_skipped: false,
        }
    }

    /// Whether no deletion is pending, or deletions are stopped.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() || self.stopped.is_some() && !self.is_check_skipped
    }

    /// The number of pending deletions.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// The time until the next check.
    pub fn pause(&self) -> Duration {
        if self.pending.is_empty() { POLL_INTERVAL_IDLE } else { POLL_INTERVAL_PENDING }
    }

    /// Adds a path that is to be deleted on one side, or restored.
    pub fn add(
        &mut self,
        path: Vec<u8>,
        is_local: Option<bool>,
        file: bool,
        confirmed: bool,
        now: BootTime,
    ) {
        self.pending.insert(path, PendingDeletion { is_local, file, confirmed, since: now });
    }

    /// Drops a path that has been examined again.
    pub fn forget(&mut self, path: &[u8]) {
        self.pending.remove(path);
    }

    /// Drops a directory tree that was renamed.
    pub fn forget_tree(&mut self, path: &[u8]) {
        self.pending.remove(path);
        self.allowed.remove(path);
        self.pending.extract_if(below(path), |_, _| true).for_each(drop);
        self.allowed.extract_if(below(path), |_, _| true).for_each(drop);
    }

    /// Consumes the permission to delete a path. Returns whether there was one.
    pub fn may_remove(&mut self, path: &[u8]) -> bool {
        self.allowed.remove(path).is_some()
    }

    /// Records the file counts of a confirmation request, so that they survive a restart.
    fn request_confirmation(&mut self, asked: [usize; 2]) -> Result<()> {
        if asked == self.requested_at {
            return Ok(());
        }
        self.requested_at = asked;
        report::save_requested_counts(&self.state_dir, asked).at_path(&self.state_dir)
    }

    /// Whether [`approve`](Self::approve) is to be called now.
    pub fn begin_check(&mut self, now: BootTime) -> bool {
        let count = self.pending.len() + self.allowed.len();
        self.is_check_skipped = count > UNPACED_MAX && now < self.next_check;
        if !self.is_check_skipped {
            self.next_check = now + PAUSE_PER_DELETION.saturating_mul(count as u32);
        }
        !self.is_check_skipped
    }

    /// Whether the pending deletions wait for other paths to be examined.
    fn must_wait(&self, now: BootTime, calm: bool, next_due: Option<BootTime>) -> bool {
        let times = self.pending.values().map(|pending| pending.since);
        let (first, last) = (times.clone().min().unwrap_or(now), times.max().unwrap_or(now));
        let are_many = self.pending.len() > DELETIONS_ALWAYS_ALLOWED;
        let has_backlog = next_due.is_some_and(|due| now.since(due) > QUIET);
        let since = if are_many && has_backlog { last } else { first };
        (!calm || are_many && now.since(last) < QUIET) && now.since(since) < WAIT_MAX
    }

    /// Returns the paths that may be deleted now, each with whether it must go after its
    /// descendants (a file may be blocking those). `calm` means that all other paths have been
    /// examined. Otherwise the next of them is due at `next_due`.
    pub fn approve(
        &mut self,
        sides: &Sides,
        now: BootTime,
        calm: bool,
        next_due: Option<BootTime>,
    ) -> Result<Vec<(Vec<u8>, bool)>> {
        if self.pending.is_empty() {
            self.stopped = None;
            if calm {
                self.request_confirmation([0; 2])?;
                self.rejects &= self.once;
            }
            return Ok(Vec::new());
        }
        if self.must_wait(now, calm, next_due) {
            return Ok(Vec::new());
        }
        sides.root.check_is_present()?;
        // An answer that arrived before the question is discarded. An earlier run may have asked.
        let was_asked = self.stopped.is_some() || self.requested_at != [0; 2];
        let answer = report::take_answer(&self.state_dir).filter(|_| was_asked);
        let answer = answer.or(self.rejects.then_some(Decision::Reject));
        let approved = self.allowed.values().filter(|removes_file| **removes_file).count();
        let files = sides.journal.lock().files().saturating_sub(approved);
        self.stopped = None;
        let is_free = |pending: &PendingDeletion| pending.is_local.is_none() || pending.confirmed;
        let free = self.pending.iter().filter(|(_, pending)| is_free(pending));
        let mut free: Vec<_> = free.map(|(path, pending)| (path.clone(), !pending.file)).collect();
        let mut asked = self.requested_at;
        for ((here, bulk), asked) in [true, false].into_iter().zip(&mut self.bursts).zip(&mut asked)
        {
            let all =
                self.pending.iter().filter(|(_, one)| one.is_local == Some(here) && !one.confirmed);
            let more = all.clone().filter(|(_, pending)| pending.file).count();
            let left = if *asked > 0 { files.min(*asked) } else { files }.saturating_sub(more);
            // If nothing would remain, a disk or server was more likely replaced.
            let emptied = more > 0 && left == 0;
            let is_rejected = answer == Some(Decision::Reject);
            if is_rejected {
                // Without its record, a file that only one side has is copied to the other.
                let paths: Vec<_> = all.clone().map(|(path, _)| path.clone()).collect();
                sides.journal.lock().forget_paths(&paths)?;
            }
            if answer.is_some() || (!emptied && bulk.allows(now, more, left)) {
                free.extend(all.map(|(path, pending)| (path.clone(), !pending.file)));
                // More deletions may follow.
                *asked = if calm { 0 } else { *asked };
                continue;
            }
            *asked = left + more;
            let side = if here { "here" } else { "at the server" };
            let undo =
                if sides.direction.may_change(!here) { "copies them back" } else { "keeps them" };
            self.stopped = Some(format!(
                "{more} of {} files would be removed {side}; `dfs sync DIR --confirm` allows it, `--reject` {undo}",
                left + more
            ));
        }
        self.request_confirmation(asked)?;
        for (path, _) in &free {
            let removal = self.pending.remove(path).filter(|it| it.file && it.is_local.is_some());
            // A rejected deletion has no record.
            let removes_file = removal.is_some() && sides.journal.lock().get(path).is_some();
            self.allowed.insert(path.clone(), removes_file);
        }
        Ok(free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard() -> DeletionGuard {
        DeletionGuard::new(PathBuf::from("/nonexistent"), true)
    }

    #[test]
    fn regression_checks_cost_a_fixed_amount_per_deletion() {
        const DELETIONS: u32 = 100 * UNPACED_MAX as u32;
        let (mut guard, mut now, mut read) = (guard(), BootTime::default(), 0);
        guard.stopped = Some("too many".into());
        for number in 0..DELETIONS {
            now = now + 10 * PAUSE_PER_DELETION;
            guard.add(number.to_string().into_bytes(), Some(true), true, false, now);
            let is_checked = guard.begin_check(now);
            read += if is_checked { guard.len() } else { 0 };
            assert_eq!(guard.is_idle(), is_checked, "the last deletions are not counted yet");
        }
        assert!(read < 20 * DELETIONS as usize, "{read}");
        assert!(guard.begin_check(now + PAUSE_PER_DELETION * DELETIONS));
    }

    #[test]
    fn regression_large_removal_is_not_approved_in_parts() {
        let (mut guard, at) = (guard(), |seconds| BootTime(Duration::from_secs(seconds)));
        for second in 0..100 {
            guard.add(second.to_string().into_bytes(), Some(true), true, false, at(second));
        }
        assert!(guard.must_wait(at(100), false, Some(at(0))));
        assert!(!guard.must_wait(at(100), false, Some(at(100))), "the engine keeps up");
        assert!(!guard.must_wait(at(99) + WAIT_MAX, false, Some(at(0))), "no more were found");
    }

    #[test]
    fn renamed_tree_drops_only_its_own_deletions() {
        let mut guard = guard();
        for path in ["d", "d.txt", "d/e", "d/e/f", "d0"] {
            guard.add(path.into(), Some(true), true, false, BootTime::default());
            guard.allowed.insert(path.into(), true);
        }
        guard.forget_tree(b"d");
        assert!(guard.pending.keys().eq([&b"d.txt"[..], b"d0"]));
        assert!(guard.pending.keys().eq(guard.allowed.keys()));
    }
}
