//! Releases the write lease after a recall or an idle period, with a final commit (PROTOCOL 4.1).
//!
//! Leases that expire at the same deadline check share a call. No release waits for a batch to
//! fill, because a recall of a lease that is being released has no further effect.

use super::{CommitPurpose, Committer};
use crate::content::file::File;
use dfs_core::Code;
use dfs_core::inode_state::{Effect, Event, HeldLease};
use dfs_core::loss::{self, Reason};
use dfs_core::planted::{Fault, planted};
use std::sync::Arc;
use std::time::Duration;

/// Delay before a failed commit is retried during a recall.
const RETURN_RETRY: Duration = Duration::from_secs(1);

impl Committer {
    /// Rows I6 and I7: waits for writes in progress, commits, and releases the write lease.
    pub(crate) async fn return_lease(self: &Arc<Self>, file: &Arc<File>) {
        drop(file.gate.write().await);
        loop {
            let Some(held) = file.lock().machine.committable() else { return };
            let dirty = file.lock().has_work();
            if !dirty || planted(Fault::LeaseLeftDirty) {
                self.services.remote.release_grant(file.ino, held.grant, held.fence).await;
                break;
            }
            // A successor needs the lease to tell that a newer version is its own, as long as the
            // cache lists the data as unsaved.
            let releases = !self.services.client.table().is_enabled();
            let purpose = if releases { CommitPurpose::Return } else { CommitPurpose::Show };
            match self.commit_task(file, purpose).await {
                Ok(true) if releases => break,
                // The lease is still held.
                Ok(_) => {}
                Err(error) if error.code == Code::QuotaExceeded => {
                    // The data stays unsaved, and is rescued unless the next holder changes the file.
                    self.services.remote.release_grant(file.ino, held.grant, held.fence).await;
                    return self.services.dispatcher.step(file, Event::Revoked(held.fence));
                }
                Err(error) => {
                    // Retries until it succeeds or the server revokes the lease.
                    tracing::warn!(path = self.services.client.metadata.named(file.ino), %error, "cannot commit under a recall");
                    tokio::time::sleep(RETURN_RETRY).await;
                }
            }
        }
        self.returned(file);
    }

    /// Like [`return_lease`](Self::return_lease) for each file, in the background and with few
    /// calls. A file that must wait for something is released separately.
    pub(crate) fn return_leases(self: &Arc<Self>, files: Vec<Arc<File>>) {
        let mut ready = Vec::new();
        for file in files {
            match self.ready_for_release(&file) {
                Some(held) => ready.push((file, held)),
                None => self.services.dispatcher.dispatch(&file, Effect::Return),
            }
        }
        for batch in ready.chunks(self.services.remote.releases_per_call()) {
            let (committer, batch) = (self.services.dispatcher.retain(self), batch.to_vec());
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                let leases: Vec<_> = batch.iter().map(|(file, held)| (file.ino, *held)).collect();
                committer.services.remote.release_leases(&leases).await;
                batch.iter().for_each(|(file, _)| committer.returned(file));
            });
        }
    }

    /// Moves the unsaved work to the recovery area, and releases the lease.
    pub(crate) async fn recover_and_release(&self, file: &Arc<File>, reason: Reason) {
        let held = {
            let mut state = file.lock();
            let Some(held) = state.machine.committable() else { return };
            state.losses.step(loss::Event::Endangered(reason));
            // The rescue that this asks for is skipped.
            state.machine.step(self.services.client.clock.now(), Event::Revoked(held.fence));
            self.services.dispatcher.step_locked(file, &mut state, Event::RescueRefused);
            held
        };
        self.services.remote.release_grant(file.ino, held.grant, held.fence).await;
    }

    /// The lease, if no write, commit or create must precede its release.
    fn ready_for_release(&self, file: &File) -> Option<HeldLease> {
        if self.services.client.pending.creates.has(file.ino) {
            return None;
        }
        let _gate = file.gate.try_write().ok()?;
        let state = file.lock();
        state.machine.committable().filter(|_| !state.has_work())
    }

    fn returned(&self, file: &Arc<File>) {
        self.services.dispatcher.step(file, Event::Returned);
        if file.lock().open > 0 {
            self.services.dispatcher.keep_promise(file);
        }
    }
}
