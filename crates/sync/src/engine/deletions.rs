//! Delays deletions until all other paths are examined, and holds mass deletions for confirmation.

use crate::sides::Sides;
use crate::state::report::{self, Decision};
use dfs_core::BootTime;
use dfs_core::sync::{DELETIONS_ALWAYS_ALLOWED, DeletionBurst, is_below};
use dfs_paths::failure::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// The longest time that deletions wait for other paths.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// More than a few deletions suggest that others follow, so they wait for a pause this long.
const QUIET: Duration = Duration::from_secs(1);
/// Polling intervals: while deletions are pending (and may be confirmed), and while none are.
const POLL_INTERVAL_PENDING: Duration = Duration::from_millis(250);
const POLL_INTERVAL_IDLE: Duration = Duration::from_secs(30);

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
    allowed: BTreeSet<Vec<u8>>,
    bursts: [DeletionBurst; 2],
    /// The file count when confirmation was requested, for local and for remote deletions; 0 if it
    /// was not. Files added since then must not bring the deletions under the threshold.
    requested_at: [usize; 2],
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
            allowed: BTreeSet::new(),
            bursts: [DeletionBurst::default(); 2],
        }
    }

    /// Whether no deletion is pending, or deletions are stopped.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() || self.stopped.is_some()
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
        self.pending.retain(|other, _| other != path && !is_below(other, path));
        self.allowed.retain(|other| other != path && !is_below(other, path));
    }

    /// Consumes the permission to delete a path. Returns whether there was one.
    pub fn may_remove(&mut self, path: &[u8]) -> bool {
        self.allowed.remove(path)
    }

    /// Records the file counts of a confirmation request, so that they survive a restart.
    fn request_confirmation(&mut self, asked: [usize; 2]) -> Result<()> {
        if asked == self.requested_at {
            return Ok(());
        }
        self.requested_at = asked;
        report::save_requested_counts(&self.state_dir, asked).at_path(&self.state_dir)
    }

    /// Returns the paths that may be deleted now, each with whether it must go after its
    /// descendants (a file may be blocking those). `calm` means that all other paths have been
    /// examined.
    pub fn approve(
        &mut self,
        sides: &Sides,
        now: BootTime,
        calm: bool,
    ) -> Result<Vec<(Vec<u8>, bool)>> {
        let Some(first) = self.pending.values().map(|pending| pending.since).min() else {
            self.stopped = None;
            if calm {
                self.request_confirmation([0; 2])?;
                self.rejects &= self.once;
            }
            return Ok(Vec::new());
        };
        let last = self.pending.values().map(|pending| pending.since).max().unwrap_or(first);
        let more_may_come =
            self.pending.len() > DELETIONS_ALWAYS_ALLOWED && now.since(last) < QUIET;
        if (!calm || more_may_come) && now.since(first) < WAIT_MAX {
            return Ok(Vec::new());
        }
        sides.root.check_is_present()?;
        // An answer that arrived before the question is discarded. An earlier run may have asked.
        let was_asked = self.stopped.is_some() || self.requested_at != [0; 2];
        let answer = report::take_answer(&self.state_dir).filter(|_| was_asked);
        let answer = answer.or(self.rejects.then_some(Decision::Reject));
        let files = sides.journal.lock().files();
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
            self.pending.remove(path);
            self.allowed.insert(path.clone());
        }
        Ok(free)
    }
}
