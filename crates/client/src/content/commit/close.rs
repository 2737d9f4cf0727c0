//! Returns from the close of a new file once its commit is sent
//! (`docs/internals/design/delegated-directories.md`).

use crate::config::Patience;
use crate::content::Content;
use crate::content::commit::CommitPurpose;
use crate::content::file::File;
use crate::sending;
use crate::transport::Sent;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use std::pin::Pin;
use std::sync::Arc;

impl CommitPurpose {
    /// The signal that a close waits for, if it need not wait for the reply.
    pub(crate) fn sent(&self) -> Option<Sent> {
        match self {
            CommitPurpose::Close(sent) => Some(sent.clone()),
            CommitPurpose::Show | CommitPurpose::Return | CommitPurpose::Sync => None,
        }
    }
}

impl Content {
    /// What close(2) must wait for. For a deferred create, sending is enough because no other
    /// client can look the file up earlier, unless the server might refuse it.
    pub(crate) fn aim_of_close(&self, fh: u64) -> CommitPurpose {
        let client = &self.client;
        let untold = |ino| client.pending.creates.has(ino);
        let enough = sending::may()
            && self.handles.get(fh).is_ok_and(|handle| untold(handle.file.ino))
            // A soft mount can time out.
            && client.config.patience == Patience::Hard
            && client.session.lease_left().is_some()
            && client.pending.creates.has_room(self.now());
        if enough { CommitPurpose::Close(Sent::default()) } else { CommitPurpose::Show }
    }

    /// The ctime of a file as local programs see it.
    pub(crate) fn changed_at(&self, ino: Ino) -> Option<Timestamp> {
        let mut attr = self.client.metadata.attr(ino)?;
        let file = self.find(ino)?;
        file.lock().overlay(&mut attr, self.client.session.first_version());
        Some(attr.ctime)
    }

    /// Starts `work` for a close. Returns `None` if it is `sent` immediately and continues in the
    /// background; otherwise waits for its result.
    pub(crate) async fn begin_to_close<T: Send + 'static>(
        &self,
        file: &Arc<File>,
        sent: &Sent,
        work: Pin<Box<impl Future<Output = Result<T>> + Send + 'static>>,
    ) -> Result<Option<T>> {
        let (content, file, its) = (self.arc(), Arc::clone(file), sent.clone());
        file.lock().closing = true;
        let under_way = self.client.pending.order.begin(file.ino, sent.clone());
        let task = sending::begin(&self.client.runtime, async move {
            let result = work.await;
            drop(under_way);
            file.lock().closing = false;
            if its.is_set() {
                if let Err(error) = &result {
                    tracing::warn!(path = content.client.metadata.named(file.ino), %error, "cannot commit a closed file yet");
                }
                content.clean_up_closed(&file);
            }
            result
        });
        if sent.is_set() {
            return Ok(None);
        }
        let cut = |e| Err(FsError::new(Code::Io, format!("close task failed: {e}")));
        self.client.followed(task).await?.unwrap_or_else(cut).map(Some)
    }

    /// Returns when a deferred create is confirmed or, with `sent`, when it is sent.
    pub(crate) async fn tell_to_close(&self, file: &Arc<File>, sent: Option<Sent>) -> Result<()> {
        let ino = file.ino;
        let Some(sent) = sent.filter(|_| self.client.pending.creates.has(ino)) else {
            return self.tell(ino).await;
        };
        let (content, its) = (self.arc(), sent.clone());
        let work = Box::pin(async move { content.tell_alone(ino, Some(its)).await });
        self.begin_to_close(file, &sent, work).await.map(drop)
    }
}
