//! The background tasks of the collector: when it checkpoints, collects and audits.

use super::garbage::Pass;
use super::{Collector, Counts, Report, Request};
use crate::nameserver::committer::Garbage;
use crate::outcomes::Task;
use crate::timers::timers;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// Changes that come within this time are handled together.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// The interval between checks while garbage is held, or waits for its delay.
const RECHECK: Duration = Duration::from_secs(3);
/// Repeated passes use at most 1/`DUTY` of the time.
const DUTY: u32 = 20;

/// The times at which work is due.
struct Schedule {
    /// The next pass over the garbage queue; `None` while it is empty.
    garbage: Option<Instant>,
    /// New garbage waits until then, because each deletion from a bucket costs requests.
    garbage_earliest: Instant,
    audit: Instant,
    /// A requested audit does not start earlier.
    audit_earliest: Instant,
    /// The next review of the quarantine, which does not wait for the audit of a large file system.
    review: Instant,
}

impl Collector {
    /// Collects until the process ends.
    pub async fn run(self: Arc<Self>) {
        let (activity, now) = (&self.server.activity, Instant::now());
        let mut requests = activity.space_requests();
        let review = now + timers().audit();
        // In a cluster, the first repair pass requests the first audit.
        let audit = if self.server.objects.is_shared() { review } else { now };
        let mut schedule = Schedule {
            garbage: Some(now),
            garbage_earliest: now,
            audit,
            audit_earliest: now,
            review,
        };
        // File stores may wait for the counts to register, so this cannot wait for them.
        while self.counts() == Counts::Pending {
            if let Err(error) = self.recount(false).await {
                log(&error);
                sleep(RECHECK).await;
            }
        }
        loop {
            let requested = *requests.borrow_and_update();
            let wanted = activity.wanted_by(requested);
            let pass = Box::pin(self.step(&mut schedule, wanted)).await.inspect_err(log);
            if let Some(garbage) = wanted {
                let pass = pass.and_then(|pass| self.check_complete(pass));
                activity.note_collected(Garbage::Due, pass.clone().map(|it| it.delayed_bytes));
                if garbage == Garbage::All {
                    activity.note_collected(garbage, pass.map(|it| it.waiting.bytes));
                }
                activity.serve_space_requests(requested);
            }
            // Waiting garbage is due early when space becomes short.
            let recheck = schedule.garbage.map(|_| Instant::now() + RECHECK);
            let periodic = schedule.audit.min(schedule.review);
            let due = schedule.garbage.into_iter().chain(recheck).fold(periodic, Instant::min);
            let idle = async {
                tokio::select! {
                    biased;
                    () = activity.wait() => {}
                    () = sleep_until(due) => {}
                }
                sleep(BATCH_DELAY).await;
            };
            tokio::select! {
                biased;
                _ = requests.changed() => requests.mark_changed(),
                () = idle => {}
            }
        }
    }

    fn record(&self, task: Task, error: Option<&FsError>) {
        self.server.activity.outcomes.record(task, self.server.clock.now(), error);
    }

    /// Fails if a pass has left garbage that is due and not held.
    fn check_complete(&self, pass: Pass) -> Result<Pass> {
        if let Some((cause, remedy)) = self.obstacle() {
            fail!(NotPermitted, "{cause}; {remedy}");
        }
        // A file store may return.
        let code = if self.server.objects.is_shared() { Code::Unavailable } else { Code::Io };
        match pass.failed {
            0 => Ok(pass),
            _ => Err(FsError::new(code, "a deletion has failed; see `dfs health` and the log")),
        }
    }

    async fn step(&self, schedule: &mut Schedule, wanted: Option<Garbage>) -> Result<Pass> {
        let (activity, began) = (&self.server.activity, Instant::now());
        let is_urgent = wanted.is_some();
        let failed = |error: &FsError| self.record(Task::Collection, Some(error));
        let mut suspects = self.state.lock().await;
        if activity.take_garbage() {
            let due = schedule.garbage_earliest.max(began + self.garbage_delay());
            schedule.garbage = Some(schedule.garbage.map_or(due, |earlier| earlier.min(due)));
        }
        if activity.take_audit() {
            schedule.audit = schedule.audit.min(schedule.audit_earliest);
        }
        if activity.take_changed() {
            self.checkpoint().await.inspect_err(failed)?;
        }
        self.is_ready()?;
        self.queue_abandoned(&self.server.uploads.take_ended_uploads())
            .await
            .inspect_err(failed)?;
        let is_short = schedule.garbage.is_some() && self.storage.is_space_short();
        let mut pass = Pass::default();
        if !self.may_delete() {
            // Whatever allows deletion again requests a collection.
            schedule.garbage = None;
        } else if is_urgent || is_short || schedule.garbage.is_some_and(|due| due <= began) {
            let is_early = wanted == Some(Garbage::All) || is_short;
            pass = self.collect_garbage(is_early, false).await.inspect_err(failed)?;
            let text = format!("cannot delete {} of the queued objects", pass.failed);
            let error = (pass.failed > 0).then(|| FsError::new(Code::Io, text));
            self.record(Task::Collection, error.as_ref());
            let pause = (began.elapsed() * DUTY).min(timers().collection).max(RECHECK);
            if self.mirror().is_some() && pass.removed.objects > 0 {
                schedule.garbage_earliest = Instant::now() + timers().bucket_deletions();
            }
            let due = |remaining: Duration| {
                schedule.garbage_earliest.max(Instant::now() + remaining.max(pause))
            };
            schedule.garbage = pass.next_due.map(due);
        } else if schedule.garbage.is_none() {
            self.record(Task::Collection, None);
        }
        if schedule.audit <= began && !is_urgent {
            let audited = self.audit(&mut suspects, Request::default()).await;
            let interval = match audited.as_ref().ok().filter(|_| suspects.is_empty()) {
                None => timers().collection,
                Some(_) if self.storage.has_absent_stores() => timers().audit(),
                Some(report) => timers().paced(timers().audit(), report.kept),
            };
            schedule.review = Instant::now() + timers().audit();
            schedule.audit_earliest = Instant::now() + began.elapsed() * DUTY;
            schedule.audit = (Instant::now() + interval).max(schedule.audit_earliest);
            self.record(Task::Audit, audited.as_ref().err());
            audited?;
        } else if schedule.review <= began && !is_urgent {
            schedule.review = began + timers().audit();
            let reviewed = self.review_quarantine(Request::default(), &mut Report::default()).await;
            reviewed.inspect_err(|error| self.record(Task::Audit, Some(error)))?;
        }
        Ok(pass)
    }
}

fn log(error: &FsError) {
    if !matches!(error.code, Code::Grace(_)) {
        tracing::warn!(%error, "garbage collection failed and will be repeated");
    }
}
