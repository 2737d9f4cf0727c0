//! Receives the changes of both sides and schedules the paths to synchronize, several at a time.

mod changes;
pub mod deletions;
mod dispatch;
mod full_scan;
pub mod remote_watch;

use crate::error::{Refusal, StepError};
use crate::local::watcher::{LocalWatcher, Scan};
use crate::sides::Sides;
use crate::state::report::Report;
use crate::step::Outcome;
use deletions::DeletionGuard;
use dfs_client::backoff::Backoff;
use dfs_core::BootTime;
use dfs_core::sync::{Follow, Queue, below};
use dfs_paths::failure::{Failure, Result, joined};
use dfs_paths::path::split;
use full_scan::FullScan;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Delay before retrying a rename whose source or destination has a step in flight.
const RENAME_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Deletions wait for paths that are due within this time, so that the old name of a renamed file
/// is not deleted before the new one is examined. Shorter than `DEBOUNCE`; otherwise a continuously
/// written file would block deletions.
const DELETION_LOOKAHEAD: Duration = Duration::from_millis(250);
/// Delay after the server was unreachable.
const UNREACHABLE_DELAY: Duration = Duration::from_secs(1);
/// Delay before the next attempt to remove a directory that still had entries.
const RMDIR_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The delays for a path that keeps changing, the same with `--once`, and for a refused path.
const CHANGING: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(10));
const CHANGING_ONCE: Backoff = Backoff::new(Duration::from_millis(20), RMDIR_RETRY_DELAY);
const REFUSED: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));
/// The delay of a path starts to grow after this many tries.
const FAST_TRIES: u32 = 3;
/// `--once` gives up a path after this many steps and this much time without success.
const STEPS_MAX: u32 = 30;
const RETRY_TIME_MAX: Duration = Duration::from_secs(20);
/// `--once` follows new changes for this long after the first scans and after their renames.
/// Without a bound, a busy directory would keep it running.
const FOLLOW_PERIOD: Duration = Duration::from_secs(5);

/// The history of a path that is not synchronized yet.
#[derive(Clone, Copy)]
struct Attempts {
    /// The number of steps, and the time of the first.
    steps: u32,
    since: BootTime,
    /// The steps that count for the backoff.
    tries: u32,
    /// It has only waited for the server so far, and so may still be part of a batch.
    may_batch: bool,
}

/// The paths of a step or a batch, with their outcomes.
type Outcomes = Vec<(Vec<u8>, Result<Outcome, StepError>)>;

/// The scheduler: the known state of both sides and the pending work.
pub struct Engine {
    /// Both sides.
    pub sides: Arc<Sides>,
    watcher: Arc<LocalWatcher>,
    queue: Queue,
    tasks: JoinSet<Outcomes>,
    scans: JoinSet<(Vec<u8>, Scan)>,
    full_scan: FullScan,
    /// The pending deletions.
    pub deletions: DeletionGuard,
    /// Renames in flight, from new path to old path.
    renaming: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Paths that wait until an ancestor is synchronized.
    blocked: BTreeSet<Vec<u8>>,
    /// Large files that wait for their turn. In the queue they stay in flight.
    deferred: VecDeque<Vec<u8>>,
    attempts: BTreeMap<Vec<u8>, Attempts>,
    problems: BTreeMap<Vec<u8>, Refusal>,
    /// Refused paths by the time of their next attempt. In the queue they would block others.
    retries: BTreeSet<(BootTime, Vec<u8>)>,
    /// Local directories that cannot be read.
    unreadable: BTreeMap<Vec<u8>, Refusal>,
    /// The paths that differed at the start and are not synchronized yet.
    initial: HashSet<Vec<u8>>,
    /// The deletions among them were confirmed.
    confirmed: bool,
    /// Until when `--once` follows new changes; `None` before both sides were read completely.
    follow_until: Option<BootTime>,
    is_watching: bool,
    /// Conflict copies that have been reported.
    copies: BTreeSet<Vec<u8>>,
    /// Paths received since the server's full listing began.
    listed: HashSet<Vec<u8>>,
    scanned: bool,
    complete: bool,
    unreachable_since: Option<Instant>,
    paused_until: BootTime,
    started: Instant,
}

impl Engine {
    /// Creates the engine and starts a full local scan.
    pub fn new(
        sides: Arc<Sides>,
        watcher: Arc<LocalWatcher>,
        deletions: DeletionGuard,
        confirmed: bool,
    ) -> Engine {
        let copies = sides.journal.lock().copies().clone();
        let mut engine = Engine {
            sides,
            copies,
            watcher,
            queue: Queue::default(),
            tasks: JoinSet::new(),
            scans: JoinSet::new(),
            full_scan: FullScan::Ended(BootTime::default()),
            deletions,
            renaming: BTreeMap::new(),
            blocked: BTreeSet::new(),
            deferred: VecDeque::new(),
            attempts: BTreeMap::new(),
            retries: BTreeSet::new(),
            unreadable: BTreeMap::new(),
            initial: HashSet::new(),
            confirmed,
            follow_until: None,
            is_watching: false,
            problems: BTreeMap::new(),
            listed: HashSet::new(),
            scanned: false,
            complete: false,
            unreachable_since: Some(Instant::now()),
            paused_until: BootTime::default(),
            started: Instant::now(),
        };
        if let Some(failure) = engine.sides.ignore.error.as_ref().filter(|_| !engine.deletions.once)
        {
            engine.sides.log.warn(failure);
        }
        engine.rescan();
        engine
    }

    /// The time since the start, as `dfs_core::sync` measures it.
    pub fn now(&self) -> BootTime {
        BootTime(self.started.elapsed())
    }

    /// Whether there is nothing left that can be done.
    pub fn is_done(&self) -> bool {
        self.is_scanned()
            && self.queue.is_empty()
            && self.scans.is_empty()
            && self.deletions.is_idle()
    }

    /// Whether both sides have been scanned completely.
    pub fn is_scanned(&self) -> bool {
        self.scanned && self.complete
    }

    /// How long no scan of the whole directory has been running.
    pub fn time_without_full_scan(&self) -> Duration {
        self.full_scan.idle_time(self.now())
    }

    /// How long the server has been unreachable.
    pub fn unreachable_for(&self) -> Option<Duration> {
        self.unreachable_since.map(|since| since.elapsed())
    }

    /// The paths that cannot be synced, with the reasons.
    pub fn problems(&self) -> impl Iterator<Item = Failure> {
        let unreadable =
            self.unreadable.iter().filter(|(dir, _)| !self.problems.contains_key(*dir));
        let paths = self.problems.iter().chain(unreadable).map(|(path, why)| why.to_failure(path));
        self.sides.ignore.error.clone().into_iter().chain(paths)
    }

    /// The paths that still wait for a parent directory.
    pub fn blocked(&self) -> impl Iterator<Item = Failure> {
        let why = Refusal::Rule("the other side has a file in place of its directory");
        self.blocked.iter().map(move |path| why.to_failure(path))
    }

    /// Lets the steps in flight finish, and cancels those that take longer than `limit`.
    pub async fn stop(&mut self, limit: Duration) {
        let drained = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(limit, drained).await.is_err() {
            self.tasks.shutdown().await;
        }
    }

    /// The current status.
    pub fn report(&self) -> Report {
        let waiting =
            self.queue.len() + self.deletions.len() + self.scans.len() + self.blocked.len();
        let line = |failure: Failure| failure.brief().to_owned();
        let journal = self.sides.journal.lock();
        let copies =
            journal.copies().iter().map(|copy| dfs_paths::text::safe(copy).into()).collect();
        Report {
            waiting: waiting + usize::from(!self.is_scanned()),
            copies,
            stopped: self.deletions.stopped.clone(),
            is_unreachable: self.unreachable_for().is_some_and(|time| time > UNREACHABLE_DELAY),
            problems: self.problems().map(line).collect(),
        }
    }

    /// Starts the steps that are due.
    pub fn begin(&mut self) -> Result<()> {
        let now = self.now();
        if self.is_scanned() {
            self.follow_until.get_or_insert(now + FOLLOW_PERIOD);
        }
        while self.retries.first().is_some_and(|(due, _)| *due <= now) {
            let retry =
                self.retries.pop_first().filter(|(_, path)| self.problems.contains_key(path));
            retry.into_iter().for_each(|(_, path)| self.queue.add(&path, now, false));
        }
        if self.is_scanned() && self.unreachable_since.is_none() && self.deletions.begin_check(now)
        {
            let next_due = self.queue.next_deadline();
            let calm = self.tasks.is_empty()
                && self.deferred.is_empty()
                && self.scans.is_empty()
                && next_due.is_none_or(|due| due > now + DELETION_LOOKAHEAD);
            for (path, last) in self.deletions.approve(&self.sides, now, calm, next_due)? {
                self.queue.add(&path, now, last);
            }
        }
        if now >= self.paused_until {
            self.dispatch(now);
        }
        Ok(())
    }

    /// Waits until a step or a scan finishes, or a path becomes due.
    pub async fn next(&mut self) -> Result<(), StepError> {
        let due = self.queue.next_deadline().filter(|_| self.free_steps() > 0);
        let due = due.map(|due| due.max(self.paused_until).since(self.now()));
        let retry = self.retries.first().map(|(due, _)| due.since(self.now()));
        let pause =
            due.into_iter().chain(retry).chain([self.deletions.pause()]).min().unwrap_or_default();
        tokio::select! {
            Some(ended) = self.tasks.join_next() => {
                for (path, outcome) in joined(ended) {
                    match outcome {
                        Ok(Outcome::Deferred) => self.deferred.push_back(path),
                        outcome => self.handle_outcome(path, outcome)?,
                    }
                }
                Ok(())
            }
            Some(ended) = self.scans.join_next() => {
                let (from, below) = joined(ended);
                self.handle_scan(&from, below);
                Ok(())
            }
            () = tokio::time::sleep(pause) => Ok(()),
        }
    }

    fn handle_outcome(
        &mut self,
        path: Vec<u8>,
        outcome: Result<Outcome, StepError>,
    ) -> Result<(), StepError> {
        let now = self.now();
        if let Ok(Outcome::Renamed(from, follow)) = &outcome
            && self.queue.take(&path, from)
        {
            self.rename(path, from.clone(), *follow);
            return Ok(());
        }
        if let Ok(Outcome::Replaced(copy)) = &outcome
            && self.queue.take(&path, copy)
        {
            self.move_aside(path, copy.clone());
            return Ok(());
        }
        let was_refused = self.done(&path);
        if releases_entries(&outcome) {
            self.unblock(&path);
        }
        if outcome.is_ok() && self.is_watching {
            self.unreachable_since = None;
        }
        let first = Attempts { steps: 0, since: now, tries: 0, may_batch: true };
        let mut attempts = self.attempts.remove(&path).unwrap_or(first);
        attempts.may_batch &= matches!(outcome, Err(StepError::Unreachable));
        let has_problem_below = |all: &BTreeMap<_, _>| all.range(below(&path)).next().is_some();
        let is_hopeless = self.deletions.once
            && attempts.steps >= STEPS_MAX
            && now.since(attempts.since) >= RETRY_TIME_MAX;
        let why = match outcome {
            Ok(Outcome::Synchronized) => {
                self.initial.remove(&path);
                // An unused permission must not apply to a later deletion.
                self.deletions.may_remove(&path);
                return Ok(());
            }
            // A step is in flight at the source, so nothing is removed yet.
            Ok(Outcome::Renamed(..) | Outcome::Replaced(_)) => {
                self.queue.add(&path, now + RENAME_RETRY_DELAY, false);
                self.attempts.insert(path, attempts);
                return Ok(());
            }
            Err(error @ (StepError::Fatal(_) | StepError::Restart(_))) => return Err(error),
            Err(StepError::Refused(why)) => why,
            Err(StepError::NotEmpty) if is_hopeless || has_problem_below(&self.problems) => {
                Refusal::Rule("cannot be deleted: it has entries that cannot be synced")
            }
            Err(StepError::Unreachable) if is_hopeless => {
                Refusal::Rule("the server does not answer")
            }
            _ if is_hopeless => Refusal::Rule("it keeps changing"),
            unfinished => {
                attempts.steps += 1;
                attempts.tries += u32::from(self.reschedule(&path, unfinished, attempts.tries));
                self.attempts.insert(path, attempts);
                return Ok(());
            }
        };
        if !self.deletions.once {
            if !was_refused {
                self.sides.log.warn(&why.to_failure(&path));
            }
            let delay = REFUSED.delay(attempts.tries.saturating_sub(FAST_TRIES));
            self.retries.insert((now + delay, path.clone()));
            self.attempts.insert(path.clone(), Attempts { tries: attempts.tries + 1, ..attempts });
        }
        self.problems.insert(path, why);
        Ok(())
    }

    /// Arranges the next step of a path. Returns whether the last one counts for the backoff.
    fn reschedule(&mut self, path: &[u8], outcome: Result<Outcome, StepError>, tries: u32) -> bool {
        let now = self.now();
        let backoff = if self.deletions.once { CHANGING_ONCE } else { CHANGING };
        let changing = backoff.delay(tries.saturating_sub(FAST_TRIES));
        let (pause, last) = match outcome {
            Ok(Outcome::Remove { here, file }) => {
                let confirmed =
                    self.confirmed && (self.deletions.once || self.initial.contains(path));
                self.deletions.add(path.to_vec(), Some(here), file, confirmed, now);
                return false;
            }
            Ok(Outcome::Restore) => {
                self.deletions.add(path.to_vec(), None, true, false, now);
                return false;
            }
            Ok(Outcome::Copied(copy)) => {
                self.queue_records(path);
                self.queue.add(&copy, now, false);
                self.queue_records(&copy);
                self.scan(copy);
                (Duration::ZERO, false)
            }
            Ok(Outcome::Again { last }) => {
                (if tries < 3 { Duration::ZERO } else { changing }, last)
            }
            // A top-level path has no ancestor whose decision would unblock it.
            Err(StepError::Blocked) if path.contains(&b'/') => {
                self.enqueue(split(path).0, now);
                self.blocked.insert(path.to_vec());
                return false;
            }
            Err(StepError::NotEmpty) => (RMDIR_RETRY_DELAY, false),
            Err(StepError::Wait(pause)) => (pause, false),
            Err(StepError::Unreachable) => {
                self.unreachable_since.get_or_insert_with(Instant::now);
                self.paused_until = now + UNREACHABLE_DELAY;
                self.queue.add(path, now, false);
                return false;
            }
            _ => (changing, false),
        };
        self.queue.add(path, now + pause, last);
        true
    }

    /// Reports a new conflict copy, whichever machine created it.
    fn report_conflict_copy(&mut self, path: &[u8]) {
        let is_copy = self.sides.journal.lock().copies().contains(path);
        if is_copy && self.copies.insert(path.to_vec()) && !self.deletions.once {
            let text = "a conflict copy: compare it with the file, and remove or rename it";
            self.sides.log.warn(&Failure::new(dfs_paths::text::safe(path), text));
        }
    }

    /// Ends the step of a path. Returns whether its previous step was refused.
    fn done(&mut self, path: &[u8]) -> bool {
        self.queue.done(path);
        self.blocked.remove(path);
        self.deletions.forget(path);
        if let Some(from) = self.renaming.remove(path) {
            self.queue.done(&from);
            self.deletions.forget_tree(&from);
            self.unblock(&from);
            self.queue_records(path);
            self.queue_former_paths(&from, path);
            // Entries that were new under the old name are reported under the new one.
            if self.initial.contains(path) && self.follow_until.is_some() {
                self.follow_until = Some(self.now() + FOLLOW_PERIOD);
            }
        }
        self.report_conflict_copy(path);
        self.problems.remove(path).is_some()
    }

    /// Requeues the paths that were waiting for this ancestor.
    fn unblock(&mut self, path: &[u8]) {
        let waiting: Vec<Vec<u8>> = self.blocked.range(below(path)).cloned().collect();
        for path in waiting {
            self.blocked.remove(&path);
            self.enqueue(&path, self.now() + RENAME_RETRY_DELAY);
        }
    }

    /// Repeats a rename on the other side.
    fn rename(&mut self, path: Vec<u8>, from: Vec<u8>, follow: Follow) {
        self.renaming.insert(path.clone(), from.clone());
        let sides = self.sides.clone();
        self.tasks.spawn(dfs_threads::boxed(async move {
            let renamed =
                sides.access.run(&[&from, &path], || sides.rename(&from, &path, follow)).await;
            vec![(path, renamed.map(|()| Outcome::Again { last: false }))]
        }));
    }

    /// Frees the name of a directory on the server. Both trees stay claimed, as for a rename.
    fn move_aside(&mut self, path: Vec<u8>, copy: Vec<u8>) {
        self.renaming.insert(path.clone(), copy.clone());
        let sides = self.sides.clone();
        self.tasks.spawn(dfs_threads::boxed(async move {
            let rename = || sides.conflicts.move_remote_aside(&path, &copy);
            let moved = sides.access.run(&[&path, &copy], rename).await;
            vec![(path, moved.map(|()| Outcome::Copied(copy)))]
        }));
    }

    /// Queues a path, unless it is ignored.
    pub fn enqueue(&mut self, path: &[u8], due: BootTime) {
        if !path.is_empty() && !self.sides.ignore.has_any_kind(path) {
            self.queue.add(path, due, false);
            self.note_initial(path);
        }
    }

    fn note_initial(&mut self, path: &[u8]) {
        if self.follow_until.is_none() {
            self.initial.insert(path.to_vec());
        }
    }

    /// Examines the old paths of a renamed tree. The server may have a new directory at `from`, whose
    /// entries were downloaded into the old one and have just moved away with it.
    fn queue_former_paths(&mut self, from: &[u8], to: &[u8]) {
        let former = |(path, _): (&Vec<u8>, _)| [from, &path[to.len()..]].concat();
        let below: Vec<Vec<u8>> = self.sides.journal.lock().below(to).map(former).collect();
        let now = self.now();
        self.enqueue(from, now);
        below.iter().for_each(|path| self.enqueue(path, now));
    }

    fn queue_records(&mut self, above: &[u8]) {
        let now = self.now();
        let below = self.sides.journal.lock().paths_below(above);
        below.iter().for_each(|path| self.enqueue(path, now));
    }
}

/// Whether the blocked paths below a path are tried again. A directory that waits to become empty
/// must release them, or each would wait for the other.
fn releases_entries(outcome: &Result<Outcome, StepError>) -> bool {
    matches!(
        outcome,
        Ok(Outcome::Synchronized | Outcome::Again { .. } | Outcome::Copied(_))
            | Err(StepError::NotEmpty)
    )
}
