//! Background work: timed commits, release of idle leases, and writing the cache index.

use super::Content;
use crate::content::file::File;
use crate::content::file::table::Wakeups;
use dfs_core::Ino;
use dfs_core::inode_state::{Effect, HeldLease};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};

/// Interval between deadline checks, while there are deadlines.
const TICK: Duration = Duration::from_millis(250);
/// Interval between index writes; shorter with many pending changes, longer with none.
const PERSIST_EVERY: Duration = Duration::from_secs(1);
const PERSIST_IDLE: Duration = Duration::from_secs(4);
/// Number of concurrent commits or release calls at shutdown.
const STOP_CONCURRENCY: usize = 16;
/// Timeout for a release call. The server releases the remaining leases with the session.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

enum Due {
    Deadlines,
    Index,
}

/// The background task, which runs as long as the content layer exists.
pub(super) async fn run_background(
    content: Weak<Content>,
    full: Arc<Notify>,
    wakeups: Arc<Wakeups>,
) {
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut persist = Instant::now() + PERSIST_EVERY;
    let (mut watching, mut in_use) = (true, true);
    loop {
        let due = tokio::select! {
            _ = tick.tick(), if watching => Due::Deadlines,
            () = wakeups.deadlines.woken(), if !watching => Due::Deadlines,
            () = sleep_until(persist), if in_use => Due::Index,
            () = wakeups.opened.woken(), if !in_use => Due::Index,
            () = full.notified() => Due::Index,
        };
        let Some(content) = content.upgrade() else { return };
        match due {
            Due::Deadlines => watching = content.tick(),
            Due::Index => {
                wakeups.opened.set_idle();
                let wrote = content.services.files.persist().await;
                in_use = wrote || content.services.files.handles.any();
                persist = Instant::now() + if wrote { PERSIST_EVERY } else { PERSIST_IDLE };
            }
        }
    }
}

impl Content {
    /// Runs the commits, lease releases and cleanups that are due. Returns false if nothing will be
    /// due before the next wake-up.
    pub(crate) fn tick(&self) -> bool {
        let removed = self.services.files.take_unlinked();
        if !removed.is_empty() {
            let content = self.arc();
            let task = async move { content.orphans.drop_unlinked(removed).await };
            dfs_threads::spawn_on(&self.services.client.runtime, task);
        }
        let mut expired = Vec::new();
        for ino in self.services.files.watched() {
            let Some(file) = self.services.files.find(ino) else {
                self.services.files.unwatch(ino);
                continue;
            };
            match self.services.dispatcher.due_effect(&file) {
                Some(Effect::Return) => expired.push(file),
                Some(effect) => self.services.dispatcher.dispatch(&file, effect),
                None => {}
            }
        }
        self.committer.return_leases(expired);
        self.services.files.wakeups.deadlines.set_idle();
        let has_fences =
            self.services.client.pending.queue.retire_fences(|| self.has_fenced_work());
        let has_holds =
            super::lock_holders::retire(&self.services, || self.sender.has_recovered_creates());
        has_fences || has_holds || self.services.files.has_deadlines()
    }

    /// Whether the cache may hold anything that was made under a lost lock.
    fn has_fenced_work(&self) -> bool {
        let pending = &self.services.client.pending;
        let is_fenced = |file: &Arc<File>| {
            let origin = file.lock().origin;
            pending.queue.is_fenced(origin) && file.view().working.has_work()
        };
        let mut creates = pending.creates.all().into_iter();
        self.sender.has_recovered_creates()
            || creates.any(|file| pending.queue.is_fenced(file.origin()))
            || self.services.files.all().iter().any(is_fenced)
    }

    /// Commits all work and releases all leases, several files at a time.
    pub(crate) async fn stop(&self) {
        self.services.client.send_pending_changes().await;
        Box::pin(self.tokens.stop()).await;
        let commits = self.services.files.all().into_iter().map(|file| {
            let content = self.arc();
            async move { Box::pin(content.stop_file(&file)).await }
        });
        let leases = self.run_concurrently(commits.collect()).await.concat();
        let releases = leases.chunks(self.services.remote.releases_per_call()).map(|batch| {
            let (content, batch) = (self.arc(), batch.to_vec());
            async move {
                if !content.services.client.is_unreachable() {
                    let release = Box::pin(content.services.remote.release_leases(&batch));
                    let _ = timeout(RELEASE_TIMEOUT, release).await;
                }
            }
        });
        self.run_concurrently(releases.collect()).await;
        self.services.files.persist().await;
        self.services.cache.clear_spares();
    }

    /// Runs `STOP_CONCURRENCY` tasks at a time. Returns their results in any order.
    async fn run_concurrently<T: Send + 'static>(
        &self,
        tasks: Vec<impl Future<Output = T> + Send + 'static>,
    ) -> Vec<T> {
        let (mut running, mut results) = (JoinSet::new(), Vec::new());
        for task in tasks {
            if running.len() >= STOP_CONCURRENCY {
                results.extend(running.join_next().await.and_then(|joined| joined.ok()));
            }
            running.spawn_on(dfs_threads::boxed(task), &self.services.client.runtime);
        }
        while let Some(joined) = running.join_next().await {
            results.extend(joined.ok());
        }
        results
    }

    /// Commits a file. Returns the leases that can be released.
    async fn stop_file(&self, file: &Arc<File>) -> Vec<(Ino, HeldLease)> {
        if let Err(error) = self.committer.commit(file).await {
            tracing::error!(path = self.services.client.metadata.named(file.ino), %error, "unsaved work stays in the cache");
            return Vec::new();
        }
        let state = file.lock();
        let leases = [state.machine.committable(), state.readers.committable()];
        leases.into_iter().flatten().map(|held| (file.ino, held)).collect()
    }
}
