//! Brings the outcomes up to date before they are reported, so that an idle server shows no stale
//! success. Only one probe of each kind runs at a time, so one that hangs holds one thread.

use super::STALL;
use crate::cluster::{Cluster, probes};
use crate::nameserver::NameServer;
use crate::outcomes::Task;
use dfs_core::outcome::Verdict;
use dfs_core::{BootTime, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval at which a wait looks at the outcomes.
const POLL: Duration = Duration::from_millis(5);
/// Longest wait for a background task that is not known to work.
const BACKGROUND_WAIT: Duration = Duration::from_secs(2);
/// Longest wait for the stores of the previous leader. They send a heartbeat every two seconds.
const STORES_WAIT: Duration = Duration::from_secs(3);

/// How current the outcomes must be.
#[derive(Clone, Copy)]
pub(super) struct Freshness {
    /// A result of this age is reused.
    pub(super) max_age: Duration,
    /// Longest wait for the probes, which continue afterwards.
    pub(super) wait: Duration,
}

/// Gives the stores a moment to register with a new leader.
pub(super) async fn await_stores(cluster: Option<&Arc<Cluster>>) {
    until(STORES_WAIT, || cluster.is_none_or(|it| it.pending_stores().is_empty())).await;
}

/// Runs the probes that are due, and waits until they have ended or are stalled.
pub(super) async fn refresh(
    server: &Arc<NameServer>,
    cluster: Option<&Arc<Cluster>>,
    Freshness { max_age, wait }: Freshness,
) {
    let (outcomes, began) = (&server.activity.outcomes, server.clock.now());
    let mut tasks = vec![Task::CommitProbe, Task::DiskProbe];
    if claim(server, Task::CommitProbe, began - max_age) {
        spawn_blocking(server, Task::CommitProbe, |server| server.store.probe_commit());
    }
    if claim(server, Task::DiskProbe, began - max_age) {
        spawn_blocking(server, Task::DiskProbe, |server| server.objects.local().probe_disk());
    }
    if let Some(cluster) = cluster {
        for store in cluster.membership().registered {
            let task = Task::StoreProbe(store.clone());
            tasks.push(task.clone());
            if claim(server, task.clone(), began - max_age) {
                let (server, cluster) = (server.clone(), cluster.clone());
                dfs_threads::spawn(async move {
                    let error = probes::reach(&cluster, &store).await.err();
                    server.activity.outcomes.record(task, server.clock.now(), error.as_ref());
                });
            }
        }
    }
    let has_ended = |task: &Task| {
        outcomes.get(task.clone()).running_for(server.clock.now()).is_none_or(|it| it >= STALL)
    };
    let background = async {
        let is_current = |task: &Task| {
            let outcome = outcomes.get(task.clone());
            let is_ok = matches!(outcome.verdict(began, Duration::MAX), Verdict::Ok { .. });
            is_ok || outcome.has_ended_since(began)
        };
        let Some(cluster) = cluster else { return };
        if is_current(&Task::MetadataCopy) || probes::request_metadata_copy(cluster) {
            let tasks = [Task::MetadataCopy, Task::Repair];
            until(BACKGROUND_WAIT.min(wait), || tasks.iter().all(is_current)).await;
        }
    };
    tokio::join!(until(wait, || tasks.iter().all(has_ended)), background);
}

/// Begins a probe unless one is running or has ended after `since`. Returns whether it did.
fn claim(server: &NameServer, task: Task, since: BootTime) -> bool {
    let now = server.clock.now();
    server.activity.outcomes.with(task, |outcome| {
        let is_due = outcome.running_for(now).is_none() && !outcome.has_ended_since(since);
        if is_due {
            outcome.begin(now);
        }
        is_due
    })
}

fn spawn_blocking(server: &Arc<NameServer>, task: Task, probe: fn(&NameServer) -> Result<()>) {
    let probed = server.clone();
    server.spawn_blocking(async move {
        let error = probe(&probed).err();
        probed.activity.outcomes.record(task, probed.clock.now(), error.as_ref());
    });
}

async fn until(wait: Duration, is_done: impl Fn() -> bool) {
    let done = async {
        while !is_done() {
            sleep(POLL).await;
        }
    };
    // The checks report what is still unknown.
    let _ = timeout(wait, done).await;
}
