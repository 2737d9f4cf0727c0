//! Uploads ahead of a commit. `dfs_core::early_upload` selects the stripes, and a [`Batch`] collects the
//! objects for one commit.
//!
//! This is only an optimization. The commit uploads whatever was skipped, failed or changed since,
//! and the server collects unreferenced objects when their grant or session ends.

use super::{Uploader, object_name};
use crate::cache::UploadedRange;
use crate::content::file::batch::{Batch, FinishedUploads, UploadedObject};
use crate::content::file::{File, State};
use crate::content::remote::system;
use crate::content::task::off_thread;
use dfs_core::range::Range;
use dfs_core::{Code, Result};
use dfs_proto::window::Slot;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Uploader {
    /// After a write, uploads the stripes that are unlikely to change again.
    pub(crate) fn upload_ahead(self: &Arc<Self>, file: &Arc<File>, written: Range) {
        let unit = self.stripe_unit();
        let mut state = file.lock();
        state.ahead.wrote(written, unit);
        self.begin_uploads(file, &mut state, unit);
    }

    fn begin_uploads(self: &Arc<Self>, file: &Arc<File>, state: &mut State, unit: u64) {
        let Some(held) = state.machine.writable().filter(|_| !state.committing) else { return };
        while let Some(stripe) = state.ahead.take(unit) {
            let Some(slot) = self.services.client.rpc.window.try_slot(unit) else {
                state.ahead.put_back(stripe);
                return;
            };
            let fits = |batch: &Arc<Batch>| {
                batch.held.fence == held.fence && Arc::ptr_eq(&batch.view, &state.view)
            };
            let batch = state.batch.as_ref().filter(|batch| fits(batch)).cloned();
            let batch = batch.unwrap_or_else(|| {
                state.forget_batch();
                Arc::new(Batch::new(held, Arc::clone(&state.view)))
            });
            state.batch = Some(Arc::clone(&batch));
            batch.progress.lock().running += 1;
            let (uploader, file) = (self.services.dispatcher.retain(self), Arc::clone(file));
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                Box::pin(uploader.upload_stripe(&file, &batch, stripe, slot)).await;
            });
        }
    }

    async fn upload_stripe(
        self: &Arc<Self>,
        file: &Arc<File>,
        batch: &Arc<Batch>,
        stripe: Range,
        slot: Slot,
    ) {
        let result = self.try_upload_stripe(file, batch, stripe, slot).await;
        let mut state = file.lock();
        {
            let mut progress = batch.progress.lock();
            progress.running -= 1;
            if let Err(error) = &result {
                tracing::debug!(ino = %file.ino, %error, "not uploaded ahead of the commit");
                // The commit hits the error again and reports it to its caller.
                progress.void |= error.code != Code::NoSpace;
                state.ahead.stop();
            }
        }
        state.ahead.ended();
        batch.ended.notify_waiters();
        self.begin_uploads(file, &mut state, stripe.len());
    }

    async fn try_upload_stripe(
        self: &Arc<Self>,
        file: &Arc<File>,
        batch: &Arc<Batch>,
        stripe: Range,
        slot: Slot,
    ) -> Result<()> {
        let ver = *batch
            .ver
            .get_or_try_init(|| self.reserve_number(file, batch.held, stripe.len()))
            .await?;
        let view = Arc::clone(&batch.view);
        let read =
            off_thread(&self.services.client, move || view.working.read_ahead(stripe)).await?;
        let Some((id, bytes)) = read else { return Ok(()) };
        let n = {
            let mut progress = batch.progress.lock();
            progress.next += 1;
            progress.next - 1
        };
        let name = object_name(file.ino, ver, self.stripes_of(file.ino).await, n, stripe.start);
        slot.end(self.services.client.rpc.create_object(&system(), name, bytes.into()).await)?;
        let sent = UploadedRange { range: stripe, id };
        batch.sent.fetch_add(stripe.len(), Ordering::Relaxed);
        batch.progress.lock().done.push(UploadedObject { sent, name });
        Ok(())
    }

    /// Waits for the file's uploads in flight and takes them for the commit that starts now. No new
    /// upload starts until [`snapshot_taken`](State::snapshot_taken).
    pub(crate) async fn end_uploads(&self, file: &Arc<File>) -> Option<FinishedUploads> {
        let batch = {
            let mut state = file.lock();
            state.committing = true;
            state.batch.take()?
        };
        let report = self.report_progress(batch.held.grant, Arc::clone(&batch.sent));
        batch.wait().await;
        report.abort();
        let (ver, held) = (*batch.ver.get()?, batch.held);
        let taken = {
            let progress = batch.progress.lock();
            (!progress.void).then(|| FinishedUploads {
                held,
                ver,
                next: progress.next,
                done: progress.done.clone(),
                sent: Arc::clone(&batch.sent),
            })
        };
        let mut state = file.lock();
        if taken.is_some() && Arc::ptr_eq(&batch.view, &state.view) {
            return taken;
        }
        state.uploading.remove(&ver);
        None
    }
}
