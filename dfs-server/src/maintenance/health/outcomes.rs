//! The checks that report the recorded outcomes of tasks. Unknown is never reported as ok.

use super::{Context, STALL, failed, passed, warning};
use crate::nameserver::NameServer;
use crate::outcomes::Task;
use crate::timers::timers;
use dfs_core::BootTime;
use dfs_core::outcome::{Outcome, Verdict};
use dfs_proto::v1::HealthCheck;
use std::time::Duration;

/// A failed commit outweighs a successful probe for this long, unless a later commit succeeds.
const COMMIT_FAILS_FOR: Duration = Duration::from_secs(10);
/// It causes a warning for this long in any case, because it may concern only some changes.
const COMMIT_WARNS_FOR: Duration = Duration::from_secs(30);
/// A background task is stalled after this time without progress. Its requests time out earlier.
const BACKGROUND_STALL: Duration = Duration::from_secs(300);

const COMMIT_HINT: &str =
    "check the locks, privileges, space and standbys of the database, and the server's log";
const DISK_HINT: &str = "start a standby, or repair or replace the disk of this name server";

/// The failure that the other checks would wait for: that of the database or of the disk.
pub(super) fn blocker(server: &NameServer) -> Option<HealthCheck> {
    if let Err(error) = server.store.check_available() {
        let hint = "all calls wait for a writable primary; check PostgreSQL and the server's log";
        return Some(failed("metadata", error.message, hint));
    }
    if let Some(fault) = server.objects.local().disk_fault() {
        return Some(failed("disk", format!("the leader: {}", fault.cause), DISK_HINT));
    }
    let stalled = |task| {
        let running = server.activity.outcomes.get(task).running_for(server.clock.now());
        running.filter(|time| *time >= STALL).map(|time| time.as_secs())
    };
    if let Some(seconds) = stalled(Task::DiskProbe) {
        let found = format!("the leader: a write to its disk has waited for {seconds} s");
        return Some(failed("disk", found, DISK_HINT));
    }
    let seconds = stalled(Task::Commit).max(stalled(Task::CommitProbe))?;
    let found = format!("a commit has waited for the metadata database for {seconds} s");
    Some(failed("commits", found, COMMIT_HINT))
}

pub(super) fn commits(context: &Context<'_>) -> Option<HealthCheck> {
    let (outcomes, now) = (&context.server.activity.outcomes, context.server.clock.now());
    Some(of_commits(&outcomes.get(Task::Commit), &outcomes.get(Task::CommitProbe), now))
}

fn of_commits(real: &Outcome, probe: &Outcome, now: BootTime) -> HealthCheck {
    if let Some(cause) = real.error_since(now - COMMIT_FAILS_FOR).filter(|_| real.failures() > 0) {
        return failed("commits", cause.into(), COMMIT_HINT);
    }
    match (probe.verdict(now, STALL), real.error_since(now - COMMIT_WARNS_FOR)) {
        (Verdict::Failing { cause, .. }, _) => failed("commits", cause, COMMIT_HINT),
        (_, Some(cause)) => {
            warning("commits", format!("one has just failed: {cause}"), COMMIT_HINT)
        }
        (Verdict::Unknown, None) => unknown("commits"),
        (Verdict::Ok { .. }, None) => passed("commits", "the metadata is writable".into()),
    }
}

/// The disk of the name server, unless its last write has succeeded.
pub(super) fn disk_writes(context: &Context<'_>) -> Option<HealthCheck> {
    let outcome = context.server.activity.outcomes.get(Task::DiskProbe);
    match outcome.verdict(context.server.clock.now(), STALL) {
        Verdict::Ok { .. } => None,
        Verdict::Unknown => Some(unknown("disk")),
        Verdict::Failing { cause, .. } => {
            Some(failed("disk", format!("the leader: {cause}"), DISK_HINT))
        }
    }
}

/// Whether the last request of a probe to a store has failed or is stalled.
pub(super) fn is_unreachable(server: &NameServer, store: &str) -> bool {
    let outcome = server.activity.outcomes.get(Task::StoreProbe(store.into()));
    matches!(outcome.verdict(server.clock.now(), STALL), Verdict::Failing { .. })
}

pub(super) fn repair(context: &Context<'_>) -> Option<HealthCheck> {
    context.cluster?;
    let outcome = context.server.activity.outcomes.get(Task::Repair);
    let texts = ("the last pass succeeded", "read the log of the leader and of that file store");
    Some(of_background("repair", texts, &outcome, context.server.clock.now()))
}

pub(super) fn metadata_copy(context: &Context<'_>) -> Option<HealthCheck> {
    context.cluster?;
    let outcome = context.server.activity.outcomes.get(Task::MetadataCopy);
    let texts = (
        "the file stores have a current copy of the metadata",
        "fsync waits for it, or `dfs-server rebuild` would lose recent changes; check the file \
         stores, or run `dfs gc --accept-history` if deletion is suspended",
    );
    Some(of_background("copy", texts, &outcome, context.server.clock.now()))
}

pub(super) fn collection(context: &Context<'_>) -> Option<HealthCheck> {
    let hint = "deleted data keeps its space; check the disks or the bucket, and the server's log";
    let checks = [Task::Collection, Task::Audit].map(|task| if_failing(context, task, "gc", hint));
    checks.into_iter().flatten().min_by_key(|check| check.ok)
}

pub(super) fn surplus(context: &Context<'_>) -> Option<HealthCheck> {
    let hint = "draining and rebalancing cannot end; read the log of that file store";
    if_failing(context, Task::SurplusDeletion, "surplus", hint)
}

pub(super) fn version_renewal(context: &Context<'_>) -> Option<HealthCheck> {
    let hint = "the file stores keep their tombstones; read the log of the leader";
    if_failing(context, Task::VersionRenewal, "versions", hint)
}

/// The check of a task that runs only when it has work, so that it may never have an outcome.
fn if_failing(context: &Context<'_>, task: Task, name: &str, hint: &str) -> Option<HealthCheck> {
    let (outcome, now) = (context.server.activity.outcomes.get(task), context.server.clock.now());
    (outcome.failures() > 0).then(|| of_background(name, ("", hint), &outcome, now))
}

/// A background task repeats its work, so it fails the check only once it keeps failing.
fn of_background(
    name: &str,
    (success, hint): (&str, &str),
    outcome: &Outcome,
    now: BootTime,
) -> HealthCheck {
    match outcome.verdict(now, BACKGROUND_STALL) {
        Verdict::Unknown => unknown(name),
        Verdict::Ok { .. } => passed(name, success.into()),
        Verdict::Failing { cause, lasts } => {
            let found = format!("failing for {} s: {cause}", lasts.as_secs());
            let is_repeated = outcome.failures() > 1 && lasts >= timers().repair;
            match is_repeated || lasts >= BACKGROUND_STALL {
                true => failed(name, found, hint),
                false => warning(name, found, hint),
            }
        }
    }
}

fn unknown(name: &str) -> HealthCheck {
    warning(name, "not known yet".into(), "try again later")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(Duration::from_secs(1000 + seconds))
    }

    fn state(check: &HealthCheck) -> &'static str {
        match (check.ok, check.warning) {
            (false, _) => "FAILED",
            (true, true) => "warning",
            (true, false) => "ok",
        }
    }

    #[test]
    fn failed_commit_outweighs_a_probe_for_a_while() {
        let (mut real, mut probe) = <(Outcome, Outcome)>::default();
        assert_eq!(state(&of_commits(&real, &probe, at(0))), "warning");
        probe.record(at(1), Ok(()));
        real.record(at(0), Err("refused".into()));
        let states = [5, 20, 40].map(|time| state(&of_commits(&real, &probe, at(time))));
        assert_eq!(states, ["FAILED", "warning", "ok"]);
        probe.record(at(50), Err("denied".into()));
        real.record(at(51), Ok(()));
        assert_eq!(of_commits(&real, &probe, at(52)).found, "denied");
    }

    #[test]
    fn background_task_warns_first_and_fails_if_it_keeps_failing_or_stalls() {
        let check = |outcome: &_, time| state(&of_background("task", ("", ""), outcome, at(time)));
        let mut outcome = Outcome::default();
        assert_eq!(check(&outcome, 0), "warning");
        outcome.record(at(0), Err("refused".into()));
        assert_eq!(check(&outcome, 25), "warning");
        outcome.record(at(25), Err("refused".into()));
        assert_eq!(check(&outcome, 25), "FAILED");
        outcome.record(at(30), Ok(()));
        outcome.begin(at(40));
        assert_eq!([50, 400].map(|time| check(&outcome, time)), ["ok", "FAILED"]);
    }
}
