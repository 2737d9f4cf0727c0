//! Commits at and after a close. The close of a new file returns once its commit is sent
//! (`docs/internals/design/delegated-directories.md`).

use super::early::EarlyClose;
use super::{CommitPurpose, Committer};
use crate::client::lock_holders;
use crate::config::RetryPolicy;
use crate::content::file::File;
use crate::transport::Sent;
use crate::{direct_send, interrupt};
use dfs_core::{Code, FsError, Result};
use std::pin::Pin;
use std::sync::Arc;

impl Committer {
    /// What close(2) must wait for. For a new file, sending is enough because no other client can
    /// look it up earlier, unless the server might refuse it.
    pub(crate) fn close_purpose(&self, fh: u64) -> CommitPurpose {
        let client = &self.services.client;
        let Ok(handle) = self.services.files.handles.get(fh) else { return CommitPurpose::Show };
        let (ino, uid) = (handle.file.ino, handle.creds.uid);
        let now = client.clock.now();
        let is_first_commit = handle.file.lock().awaits_first_commit();
        let is_confirmed = is_first_commit
            && client.acknowledges_early()
            && lock_holders::may_return_early(client, &[ino]);
        let enough = direct_send::is_allowed()
            && (client.pending.creates.has(ino) || is_confirmed)
            // A soft mount can time out.
            && client.config.patience == RetryPolicy::Hard
            && client.session.lease_left().is_some()
            && client.pending.creates.has_room(now)
            && client.pending.admits_early_close(now, handle.file.view().working.dirty_bytes());
        if !enough {
            return CommitPurpose::Show;
        }
        let follows_create = is_confirmed || client.pending.queue.is_sent(ino) == Some(true);
        CommitPurpose::Close(EarlyClose { sent: Sent::default(), uid, follows_create })
    }

    /// Starts `work` for a close. Returns `None` if it is `sent` immediately and continues in the
    /// background; otherwise waits for its result.
    pub(super) async fn run_for_close<T: Send + 'static>(
        self: &Arc<Self>,
        file: &Arc<File>,
        sent: &Sent,
        work: Pin<Box<impl Future<Output = Result<T>> + Send + 'static>>,
    ) -> Result<Option<T>> {
        let (committer, file, task_sent) =
            (self.services.dispatcher.retain(self), Arc::clone(file), sent.clone());
        let written_at = {
            let mut state = file.lock();
            state.closing += 1;
            state.written_at
        };
        let closed = Arc::clone(&file);
        let bytes = file.view().working.dirty_bytes();
        self.services.client.pending.backlog.lock().sent(bytes);
        let task = direct_send::begin(&self.services.client.runtime, async move {
            let (result, client) = (work.await, &committer.services.client);
            client.pending.backlog.lock().answered(client.clock.now(), bytes);
            let is_last = {
                let mut state = file.lock();
                state.closing -= 1;
                state.closing == 0
            };
            if task_sent.is_set() {
                if let Err(error) = &result {
                    tracing::warn!(path = client.metadata.named(file.ino), %error, "cannot commit a closed file yet");
                }
                if is_last {
                    committer.clean_up_closed(&file);
                }
            }
            result
        });
        if sent.is_set() {
            closed.lock().sent_write = written_at;
            return Ok(None);
        }
        let cut = |e| Err(FsError::new(Code::Io, format!("close task failed: {e}")));
        self.services.client.wait_for_save(task).await?.unwrap_or_else(cut).map(Some)
    }

    /// Returns when a deferred create is confirmed or, if `purpose` allows, when it is sent.
    pub(crate) async fn send_create_for_close(
        self: &Arc<Self>,
        file: &Arc<File>,
        purpose: &CommitPurpose,
    ) -> Result<()> {
        let ino = file.ino;
        if let Some(create) = self.services.client.pending.creates.get(ino) {
            interrupt::wait(self.services.client.enqueue_locks(create.creds.uid, Some(ino)))
                .await?;
        }
        let sent = match purpose.early().filter(|_| self.services.client.pending.creates.has(ino)) {
            None => return self.sender.send_create(ino).await,
            Some(EarlyClose { follows_create: true, .. }) => return Ok(()),
            Some(EarlyClose { sent, .. }) => sent.clone(),
        };
        let (committer, task_sent) = (self.services.dispatcher.retain(self), sent.clone());
        let work =
            Box::pin(async move { committer.sender.send_create_only(ino, Some(task_sent)).await });
        self.run_for_close(file, &sent, work).await.map(drop)
    }

    /// Starts the background cleanup of a closed file.
    pub(crate) fn clean_up_closed(self: &Arc<Self>, file: &Arc<File>) {
        let (idle, unsaved) = {
            let state = file.lock();
            (state.open == 0, state.has_work())
        };
        if unsaved || idle && !self.orphans.has_names(file.ino) {
            let (committer, file) = (self.services.dispatcher.retain(self), Arc::clone(file));
            let task = async move { committer.closed(&file, unsaved).await };
            dfs_threads::spawn_on(&self.services.client.runtime, task);
        }
    }

    /// After a close: commits the remaining work, or drops an unlinked inode.
    async fn closed(self: &Arc<Self>, file: &Arc<File>, unsaved: bool) {
        // The commit of an interrupted close decides first: the file may have been replaced (P23).
        drop(file.commit_queue.lock().await);
        if self.orphans.drop_if_orphan(file).await {
            return;
        }
        // A writer that opened the file since may be halfway through; its data must not be
        // published.
        if unsaved && file.lock().machine.writers() == 0 {
            self.commit_in_background(file).await;
        }
    }
}
