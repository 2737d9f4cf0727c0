//! Removals wait until everything else is looked at, and many at once wait for somebody to confirm them.

use super::report::{self, Answer};
use super::sides::Sides;
use crate::failure::{Failure, Result};
use dfs_core::BootTime;
use dfs_core::sync::{Bulk, FEW, is_below};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// Removals wait no longer for the rest.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// When there are more than a few, others may follow: they wait until none has come for so long.
const QUIET: Duration = Duration::from_secs(1);
/// Until it is looked whether somebody has confirmed, and until the next turn when nothing is to be done.
const SOON: Duration = Duration::from_millis(250);
const LATE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct Doomed {
    /// Where it is to be removed; `None`: it comes back.
    here: Option<bool>,
    file: bool,
    /// `--confirm` at the start of the process covers it.
    confirmed: bool,
    since: BootTime,
}

/// What is to be removed, and what may be.
pub struct Judge {
    folder: PathBuf,
    /// Whether the program ends when all is in step.
    pub once: bool,
    /// `--reject` was given at the start, and still applies.
    pub rejects: bool,
    /// Why nothing is removed.
    pub stopped: Option<String>,
    doomed: BTreeMap<Vec<u8>, Doomed>,
    allowed: BTreeSet<Vec<u8>>,
    bulks: [Bulk; 2],
    /// How many files there were when somebody was asked about removals here, and at the server: what has come
    /// since is no reason to go on. 0: nobody was.
    asked: [usize; 2],
}

impl Judge {
    /// Nothing is to be removed yet.
    pub fn new(folder: PathBuf, once: bool) -> Judge {
        Judge {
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

    /// Whether nothing is to be removed, or nothing may be.
    pub fn is_idle(&self) -> bool {
        self.doomed.is_empty() || self.stopped.is_some()
    }

    /// What is to be removed.
    pub fn len(&self) -> usize {
        self.doomed.len()
    }

    /// When to look again.
    pub fn pause(&self) -> Duration {
        if self.doomed.is_empty() { LATE } else { SOON }
    }

    /// A path is to be removed on one side, or to come back.
    pub fn add(
        &mut self,
        path: Vec<u8>,
        here: Option<bool>,
        file: bool,
        confirmed: bool,
        now: BootTime,
    ) {
        self.doomed.insert(path, Doomed { here, file, confirmed, since: now });
    }

    /// A path was decided anew.
    pub fn forget(&mut self, path: &[u8]) {
        self.doomed.remove(path);
    }

    /// A directory has another name now.
    pub fn forget_tree(&mut self, path: &[u8]) {
        self.doomed.retain(|other, _| other != path && !is_below(other, path));
        self.allowed.retain(|other| other != path && !is_below(other, path));
    }

    /// Whether a path may be removed, which counts once.
    pub fn may_remove(&mut self, path: &[u8]) -> bool {
        self.allowed.remove(path)
    }

    /// Notes what somebody is asked about, also for the next run.
    fn ask(&mut self, asked: [usize; 2]) -> Result<()> {
        if asked == self.asked {
            return Ok(());
        }
        self.asked = asked;
        report::ask(&self.folder, asked).map_err(|error| Failure::of_local(&self.folder, &error))
    }

    /// The paths that may be removed now, and whether after all that is below them: a file may be in the way of
    /// that. `calm`: everything else is looked at.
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
        let is_free = |doomed: &Doomed| doomed.here.is_none() || doomed.confirmed;
        let free = self.doomed.iter().filter(|(_, doomed)| is_free(doomed));
        let mut free: Vec<_> = free.map(|(path, doomed)| (path.clone(), !doomed.file)).collect();
        let mut asked = self.asked;
        for ((here, bulk), asked) in [true, false].into_iter().zip(&mut self.bulks).zip(&mut asked)
        {
            let all =
                self.doomed.iter().filter(|(_, one)| one.here == Some(here) && !one.confirmed);
            let more = all.clone().filter(|(_, doomed)| doomed.file).count();
            let left = if *asked > 0 { files.min(*asked) } else { files }.saturating_sub(more);
            // Nothing at all is left: more likely a disk or a server was exchanged.
            let emptied = more > 0 && left == 0;
            let is_allowed =
                answer == Some(Answer::Confirm) || (!emptied && bulk.allows(now, more, left));
            let is_rejected = !is_allowed && answer == Some(Answer::Reject);
            if is_rejected {
                // Without its record, a file that only one side has is copied to the other.
                let paths: Vec<_> = all.clone().map(|(path, _)| path.clone()).collect();
                sides.journal().forget_paths(&paths)?;
            }
            if is_allowed || is_rejected {
                free.extend(all.map(|(path, doomed)| (path.clone(), !doomed.file)));
                // Others may still be to come.
                *asked = if calm { 0 } else { *asked };
                continue;
            }
            *asked = left + more;
            let side = if here { "here" } else { "at the server" };
            self.stopped = Some(format!(
                "{more} of {} files would be removed {side}; `dfs sync DIR --confirm` lets that happen, `--reject` copies them back",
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
