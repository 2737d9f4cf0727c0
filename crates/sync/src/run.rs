//! The event loop. A process consists of runs: a new one begins whenever the ignore rules, the
//! mount points, the work directory or the server process have changed.

use crate::Options;
use crate::engine::deletions::DeletionGuard;
use crate::engine::{Engine, remote_watch};
use crate::error::{Cause, StepError};
use crate::local::retention::Limits;
use crate::local::watcher::{LocalEvent, LocalWatcher};
use crate::local::workdir;
use crate::sides::{QUIET, Sides};
use crate::start::RunSetup;
use crate::state::dir::StateDir;
use crate::state::report::Report;
use dfs_paths::address::Source;
use dfs_paths::client::WatchUpdate;
use dfs_paths::failure::{Context, ErrorReporter, Failure, Result, joined};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Shortest interval between reports, and between checkpoints of an idle and of a busy engine.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between full scans if the kernel has too few watches, and otherwise: inotify does not
/// report writes through mappings.
const RESCAN_INTERVAL_UNWATCHED: Duration = Duration::from_secs(60);
const RESCAN_INTERVAL: Duration = Duration::from_secs(3600);
/// `--once` gives up after the server has been unreachable for this long.
const UNREACHABLE_MAX: Duration = Duration::from_secs(30);
/// `--once` gives up after this many runs.
const RUNS_MAX: usize = 20;
/// The time that transfers get to finish at the end of a run.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// The time for an `rm -r` of the work directory to finish.
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);
const TOO_FEW_WATCHES: &str = "some directories have no inotify watch, so their changes wait for \
    the next scan: raise fs.inotify.max_user_watches";

type Events = mpsc::Receiver<Vec<LocalEvent>>;

/// Synchronizes until an error occurs or, with `--once`, until nothing is left to do.
pub async fn synchronize(state_dir: &StateDir, source: &Source, options: &Options) -> Result<()> {
    let mut start = RunSetup::new(state_dir, &state_dir.path, source, options)?;
    state_dir.describe(&source.server).at_path(&state_dir.path)?;
    let result = Box::pin(repeat_runs(&mut start, state_dir, options)).await;
    if let (Err(failure), false) = (&result, options.once) {
        // `--status` shows why the daemon has exited. The first error decides the result.
        let stopped = Some(failure.brief().to_owned());
        let _ = Report { stopped, ..Report::default() }.write(&state_dir.path);
    }
    result
}

async fn repeat_runs(
    start: &mut RunSetup<'_>,
    state_dir: &StateDir,
    options: &Options,
) -> Result<()> {
    let (watcher, mut seen) = LocalWatcher::open(state_dir.host.clone())?;
    for number in 0..if options.once { RUNS_MAX } else { usize::MAX } {
        let had_work_directory = start.has_work_directory();
        let sides = match Box::pin(start.sides(options.confirm && number == 0)).await {
            Ok(sides) => Arc::new(sides),
            // It was removed during the preparation. The next one creates it again.
            Err(_) if had_work_directory && !start.has_work_directory() => {
                tokio::time::sleep(REMOVAL_PAUSE).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let updates = remote_watch::listen(sides.remote.client.clone(), sides.remote.path.clone());
        let mut deletions = DeletionGuard::new(state_dir.path.clone(), options.once);
        deletions.rejects = options.reject && (options.once || number == 0);
        let confirmed = options.confirm && (options.once || number == 0);
        let mut run = Run {
            state_dir,
            limits: Limits { days: options.keep_days, bytes: options.keep_size },
            engine: Engine::new(sides, watcher.clone(), deletions, confirmed),
            updates,
            checkpoint: JoinSet::new(),
            checkpointed: Instant::now(),
            reported: (Report::default(), Instant::now()),
            scanned: Instant::now(),
            is_report_due: false,
        };
        run.report(true)?;
        match Box::pin(run.run(&watcher, &mut seen)).await {
            Ok(()) => return run.report(true).and_then(|()| run.end()),
            Err(StepError::Restart(cause)) => run.wind_down(cause, &mut seen).await?,
            Err(error) => {
                run.report(true)?;
                // The fatal error decides the result.
                let _ = options.once.then(|| run.end());
                return Err(error.into_failure(&run.engine.sides.remote.path));
            }
        }
    }
    let text = "the ignore rules, the mounts, the work directory or the server keep changing";
    Err(Failure::new(dfs_paths::text::shown(&state_dir.dir), text))
}

struct Run<'a> {
    state_dir: &'a StateDir,
    limits: Limits,
    engine: Engine,
    updates: mpsc::Receiver<dfs_core::Result<WatchUpdate>>,
    /// The checkpoint in flight, and when the last one began.
    checkpoint: JoinSet<Result<(), StepError>>,
    checkpointed: Instant,
    reported: (Report, Instant),
    /// When the last full scan began.
    scanned: Instant,
    /// A report is pending because it would have followed the last one too soon.
    is_report_due: bool,
}

impl Run<'_> {
    async fn run(&mut self, watcher: &LocalWatcher, seen: &mut Events) -> Result<(), StepError> {
        let (once, sides) = (self.engine.deletions.once, self.engine.sides.clone());
        let mut has_warned = false;
        loop {
            self.engine.begin()?;
            if once && self.engine.is_done() && self.checkpoint.is_empty() {
                self.engine.rescue_all_late_writes();
                if self.engine.is_done() {
                    sides.guard.check_remote_rules().await?;
                    workdir::remove_resumable(&sides.root);
                    return maintain(&sides, self.limits).await;
                }
            }
            self.begin_checkpoint();
            self.report(false)?;
            if once && self.engine.unreachable_for().is_some_and(|time| time > UNREACHABLE_MAX) {
                return Err(StepError::Unreachable);
            }
            if !once && !has_warned && watcher.is_incomplete() {
                has_warned = true;
                let dir = dfs_paths::text::shown(&self.state_dir.dir);
                sides.log.warn(&Failure::new(dir, TOO_FEW_WATCHES));
            }
            if self.scanned.elapsed().min(self.engine.time_without_full_scan())
                > if watcher.is_incomplete() { RESCAN_INTERVAL_UNWATCHED } else { RESCAN_INTERVAL }
            {
                self.scanned = Instant::now();
                self.engine.handle_local_event(LocalEvent::Overflow)?;
                // Kept files also expire while nothing changes.
                sides.journal.lock().needs_checkpoint = true;
            }
            let is_soon = once || self.is_report_due || sides.journal.lock().needs_checkpoint;
            let tick = if is_soon { REPORT_INTERVAL } else { RESCAN_INTERVAL_UNWATCHED };
            tokio::select! {
                done = self.engine.next() => done?,
                Some(update) = self.updates.recv() => self.engine.handle_remote_update(update)?,
                Some(all) = seen.recv() => {
                    all.into_iter().try_for_each(|seen| self.engine.handle_local_event(seen))?;
                }
                Some(done) = self.checkpoint.join_next() => match joined(done) {
                    Err(error @ (StepError::Restart(_) | StepError::Fatal(_))) => return Err(error),
                    // The next change or reconnection causes another attempt.
                    _ => self.is_report_due = true,
                },
                () = tokio::time::sleep(tick) => sides.guard.check_local()?,
            }
        }
    }

    fn begin_checkpoint(&mut self) {
        let (sides, limits) = (self.engine.sides.clone(), self.limits);
        let interval = if self.engine.is_done() { REPORT_INTERVAL } else { CHECKPOINT_INTERVAL };
        let is_due = self.checkpoint.is_empty() && self.checkpointed.elapsed() >= interval;
        if is_due && std::mem::take(&mut sides.journal.lock().needs_checkpoint) {
            self.checkpointed = Instant::now();
            if self.engine.is_done() {
                workdir::remove_resumable(&sides.root);
            }
            self.checkpoint
                .spawn(dfs_threads::boxed(async move { Box::pin(maintain(&sides, limits)).await }));
        }
    }

    /// Ends the run, and waits until the program that caused the restart has finished writing.
    async fn wind_down(&mut self, cause: Cause, seen: &mut Events) -> Result<()> {
        Report { waiting: 1, ..Report::default() }.write(&self.state_dir.path)?;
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
        self.is_report_due = !now && self.reported.1.elapsed() < REPORT_INTERVAL;
        if self.is_report_due {
            return Ok(());
        }
        let mut report = self.engine.report();
        // "In step" includes that a rollback of either side would be detected.
        let is_pending =
            self.engine.sides.journal.lock().needs_checkpoint || !self.checkpoint.is_empty();
        if is_pending && !self.engine.deletions.once {
            report.waiting = report.waiting.max(1);
        }
        if now || report != self.reported.0 {
            report.write(&self.state_dir.path)?;
        }
        if report != self.reported.0 {
            self.reported = (report, Instant::now());
        }
        Ok(())
    }

    /// Names everything that `--once` could not synchronize.
    fn end(&self) -> Result<()> {
        let mut errors = ErrorReporter::new();
        for problem in self.engine.problems().chain(self.engine.blocked()) {
            // An error that would end other commands, such as a full disk, is one of many here.
            if let Err(failure) = errors.add(problem) {
                errors.add(Failure::line(failure.brief()))?;
            }
        }
        if let Some(why) = &self.engine.deletions.stopped {
            errors.add(Failure::new(dfs_paths::text::shown(&self.state_dir.dir), why))?;
        }
        errors.end()
    }
}

/// The work that follows changes of the journal.
async fn maintain(sides: &Sides, limits: Limits) -> Result<(), StepError> {
    sides.replacer.expire(limits);
    sides.guard.checkpoint().await?;
    // Modes that could not be restored because the server was unreachable.
    match sides.access.mode_changes.try_lock() {
        Ok(_exclusive) => sides.access.restore_modes().await,
        Err(_) => Ok(()),
    }
}
