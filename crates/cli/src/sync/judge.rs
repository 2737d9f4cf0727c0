//! Delays deletions until all other paths are examined, and holds mass deletions for confirmation.

use super::report::{self, Answer};
use super::sides::Sides;
use crate::failure::{Failure, Result};
use dfs_core::BootTime;
use dfs_core::sync::{Bulk, FEW, is_below};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// The longest time that deletions wait for other paths.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// More than a few deletions suggest that others follow, so they wait for a pause this long.
const QUIET: Duration = Duration::from_secs(1);
/// Polling intervals: while deletions are pending (and may be confirmed), and while none are.
const SOON: Duration = Duration::from_millis(250);
const LATE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct PendingDeletion {
    /// Whether to delete locally or on the server; `None` if the entry is to be restored.
    here: Option<bool>,
    file: bool,
    /// `--confirm` at the start of the process covers it.
    confirmed: bool,
    since: BootTime,
}

/// The pending deletions, and those that are allowed to proceed.
pub struct DeletionGuard {
    folder: PathBuf,
    /// Whether the program exits once both sides are synchronized.
    pub once: bool,
    /// `--reject` was given at the start, and still applies.
    pub rejects: bool,
    /// The reason why deletions are stopped.
    pub stopped: Option<String>,
    doomed: BTreeMap<Vec<u8>, PendingDeletion>,
    allowed: BTreeSet<Vec<u8>>,
    bulks: [Bulk; 2],
    /// The file count when confirmation was requested, for local and for remote deletions; 0 if it
    /// was not. Files added since then must not bring the deletions under the threshold.
    asked: [usize; 2],
}

impl DeletionGuard {
    /// Starts with no pending deletions.
    pub fn new(folder: PathBuf, once: bool) -> DeletionGuard {
        DeletionGuard {
            asked: report::asked(&folder),
            folder,
            once,
            rejects: false,
            stopped: None,
            doomed: BTreeMap::new(),
            allowed: BTreeSet::new(),
            bulks: [Bulk::default(); 2],
        }
    }

    /// Whether no deletion is pending, or deletions are stopped.
    pub fn is_idle(&self) -> bool {
        self.doomed.is_empty() || self.stopped.is_some()
    }

    /// The number of pending deletions.
    pub fn len(&self) -> usize {
        self.doomed.len()
    }

    /// The time until the next check.
    pub fn pause(&self) -> Duration {
        if self.doomed.is_empty() { LATE } else { SOON }
    }

    /// Adds a path that is to be deleted on one side, or restored.
    pub fn add(
        &mut self,
        path: Vec<u8>,
        here: Option<bool>,
        file: bool,
        confirmed: bool,
        now: BootTime,
    ) {
        self.doomed.insert(path, PendingDeletion { here, file, confirmed, since: now });
    }

    /// Drops a path that has been examined again.
    pub fn forget(&mut self, path: &[u8]) {
        self.doomed.remove(path);
    }

    /// Drops a directory tree that was renamed.
    pub fn forget_tree(&mut self, path: &[u8]) {
        self.doomed.retain(|other, _| other != path && !is_below(other, path));
        self.allowed.retain(|other| other != path && !is_below(other, path));
    }

    /// Consumes the permission to delete a path. Returns whether there was one.
    pub fn may_remove(&mut self, path: &[u8]) -> bool {
        self.allowed.remove(path)
    }

    /// Records the file counts of a confirmation request, so that they survive a restart.
    fn ask(&mut self, asked: [usize; 2]) -> Result<()> {
        if asked == self.asked {
            return Ok(());
        }
        self.asked = asked;
        report::ask(&self.folder, asked).map_err(|error| Failure::of_local(&self.folder, &error))
    }

    /// Returns the paths that may be deleted now, each with whether it must go after its
    /// descendants (a file may be blocking those). `calm` means that all other paths have been
    /// examined.
    pub fn judge(
        &mut self,
        sides: &Sides,
        now: BootTime,
        calm: bool,
    ) -> Result<Vec<(Vec<u8>, bool)>> {
        let Some(first) = self.doomed.values().map(|doomed| doomed.since).min() else {
            self.stopped = None;
            if calm {
                self.ask([0; 2])?;
                self.rejects &= self.once;
            }
            return Ok(Vec::new());
        };
        let last = self.doomed.values().map(|doomed| doomed.since).max().unwrap_or(first);
        let more_may_come = self.doomed.len() > FEW && now.since(last) < QUIET;
        if (!calm || more_may_come) && now.since(first) < WAIT_MAX {
            return Ok(Vec::new());
        }
        sides.root.check_is_there()?;
        // An answer that arrived before the question is discarded. An earlier run may have asked.
        let was_asked = self.stopped.is_some() || self.asked != [0; 2];
        let answer = report::take_answer(&self.folder).filter(|_| was_asked);
        let answer = answer.or(self.rejects.then_some(Answer::Reject));
        let files = sides.journal().files();
        self.stopped = None;
        let is_free = |doomed: &PendingDeletion| doomed.here.is_none() || doomed.confirmed;
        let free = self.doomed.iter().filter(|(_, doomed)| is_free(doomed));
        let mut free: Vec<_> = free.map(|(path, doomed)| (path.clone(), !doomed.file)).collect();
        let mut asked = self.asked;
        for ((here, bulk), asked) in [true, false].into_iter().zip(&mut self.bulks).zip(&mut asked)
        {
            let all =
                self.doomed.iter().filter(|(_, one)| one.here == Some(here) && !one.confirmed);
            let more = all.clone().filter(|(_, doomed)| doomed.file).count();
            let left = if *asked > 0 { files.min(*asked) } else { files }.saturating_sub(more);
            // If nothing would remain, a disk or server was more likely replaced.
            let emptied = more > 0 && left == 0;
            let is_rejected = answer == Some(Answer::Reject);
            if is_rejected {
                // Without its record, a file that only one side has is copied to the other.
                let paths: Vec<_> = all.clone().map(|(path, _)| path.clone()).collect();
                sides.journal().forget_paths(&paths)?;
            }
            if answer.is_some() || (!emptied && bulk.allows(now, more, left)) {
                free.extend(all.map(|(path, doomed)| (path.clone(), !doomed.file)));
                // More deletions may follow.
                *asked = if calm { 0 } else { *asked };
                continue;
            }
            *asked = left + more;
            let side = if here { "here" } else { "at the server" };
            self.stopped = Some(format!(
                "{more} of {} files would be removed {side}; `dfs sync DIR --confirm` allows it, `--reject` copies them back",
                left + more
            ));
        }
        self.ask(asked)?;
        for (path, _) in &free {
            self.doomed.remove(path);
            self.allowed.insert(path.clone());
        }
        Ok(free)
    }
}
