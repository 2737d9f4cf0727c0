//! The background work of naming: reports that arrived with a registration or must be retried, and
//! the removal of records that no report can concern any more.

use super::{Namer, place_of};
use crate::cluster::server_user;
use crate::storage::metadata::number_names::{NAMED_EPOCH, UNRECORDED_VERSIONS};
use crate::storage::metadata::{Batch, path_records};
use crate::timers::timers;
use dfs_core::{Code, FsError, Result};
use futures_util::StreamExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, timeout};

/// Most paths that wait for a retry; a scan finds the others. Also bounds the expected writes and
/// the records that one pass removes.
const QUEUE_MAX: usize = if cfg!(test) { 1000 } else { 100_000 };
/// Paths that are settled concurrently.
const CONCURRENT_PATHS: usize = 16;

/// The volatile state of naming.
#[derive(Default)]
pub struct NamingQueue {
    state: Mutex<State>,
    /// Wakes the background task.
    more: Notify,
    /// Wakes the tasks that wait for a path.
    unlocked: Notify,
    /// The highest version that earlier leaders have reserved.
    inherited: u64,
    /// See [`Namer::unrecorded`].
    unrecorded: OnceCell<u64>,
}

#[derive(Default)]
struct State {
    locked: BTreeSet<String>,
    retries: BTreeSet<String>,
    /// Whether all paths of the replica table are to be settled.
    is_scan_due: bool,
    /// The writes that clients have announced, by version and path, each with the stores whose
    /// replica may be incomplete.
    expected: BTreeMap<(u64, String), Vec<String>>,
}

/// The exclusive right to work on a path.
pub(super) struct PathLock<'a>(&'a NamingQueue, &'a str);

impl Drop for PathLock<'_> {
    fn drop(&mut self) {
        self.0.state.lock().locked.remove(self.1);
        self.0.unlocked.notify_waiters();
    }
}

impl NamingQueue {
    /// The queue of a new leader that found `maxver` reserved.
    pub fn new(maxver: u64) -> NamingQueue {
        NamingQueue { inherited: maxver, ..NamingQueue::default() }
    }

    pub(super) async fn lock<'a>(&'a self, path: &'a str) -> PathLock<'a> {
        loop {
            let unlocked = self.unlocked.notified();
            if self.state.lock().locked.insert(path.to_owned()) {
                return PathLock(self, path);
            }
            unlocked.await;
        }
    }

    /// Has all reported paths settled.
    pub fn request_scan(&self) {
        self.state.lock().is_scan_due = true;
        self.more.notify_one();
    }

    /// Has a path settled at the next repair interval.
    pub(super) fn retry(&self, path: String) {
        let mut state = self.state.lock();
        match state.retries.len() < QUEUE_MAX {
            true => drop(state.retries.insert(path)),
            false => state.is_scan_due = true,
        }
    }

    /// Records that a client writes this version. Reports of `doubtful` stores do not name it.
    pub fn expect(&self, path: &str, version: u64, doubtful: Vec<String>) {
        let expected = &mut self.state.lock().expected;
        expected.insert((version, path.to_owned()), doubtful);
        if expected.len() > QUEUE_MAX {
            expected.pop_first();
        }
    }

    /// The doubtful stores of an expected write; `None` if the write is not expected.
    pub(super) fn expected(&self, path: &str, version: u64) -> Option<Vec<String>> {
        self.state.lock().expected.get(&(version, path.to_owned())).cloned()
    }

    pub(super) fn forget(&self, path: &str, version: u64) {
        self.state.lock().expected.remove(&(version, path.to_owned()));
    }
}

impl Namer {
    /// Settles queued paths and removes old records until the process ends.
    pub async fn run(&self) {
        let (mut is_recorded, mut pruned) = (!self.replicas.is_shared(), (Instant::now(), 0));
        loop {
            if !is_recorded {
                is_recorded = self.record_epoch().await.inspect_err(log).is_ok();
            }
            let _ = timeout(timers().repair, self.queue.more.notified()).await;
            self.replicas.await_listed().await;
            let (retries, is_scan_due) = {
                let mut state = self.queue.state.lock();
                (std::mem::take(&mut state.retries), std::mem::take(&mut state.is_scan_due))
            };
            self.settle_all(retries.into_iter().collect()).await;
            if is_scan_due && self.scan().await.inspect_err(log).is_err() {
                self.queue.state.lock().is_scan_due = true;
            }
            let minver = self.replicas.minver();
            let is_due = pruned.0.elapsed() >= timers().audit() && minver > pruned.1;
            if is_due && self.replicas.absent_count() == 0 {
                Box::pin(self.prune(minver)).await.unwrap_or_else(|error| log(&error));
                pruned = (Instant::now(), minver);
            }
        }
    }

    async fn settle_all(&self, paths: Vec<String>) {
        let settle = |path| self.settle_or_queue(path);
        futures_util::stream::iter(paths).for_each_concurrent(CONCURRENT_PATHS, settle).await;
    }

    async fn scan(&self) -> Result<()> {
        // Paths sort before the names of objects.
        let mut after = String::from("/");
        loop {
            let names = self.inventory.page(&after).await?.into_iter().map(|(name, _)| name);
            let paths: Vec<_> = names.take_while(|name| name.starts_with('/')).collect();
            let Some(last) = paths.last() else { return Ok(()) };
            after.clone_from(last);
            self.settle_all(paths).await;
        }
    }

    /// The highest version that may have been named without a record: by a leader of an earlier
    /// release, or in metadata that was lost.
    pub(super) async fn unrecorded(&self) -> Result<u64> {
        let inherited = self.queue.inherited;
        let read = || {
            self.server.blocking(move |server| {
                let stored = server.store.number(UNRECORDED_VERSIONS)?.unwrap_or(0);
                let previous = u64::from(server.leader_epoch).checked_sub(1);
                let is_complete = server.store.number(NAMED_EPOCH)? == previous;
                Ok(if is_complete { stored } else { stored.max(inherited) })
            })
        };
        self.queue.unrecorded.get_or_try_init(read).await.copied()
    }

    /// Tells the next leader that this one keeps path records.
    async fn record_epoch(&self) -> Result<()> {
        let numbers = [
            (UNRECORDED_VERSIONS.into(), self.unrecorded().await?),
            (NAMED_EPOCH.into(), self.server.leader_epoch.into()),
        ];
        self.server.commit_rows(Batch { numbers: numbers.into(), ..Batch::default() }).await
    }

    /// Removes the records of paths that no store holds and whose file is gone or has changed.
    async fn prune(&self, minver: u64) -> Result<()> {
        let unheld = self.inventory.spawn_blocking(move |it| {
            let mut unheld = Vec::new();
            path_records::each_row(&*it.server.store, &mut |ino, value| {
                let (path, record) = path_records::decode(ino, &value)?;
                let is_old = record.named.max(record.refused) < minver;
                if is_old
                    && unheld.len() < QUEUE_MAX
                    && it.replicas.table.holders(&path)?.is_empty()
                {
                    unheld.push((path, record));
                }
                Ok(())
            })?;
            Ok(unheld)
        });
        let mut removed = 0;
        for (path, record) in unheld.await? {
            let _alone = self.queue.lock(&path).await;
            let found = async { self.paths.stat(&server_user(), &place_of(&path)?.1).await }.await;
            let is_gone = match found {
                Ok(attr) => record.version_of(attr.content_ver).is_none(),
                Err(error) => error.code == Code::NotFound || super::is_permanent(error.code),
            };
            // Before and after: a store may register or leave during the lookup.
            let is_unheld = self.replicas.absent_count() == 0
                && self.replicas.table.holders(&path)?.is_empty()
                && self.replicas.absent_count() == 0;
            let may_remove = is_gone && is_unheld && !self.server.history.is_deletion_suspended();
            if may_remove && self.path_record(&path).await? == record {
                self.put_path_record(&path, None).await?;
                removed += 1;
            }
        }
        if removed > 0 {
            tracing::info!(removed, "removed the records of paths that no file store holds");
        }
        Ok(())
    }
}

fn log(error: &FsError) {
    tracing::warn!(%error, "cannot maintain the records of files in the file stores");
}

#[test]
fn overflow_requests_a_scan_and_keeps_the_newest_expected_writes() {
    let (queue, count) = (NamingQueue::default(), 10 * QUEUE_MAX as u64);
    for version in 1..=count {
        assert_eq!(queue.state.lock().is_scan_due, version > QUEUE_MAX as u64 + 1);
        queue.retry(format!("/{version}"));
        queue.expect("/f", version, Vec::new());
    }
    assert!(queue.expected("/f", 1).is_none() && queue.expected("/f", count).is_some());
    let state = queue.state.lock();
    assert_eq!([state.retries.len(), state.expected.len()], [QUEUE_MAX; 2]);
}
