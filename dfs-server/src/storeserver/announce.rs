//! Obtains the directory entry of a file that a client has written here (PROTOCOL 6.5).
//!
//! The replica index marks such a file until a name server has decided about it, so the request
//! survives a restart of either side.

use super::local::LocalReplicas;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Copy;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// How long `Create` waits. This covers a failover and the grace period after it.
const CREATE_WAIT: Duration = Duration::from_secs(40);
/// The timeout of one request. The name server continues its work beyond it.
const ATTEMPT: Duration = Duration::from_secs(20);
/// The delay between requests.
const PAUSE: Duration = Duration::from_millis(300);
/// The delay before the index is read again after a failure.
const RETRY: Duration = Duration::from_secs(5);

/// Requests directory entries for new files.
pub(super) struct Announcer {
    pub(super) local: Arc<LocalReplicas>,
    /// Signals that the index may have files without a directory entry.
    pub(super) unannounced: Notify,
}

impl Announcer {
    /// Returns once the file has its directory entry. Fails with the name server's refusal, or with
    /// `Retry` if none has decided in time; the file may then still appear.
    pub(super) async fn announce(&self, copy: &Copy) -> Result<()> {
        // Declared first, so that it also acts when the client cancels the call.
        let mut handover = Handover(Some(self));
        let mut last = FsError::new(Code::Unavailable, "the request timed out");
        let decided = timeout(CREATE_WAIT, async {
            loop {
                match self.request_name(copy).await {
                    Err(error) if error.code.is_repeated() => last = error,
                    decided => return decided,
                }
                sleep(PAUSE).await;
            }
        });
        let Ok(decided) = decided.await else {
            let (path, cause) = (&copy.name, last.message);
            let text = format!("{path} is stored, but has no directory entry yet: {cause}");
            return Err(FsError::new(Code::Retry(PAUSE), text));
        };
        handover.0 = None;
        decided
    }

    /// One request. Any reply but a temporary failure removes the mark in the index.
    async fn request_name(&self, copy: &Copy) -> Result<()> {
        let reply = self.local.reporter.add(copy.clone(), true, ATTEMPT).await;
        if !reply.as_ref().is_err_and(|error| error.code.is_repeated()) {
            let copy = copy.clone();
            self.local.spawn_blocking(move |local| local.copies.named(&copy)).await?;
        }
        reply
    }

    /// Announces the marked files for which no `Create` waits, until the process ends.
    pub(super) async fn run(&self) {
        loop {
            self.unannounced.notified().await;
            while let Err(error) = self.announce_marked().await {
                tracing::debug!(%error, "cannot announce new files yet");
                sleep(RETRY).await;
            }
        }
    }

    async fn announce_marked(&self) -> Result<()> {
        let mut result = Ok(());
        for copy in self.local.spawn_blocking(|local| local.copies.unnamed()).await? {
            match self.request_name(&copy).await {
                Ok(()) => {}
                Err(error) if error.code.is_repeated() => result = Err(error),
                Err(error) => tracing::warn!(path = copy.name, %error, "a new file was refused"),
            }
        }
        result
    }
}

/// Leaves a file to the background task when it is dropped.
struct Handover<'a>(Option<&'a Announcer>);

impl Drop for Handover<'_> {
    fn drop(&mut self) {
        if let Some(announcer) = self.0 {
            announcer.unannounced.notify_one();
        }
    }
}
