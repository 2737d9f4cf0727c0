//! The background tasks of the mirror. Once per hour, an idle server sends a segment, lists the
//! metadata and reads a sample of it. Once per day, it lists the objects.

use super::Mirror;
use super::prune::PRUNING;
use crate::storage::metadata::Batch;
use crate::storage::metadata::number_names::BUCKET_FILLED;
use crate::timers::timers;
use dfs_core::collect::Usage;
use dfs_core::{Code, Result};
use futures_util::FutureExt;
use futures_util::future::join;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// The tasks that send segments for waiting calls, and the requests that follow those.
const REQUESTED_LOG: &str = "requested log";
const MARKER: &str = "marker";
/// The pauses after a failure. That of a base or a pruning grows, because an attempt costs a scan
/// or a listing of the metadata.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// The pause between probes of refused uploads grows by this factor, to 5 minutes.
const PROBE_PAUSE_FACTOR: u32 = 15;
/// A stopping server waits this long for its last changes to be sent, and again for objects that
/// the bucket lacks.
const FINISH_WAIT: Duration = Duration::from_secs(10);
/// It waits this long for a listing of the objects. All waits fit into the service's timeout.
const LISTING_WAIT: Duration = Duration::from_secs(25);

impl Mirror {
    /// Runs until the process ends or another server owns the bucket.
    pub async fn run(self: Arc<Self>) {
        let listings = async {
            loop {
                self.until_done("listing", || self.reconcile()).await;
                let _ = timeout(timers().bucket_listing(), self.listing_wanted.notified()).await;
            }
        };
        let bases = async {
            while self.claim().is_ok() {
                self.until_done("base", || async { self.send_base(false).await.map(drop) }).await;
                while timeout(timers().audit(), self.base_wanted.notified()).await.is_err() {
                    self.until_done("check", || self.check_base()).await;
                    self.until_done("check", || self.verify_sample()).await;
                }
            }
        };
        let segments = async {
            while self.claim().is_ok() {
                self.wait_for_changes().await;
                self.until_done("log", || self.send_and_trim()).await;
            }
        };
        let prunings = async {
            while self.claim().is_ok() {
                self.pruning_wanted.notified().await;
                self.until_done(PRUNING, || self.prune_again()).await;
            }
        };
        tokio::join!(
            Box::pin(listings),
            Box::pin(bases),
            Box::pin(segments),
            Box::pin(prunings),
            Box::pin(self.serve_waiting_calls()),
            Box::pin(self.seal_behind_calls()),
            Box::pin(self.watch_refusals())
        );
    }

    /// Sends a segment whenever a call waits for one.
    async fn serve_waiting_calls(&self) {
        while self.claim().is_ok() {
            let sent = self.progress.lock().end.position;
            self.server.activity.copy.requested_beyond(sent).await;
            self.until_done(REQUESTED_LOG, || async {
                // Another task may have sent the changes meanwhile.
                drop(self.log.lock().await);
                let sent = self.progress.lock().end.position;
                match self.server.activity.copy.requested_beyond(sent).now_or_never() {
                    Some(()) if self.was_owner_at(Instant::now() + PAUSE / 2) => {
                        self.append_changes().await.map(drop)
                    }
                    Some(()) => {
                        let both = join(self.append_changes(), self.confirm_owner());
                        let (sent, owned) = Box::pin(both).await;
                        sent.and(owned).map(drop)
                    }
                    None => Ok(()),
                }
            })
            .await;
            self.marker_wanted.notify_one();
        }
    }

    /// Makes the two requests that follow those segments, at a limited rate.
    async fn seal_behind_calls(&self) {
        while self.claim().is_ok() {
            self.marker_wanted.notified().await;
            self.until_done(MARKER, || async {
                self.trim_cache().await;
                self.seal_log().await
            })
            .await;
            sleep(PAUSE).await;
        }
    }

    /// Logs when the bucket begins and ceases to refuse uploads, and probes it while no upload does.
    async fn watch_refusals(&self) {
        let (bucket, pause_min) = (self.volume.bucket(), timers().bucket_delay());
        while self.claim().is_ok() {
            let error = bucket.wait_for_refusal().await.error;
            tracing::error!(%error, "the bucket refuses uploads");
            let mut pause = pause_min;
            loop {
                sleep(pause).await;
                if bucket.traffic().refusal.is_some_and(|it| it.at.elapsed() >= pause_min) {
                    self.probe_uploads().await;
                    pause = (pause * 2).min(pause_min * PROBE_PAUSE_FACTOR);
                }
                if bucket.traffic().refusal.is_none() {
                    break;
                }
            }
            tracing::info!("the bucket accepts uploads again");
        }
    }

    /// Sends the last changes of a server that stops, and the objects that only its disk has. Fails
    /// with `Unavailable` if the bucket may lack any.
    pub(crate) async fn finish(&self) -> Result<()> {
        if self.claim.is_none() {
            return Ok(());
        }
        let began = Instant::now();
        let send = async {
            within(FINISH_WAIT, "copying the metadata", self.send_last_changes()).await?;
            within(LISTING_WAIT, "listing the objects", self.objects.list(true)).await?;
            within(FINISH_WAIT, "uploading objects", self.upload_missing()).await
        };
        let cause = match Box::pin(send).await {
            Err(error) => error.message,
            Ok(()) if self.objects.local_only().objects == 0 => {
                // The bucket has everything, and the next start continues an unfinished base.
                let _ = timeout_at(began + FINISH_WAIT, Box::pin(self.replace_long_log())).await;
                return Ok(());
            }
            Ok(()) => "some objects could not be uploaded".into(),
        };
        fail!(Unavailable, "keep the data directory, because the bucket may lack changes: {cause}")
    }

    /// Spares the next start the upload of the log as packs, during which it protects no change.
    async fn replace_long_log(&self) -> Result<()> {
        // A base may be in progress.
        drop(self.bases.lock().await);
        match self.should_replace_log().await {
            true => self.send_base(false).await.map(drop),
            false => Ok(()),
        }
    }

    async fn send_last_changes(&self) -> Result<()> {
        self.claim()?;
        self.check_base().await?;
        match self.require_base() {
            Err(_) => self.send_base(false).await.map(drop),
            Ok(()) if self.age().is_zero() => self.seal_last_segment().await,
            Ok(()) => self.send_changes().await.map(drop),
        }
    }

    /// Repeats a task until it succeeds, or this server has lost the bucket.
    async fn until_done<Done>(&self, task: &'static str, run: impl Fn() -> Done)
    where
        Done: Future<Output = Result<()>>,
    {
        let mut pause = PAUSE;
        while let Err(error) = run().await {
            if error.code == Code::ReadOnly && self.claim().is_err() {
                break;
            }
            tracing::warn!(task, %error, "an update of the bucket failed and will be repeated");
            if [REQUESTED_LOG, MARKER].contains(&task)
                || task == "base" && self.require_base().is_err()
            {
                self.server.activity.copy.fail(error.clone());
            }
            self.progress.lock().failures.insert(task, error);
            sleep(pause).await;
            pause =
                if ["base", PRUNING].contains(&task) { PAUSE_MAX.min(pause * 2) } else { PAUSE };
        }
        self.progress.lock().failures.remove(task);
    }

    async fn wait_for_changes(&self) {
        let (changes, latest) = (&self.server.activity.changes, Instant::now() + timers().audit());
        let idle_time = timers().bucket_delay() / 10;
        let mut idle_at = Some(Instant::now() + idle_time);
        while !changes.is_full() {
            // Another caller may have failed to send a segment.
            let since = self.progress.lock().unsent.or(changes.since());
            let due = since.map_or(latest, |since| since + timers().bucket_delay());
            if Instant::now() >= due {
                return;
            }
            if since.is_some() {
                idle_at = Some(due + idle_time);
            } else if idle_at.take_if(|at| Instant::now() >= *at).is_some()
                && self.should_replace_log().await
            {
                self.base_wanted.notify_one();
            }
            tokio::select! {
                biased;
                () = changes.wait() => {}
                () = sleep_until(idle_at.map_or(due, |at| at.min(due))) => {}
            }
        }
    }

    /// Whether the log is long, and the snapshot for a base would not need the space of other data.
    async fn should_replace_log(&self) -> bool {
        if !self.log.lock().await.is_long() {
            return false;
        }
        let sizes = (self.server.objects.room_for_metadata(), self.server.store.local_bytes());
        matches!(sizes, (Ok(free), Ok(needed)) if free / 2 > needed)
    }

    /// The metadata has grown on the disk that it shares with the cache.
    async fn trim_cache(&self) {
        if let Err(error) = self.objects.trim_cache(0).await {
            tracing::warn!(%error, "cannot evict objects from the cache");
        }
    }

    async fn send_and_trim(&self) -> Result<()> {
        self.trim_cache().await;
        self.send_changes().await.map(drop)
    }

    /// Whether the data from before the bucket has been uploaded.
    fn is_filled(&self) -> Result<bool> {
        Ok(self.server.store.number(BUCKET_FILLED)?.is_some_and(|flag| flag != 0))
    }

    /// Lists the bucket, and uploads what it lacks.
    async fn reconcile(&self) -> Result<()> {
        self.objects.list(true).await?;
        self.upload_missing().await?;
        if !self.is_filled()? {
            let numbers = [(BUCKET_FILLED.into(), 1)].into();
            Box::pin(self.server.commit_rows(Batch { numbers, ..Batch::default() })).await?;
            tracing::info!("all file data is in the bucket");
        }
        Ok(())
    }

    /// Uploads the objects that the last listing found only on the disk.
    async fn upload_missing(&self) -> Result<()> {
        self.claim()?;
        let is_filled = self.is_filled()?;
        let (mut after, mut objects) = (None, 0);
        loop {
            let mut names = self.objects.next_local_only(after);
            let Some(last) = names.last() else { break };
            after = Some(*last);
            self.claim()?;
            if is_filled
                && self.server.references.is_counted()
                && !self.server.history.is_deletion_suspended()
            {
                // These were cached here, and another leader has deleted them since.
                let holds = self.server.references.holds(names.clone()).await?;
                let mut is_stale =
                    holds.iter().map(|it| it.count.is_none() && it.usage != Usage::Held);
                let stale = names.extract_if(.., |_| is_stale.next() == Some(true)).collect();
                self.objects.remove_local(stale).await?;
            }
            objects += names.len();
            self.objects.upload_local(names).await?;
        }
        if is_filled && objects > 0 {
            tracing::warn!(objects, "cached objects were missing or unverified in the bucket");
        }
        Ok(())
    }

    /// Has the bucket listed again, because the directory may have objects that it lacks.
    pub(crate) fn request_listing(&self) {
        self.listing_wanted.notify_one();
    }
}

async fn within(limit: Duration, what: &str, step: impl Future<Output = Result<()>>) -> Result<()> {
    match timeout(limit, Box::pin(step)).await {
        Ok(done) => done,
        Err(_) => fail!(Unavailable, "{what} took more than {} s", limit.as_secs()),
    }
}
