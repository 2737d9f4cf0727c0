//! The event loop. A process consists of runs: a new one begins whenever the ignore rules, the
//! mount points, the work directory or the server process have changed.

use super::engine::Engine;
use super::eyes::{LocalWatcher, Seen};
use super::home::Home;
use super::judge::DeletionGuard;
use super::report::Report;
use super::retention::Limits;
use super::sides::{QUIET, Sides};
use super::start::Start;
use super::table;
use super::trouble::{Cause, Trouble};
use crate::client::Told;
use crate::failure::{ErrorReporter, Failure, Result};
use crate::source::Source;
use crate::sync::Sync;
use crate::transfer::joined;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Shortest interval between reports, and between checkpoints of an idle and of a busy engine.
const REPORTED: Duration = Duration::from_millis(200);
const CHECKPOINTED: Duration = Duration::from_secs(1);
/// Interval between full scans if the kernel has too few watches, and otherwise: inotify does not
/// report writes through mappings.
const BLIND: Duration = Duration::from_secs(60);
const UNTOLD: Duration = Duration::from_secs(3600);
/// `--once` gives up after the server has been unreachable for this long.
const AWAY_MAX: Duration = Duration::from_secs(30);
/// `--once` gives up after this many runs.
const RUNS_MAX: usize = 20;
/// The time that transfers get to finish at the end of a run.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// The time for an `rm -r` of the work directory to finish.
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);

type Events = mpsc::Receiver<Vec<Seen>>;

/// Synchronizes until an error occurs or, with `--once`, until nothing is left to do.
pub async fn synchronize(home: &Home, source: &Source, args: &Sync) -> Result<()> {
    let mut start = Start::new(home, &home.folder, source, args)?;
    let described = home.describe(&source.server);
    described.map_err(|error| Failure::of_local(&home.folder, &error))?;
    let result = Box::pin(repeat_runs(&mut start, home, args)).await;
    if let (Err(failure), false) = (&result, args.once) {
        // `--status` shows why the daemon has exited. The first error decides the result.
        let stopped = Some(failure.brief().to_owned());
        let _ = Report { stopped, ..Report::default() }.write(&home.folder);
    }
    result
}

async fn repeat_runs(start: &mut Start<'_>, home: &Home, args: &Sync) -> Result<()> {
    let (eyes, mut seen) = LocalWatcher::open(home.host.clone())?;
    for number in 0..if args.once { RUNS_MAX } else { usize::MAX } {
        let had_work_directory = start.has_work_directory();
        let sides = match Box::pin(start.sides(args.confirm && number == 0)).await {
            Ok(sides) => Arc::new(sides),
            // It was removed during the preparation. The next one creates it again.
            Err(_) if had_work_directory && !start.has_work_directory() => {
                tokio::time::sleep(REMOVAL_PAUSE).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let told = table::listen(sides.client.clone(), sides.remote.clone());
        let mut judge = DeletionGuard::new(home.folder.clone(), args.once);
        judge.rejects = args.reject && (args.once || number == 0);
        let confirmed = args.confirm && (args.once || number == 0);
        let mut run = Run {
            home,
            limits: Limits { days: args.keep_days, bytes: args.keep_size },
            engine: Engine::new(sides, eyes.clone(), judge, confirmed),
            told,
            checkpoint: JoinSet::new(),
            checkpointed: Instant::now(),
            reported: (Report::default(), Instant::now()),
            scanned: Instant::now(),
            late: false,
        };
        run.report(true)?;
        match Box::pin(run.run(&eyes, &mut seen)).await {
            Ok(()) => return run.report(true).and_then(|()| run.end()),
            Err(Trouble::Restart(cause)) => run.wind_down(cause, &mut seen).await?,
            Err(trouble) => {
                run.report(true)?;
                // The fatal error decides the result.
                let _ = args.once.then(|| run.end());
                return Err(trouble.into_failure(&run.engine.sides.remote));
            }
        }
    }
    let text = "the ignore rules, the mounts, the work directory or the server keep changing";
    Err(Failure::new(crate::text::shown(&home.dir), text))
}

struct Run<'a> {
    home: &'a Home,
    limits: Limits,
    engine: Engine,
    told: mpsc::Receiver<dfs_core::Result<Told>>,
    /// The checkpoint in flight, and when the last one began.
    checkpoint: JoinSet<Result<(), Trouble>>,
    checkpointed: Instant,
    reported: (Report, Instant),
    /// When the last full scan began.
    scanned: Instant,
    /// A report is pending because it would have followed the last one too soon.
    late: bool,
}

impl Run<'_> {
    async fn run(&mut self, eyes: &LocalWatcher, seen: &mut Events) -> Result<(), Trouble> {
        let (once, sides) = (self.engine.judge.once, self.engine.sides.clone());
        loop {
            self.engine.begin()?;
            if once && self.engine.is_done() && self.checkpoint.is_empty() {
                self.engine.rescue_all_late_writes();
                if self.engine.is_done() {
                    sides.guard_remote_rules().await?;
                    return maintain(&sides, self.limits).await;
                }
            }
            self.begin_checkpoint();
            self.report(false)?;
            if once && self.engine.away().is_some_and(|away| away > AWAY_MAX) {
                return Err(Trouble::Away);
            }
            if self.scanned.elapsed() > if eyes.is_blind() { BLIND } else { UNTOLD } {
                self.scanned = Instant::now();
                self.engine.seen(Seen::Missed)?;
                // Kept files also expire while nothing changes.
                sides.journal().needs_checkpoint = true;
            }
            let is_soon = once || self.late || sides.journal().needs_checkpoint;
            let tick = if is_soon { REPORTED } else { BLIND };
            tokio::select! {
                done = self.engine.next() => done?,
                Some(told) = self.told.recv() => self.engine.told(told)?,
                Some(all) = seen.recv() => {
                    all.into_iter().try_for_each(|seen| self.engine.seen(seen))?;
                }
                Some(done) = self.checkpoint.join_next() => match joined(done) {
                    Err(trouble @ (Trouble::Restart(_) | Trouble::Fatal(_))) => return Err(trouble),
                    // The next change or reconnection causes another attempt.
                    _ => self.late = true,
                },
                () = tokio::time::sleep(tick) => sides.guard_local()?,
            }
        }
    }

    fn begin_checkpoint(&mut self) {
        let (sides, limits) = (self.engine.sides.clone(), self.limits);
        let interval = if self.engine.is_done() { REPORTED } else { CHECKPOINTED };
        let is_due = self.checkpoint.is_empty() && self.checkpointed.elapsed() >= interval;
        if is_due && std::mem::take(&mut sides.journal().needs_checkpoint) {
            self.checkpointed = Instant::now();
            self.checkpoint.spawn(async move { Box::pin(maintain(&sides, limits)).await });
        }
    }

    /// Ends the run, and waits until the program that caused the restart has finished writing.
    async fn wind_down(&mut self, cause: Cause, seen: &mut Events) -> Result<()> {
        Report { waiting: 1, ..Report::default() }.write(&self.home.folder)?;
        self.checkpoint.shutdown().await;
        self.engine.stop(DRAIN_MAX).await;
        let (quiet, longest) = match cause {
            // A restore or an `rm -r` of the whole directory may be in progress.
            Cause::WorkDirectory => (Duration::from_secs(1), Duration::from_secs(30)),
            Cause::Rules => (QUIET, Duration::from_secs(2)),
            Cause::Mounts | Cause::Server => return Ok(()),
        };
        // The next run scans everything, so the events are not needed.
        let calm = async { while let Ok(Some(_)) = timeout(quiet, seen.recv()).await {} };
        let _ = timeout(longest, calm).await;
        Ok(())
    }

    fn report(&mut self, now: bool) -> Result<()> {
        self.late = !now && self.reported.1.elapsed() < REPORTED;
        if self.late {
            return Ok(());
        }
        let mut report = self.engine.report();
        // "In step" includes that a rollback of either side would be detected.
        let is_pending =
            self.engine.sides.journal().needs_checkpoint || !self.checkpoint.is_empty();
        if is_pending && !self.engine.judge.once {
            report.waiting = report.waiting.max(1);
        }
        if now || report != self.reported.0 {
            report.write(&self.home.folder)?;
        }
        if report != self.reported.0 {
            self.reported = (report, Instant::now());
        }
        Ok(())
    }

    /// Names everything that `--once` could not synchronize.
    fn end(&self) -> Result<()> {
        let mut complaints = ErrorReporter::new();
        for problem in self.engine.problems().chain(self.engine.blocked()) {
            // An error that would end other commands, such as a full disk, is one of many here.
            if let Err(failure) = complaints.add(problem) {
                complaints.add(Failure::line(failure.brief()))?;
            }
        }
        if let Some(why) = &self.engine.judge.stopped {
            complaints.add(Failure::new(crate::text::shown(&self.home.dir), why))?;
        }
        complaints.end()
    }
}

/// The work that follows changes of the journal.
async fn maintain(sides: &Sides, limits: Limits) -> Result<(), Trouble> {
    sides.expire(limits);
    sides.checkpoint().await?;
    // Modes that could not be restored because the server was unreachable.
    match sides.mode_changes.try_lock() {
        Ok(_exclusive) => sides.restore_modes().await,
        Err(_) => Ok(()),
    }
}
