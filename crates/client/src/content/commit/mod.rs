//! Commits unsaved work as a new version (PROTOCOL 4.2).
//!
//! A commit takes a snapshot under the write lease, uploads large ranges as objects, and sends the
//! extents with small ranges inline. Commits of one file run one at a time.
//!
//! [`Committer`] runs these steps, with [`upload::Uploader`] for the objects and
//! [`sender::CommitSender`] for the request. A commit holds the file's commit queue throughout. It
//! holds the gate only to take the snapshot and to adopt the new version, so writes continue during
//! the upload. Bytes stay dirty until the server has acknowledged them. If the lease is lost,
//! [`rescue::Rescuer`] takes over.

mod close;
mod early;
mod job;
mod plan;
mod recall;
pub(super) mod rescue;
pub(super) mod sender;
pub(super) mod sqlite_journal;
pub(super) mod upload;

use crate::content::commit::early::EarlyClose;
use crate::content::commit::job::{Job, read_inline};
use crate::content::commit::plan::{Piece, data_of, plan, restrict};
use crate::content::commit::sender::CommitSender;
use crate::content::commit::upload::Uploader;
use crate::content::file::batch::FinishedUploads;
use crate::content::file::manifest::Manifest;
use crate::content::file::{File, State};
use crate::content::lock_holders;
use crate::content::orphans::{OrphanReaper, is_unknown_inode};
use crate::content::remote::{ContentRequest, system};
use crate::content::services::Services;
use crate::content::tokens::Tokens;
use dfs_core::attr::Attr;
use dfs_core::extent::Extent;
use dfs_core::inode_state::Event;
use dfs_core::limits::{INLINE_MAX, MESSAGE_MAX};
use dfs_core::loss::{self, Access, Reason, Verdict};
use dfs_core::stores::Stripes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::window::Slot;
use dfs_proto::{convert, v1};
use std::sync::Arc;

component! {
    /// Turns unsaved work into new versions.
    pub(crate) struct Committer {
        services: Arc<Services>,
        orphans: Arc<OrphanReaper>,
        sender: Arc<CommitSender>,
        uploader: Arc<Uploader>,
        tokens: Arc<Tokens>,
    }
}

/// The purpose of a commit, which determines what it waits for.
#[derive(Clone, Debug)]
pub(crate) enum CommitPurpose {
    /// Visibility to other clients, with the server's configured durability.
    Show,
    /// Like `Show`, but sending is enough (`docs/internals/design/delegated-directories.md`).
    Close(EarlyClose),
    /// Like `Show`, and also releases the lease.
    Return,
    /// fsync(2) or a synchronous write: the data survives a power loss once acknowledged.
    Sync,
}

impl CommitPurpose {
    /// The close that need not wait for the reply, if this is one.
    fn early(&self) -> Option<&EarlyClose> {
        match self {
            CommitPurpose::Close(close) => Some(close),
            CommitPurpose::Show | CommitPurpose::Return | CommitPurpose::Sync => None,
        }
    }
}

impl Committer {
    /// Commits the unsaved work, if any, and returns when it is visible to all clients. Concurrent
    /// calls share a commit. If the server is unreachable, an interrupted caller leaves it running.
    ///
    /// Errors: the cause of the failure, or `Io` if the data was moved to the recovery area.
    pub(crate) async fn commit(self: &Arc<Self>, file: &Arc<File>) -> Result<()> {
        self.commit_for(file, CommitPurpose::Show).await.map(drop)
    }

    /// As [`commit`](Self::commit), and returns when it survives a power loss of the servers.
    pub(crate) async fn sync(self: &Arc<Self>, file: &Arc<File>) -> Result<()> {
        match self.commit_for(file, CommitPurpose::Sync).await? {
            true => Ok(()),
            false => self.services.client.flush().await,
        }
    }

    /// As [`commit`](Self::commit). False: a caller that needs durability must still flush.
    pub(crate) async fn commit_for(
        self: &Arc<Self>,
        file: &Arc<File>,
        purpose: CommitPurpose,
    ) -> Result<bool> {
        let is_settled = |state: &State| !state.has_work() && !state.losses.is_moving();
        if is_settled(&file.lock()) {
            return Ok(false);
        }
        self.commit_task(file, purpose).await
    }

    /// Commits without a waiting caller. The next fsync or close reports a failure, unless the file
    /// was removed.
    pub(crate) async fn commit_in_background(self: &Arc<Self>, file: &Arc<File>) {
        let Err(error) = self.commit(file).await else { return };
        if self.orphans.drop_if_orphan(file).await {
            return;
        }
        let (held, client) = (file.lock().machine.committable(), &self.services.client);
        if let Some(held) = held
            && is_unknown_inode(&error)
            && !client.pending.creates.has(file.ino)
            && client.attr(file.ino).await.is_err_and(|error| is_unknown_inode(&error))
        {
            // No retry can succeed. The rescue moves the data to the recovery area.
            return self.services.dispatcher.step(file, Event::Revoked(held.fence));
        }
        if !(lacks_room(&error) && std::mem::replace(&mut file.lock().logged_no_space, true)) {
            let path = self.services.client.metadata.named(file.ino);
            tracing::warn!(path, %error, "commit failed, will retry");
        }
    }

    async fn commit_task(
        self: &Arc<Self>,
        file: &Arc<File>,
        purpose: CommitPurpose,
    ) -> Result<bool> {
        let (early, begun_earlier) = (purpose.early().cloned(), file.lock().commits_begun);
        let (committer, task_file) = (self.services.dispatcher.retain(self), Arc::clone(file));
        let work = Box::pin(async move {
            let _turn = match task_file.commit_queue.try_lock() {
                Ok(turn) => turn,
                Err(_) => {
                    committer.services.client.rpc.poll_replies_now();
                    task_file.commit_queue.lock().await
                }
            };
            let number = {
                let mut state = task_file.lock();
                // Otherwise each waiter would commit the little that was written since the last one.
                let is_covered = state.last_successful_commit > begun_earlier;
                if is_covered && matches!(purpose, CommitPurpose::Show) {
                    return Ok(false);
                }
                state.commits_begun += 1;
                state.commits_begun
            };
            let result = committer.commit_until_clean(&task_file, &purpose).await;
            if result.is_ok() {
                task_file.lock().last_successful_commit = number;
            }
            if let Err(e) = &result {
                let refusal = lacks_room(e).then(|| (task_file.ino, e.clone()));
                committer.services.files.refusals.lock().extend(refusal);
                committer.recover_if_rejected(&task_file).await;
                let mut state = task_file.lock();
                // A restored server is read-only at first, and a later commit saves the data.
                state.failures += u64::from(e.code != Code::ReadOnly);
                if e.code == Code::QuotaExceeded {
                    // The next write that extends the file asks the server.
                    state.bytes_max = Some(0);
                }
                state.failure = Some(e.clone());
            }
            result
        });
        if let Some(EarlyClose { sent, .. }) = early {
            return self.run_for_close(file, &sent, work).await.map(|done| done.unwrap_or(true));
        }
        match self
            .services
            .client
            .wait_for_save(dfs_threads::spawn_on(&self.services.client.runtime, work))
            .await?
        {
            Ok(result) => result,
            Err(e) => Err(FsError::new(Code::Io, format!("a commit failed: {e}"))),
        }
    }

    /// Commits what is unsaved: in several parts if it does not fit into one message, and again
    /// after the lease was lost and recovered. Returns whether a commit has met the purpose: an
    /// earlier one may have taken the work, or the server may ask for a flush.
    async fn commit_until_clean(
        self: &Arc<Self>,
        file: &Arc<File>,
        purpose: &CommitPurpose,
    ) -> Result<bool> {
        let stamp = file.lock().losses.stamp();
        let mut from = 0;
        loop {
            // Unsaved bytes without a lease are being rescued.
            file.wait_until(|s| s.machine.committable().is_some() || !s.machine.is_dirty()).await;
            let ahead = self.uploader.end_uploads(file).await;
            let Some(mut job) = self.prepare(file, ahead, from).await? else {
                file.wait_until(|state| !state.losses.is_moving()).await;
                let state = file.lock();
                return match state.losses.admit(stamp, Access::Commit) {
                    // The lease was lost just before the snapshot.
                    Verdict::Proceed if state.has_work() => continue,
                    Verdict::Proceed => Ok(false),
                    _ => Err(FsError::new(Code::Io, "unsaved bytes are in the recovery area")),
                };
            };
            // After the snapshot, so that the journal covers all of it.
            let journal = sqlite_journal::save(self, file).await;
            lock_holders::review(&self.services, file);
            if journal.is_err() || file.lock().losses.is_rejected() {
                file.lock().abandon_uploads(job.ahead.take());
                if !self.recover_if_rejected(file).await {
                    journal?;
                }
                continue;
            }
            // Only the last part releases the lease, or needs to be durable. The close of a large
            // file waits for the reply.
            let waits = job.rest.is_some() || job.attached.is_some() && purpose.early().is_some();
            let purpose = if waits { &CommitPurpose::Show } else { purpose };
            file.lock().leaving = matches!(purpose, CommitPurpose::Return);
            let session = self.services.client.session.identity();
            let sent = self.send(file, &job, purpose).await;
            if let Ok((attr, extents, _)) = &sent {
                self.committed(file, &job, attr, extents).await;
                job.attached.take().into_iter().for_each(Slot::complete);
            }
            file.lock().leaving = false;
            file.lock().is_sending = false;
            file.changed.notify_waiters();
            match sent {
                Ok((.., needs_flush)) => match job.rest {
                    Some(rest) => from = rest,
                    // Attributes alone may have travelled with a deferred create, which does not wait.
                    None => return Ok(job.content && !needs_flush),
                },
                Err(e) if e.code == Code::Fenced => {
                    self.services.dispatcher.step(file, Event::Revoked(job.held.fence));
                }
                Err(e)
                    if e.code == Code::WouldBlock
                        && !file.lock().losses.lost_locks().is_empty() =>
                {
                    file.lock().losses.step(loss::Event::Rejected(Reason::LockLost));
                }
                // The rescue finds out whether the commit has arrived.
                Err(e)
                    if e.code == Code::Io
                        && !file.lock().losses.is_rejected()
                        && self.services.client.session.identity() != session =>
                {
                    file.lock().unsure = true;
                    self.services.dispatcher.step(file, Event::Revoked(job.held.fence));
                }
                Err(e) => {
                    match lacks_room(&e) {
                        true => self.services.dispatcher.step(file, Event::NoRoom),
                        false => file.lock().unsure = true,
                    }
                    return Err(e);
                }
            }
        }
    }

    /// Takes the snapshot of a commit, from offset `from` on; none if nothing is unsaved.
    async fn prepare(
        &self,
        file: &Arc<File>,
        ahead: Option<FinishedUploads>,
        from: u64,
    ) -> Result<Option<Job>> {
        let unit = self.uploader.stripe_unit();
        let _gate = file.gate.write().await;
        let mut state = file.lock();
        let Some(held) = state.machine.committable().filter(|_| state.has_work()) else {
            state.abandon_uploads(ahead);
            state.snapshot_taken(unit);
            return Ok(None);
        };
        let ahead = match ahead {
            Some(ahead) if ahead.held.fence == held.fence => Some(ahead),
            other => state.abandon_uploads(other),
        };
        let (view, staged, changed) = (Arc::clone(&state.view), state.staged, state.change_times());
        let content = view.working.has_work();
        let snapshot = view.working.dirty_snapshot();
        state.snapshot_taken(unit);
        let mut snapshot = match snapshot {
            Ok(snapshot) => snapshot,
            Err(error) => {
                state.abandon_uploads(ahead);
                return Err(error);
            }
        };
        drop(state);
        let uploaded = ahead.as_ref().map_or_else(Vec::new, |ahead| ahead.unchanged(&snapshot));
        let limits = self.services.client.session.limits();
        let inline_max = or(limits.inline_max_bytes.into(), INLINE_MAX);
        let message_max = or(limits.message_max_bytes.into(), MESSAGE_MAX as u64);
        let rest = restrict(&mut snapshot, from, unit, message_max);
        let mut data = data_of(&snapshot);
        uploaded.iter().for_each(|extent| data.remove(extent.range));
        let data: Vec<_> = data.iter().collect();
        let pieces = plan(&data, &snapshot.holes, unit, inline_max);
        // After a refusal, the reservation of an upload fails before any data is sent.
        let may_attach =
            ahead.is_none() && !self.services.files.refusals.lock().contains_key(&file.ino);
        let attached = may_attach.then(|| self.uploader.attach(&pieces, inline_max)).flatten();
        let (pieces, attached) = attached.map_or((pieces, None), |(all, slot)| (all, Some(slot)));
        let inline = read_inline(&view, &pieces)?;
        let job = Job {
            held,
            view,
            snapshot,
            content,
            staged,
            changed,
            pieces,
            ahead,
            uploaded,
            inline,
            rest,
            attached,
        };
        Ok(Some(job))
    }

    /// Uploads, then commits. Returns the new attributes, the changed extents and `needs_flush`.
    async fn send(
        &self,
        file: &Arc<File>,
        job: &Job,
        purpose: &CommitPurpose,
    ) -> Result<(Attr, Vec<Extent>, bool)> {
        let uploads = job.pieces.iter().any(|piece| matches!(piece, Piece::Object(_)));
        // While the create is in flight, the file's attributes would cost a request.
        let stripes = if uploads { self.uploader.stripes_of(file.ino).await } else { None };
        let ver = match &job.ahead {
            Some(ahead) => ahead.ver,
            None if uploads => self.uploader.new_upload(file, job).await?,
            None => 0,
        };
        let sent = self.send_under(file, job, ver, stripes, purpose).await;
        file.lock().uploading.remove(&ver);
        if ver != 0 && sent.as_ref().is_err_and(lacks_room) {
            Box::pin(self.uploader.abandon(ver)).await;
        }
        sent
    }

    async fn send_under(
        &self,
        file: &Arc<File>,
        job: &Job,
        upload_ver: u64,
        stripes: Option<Stripes>,
        purpose: &CommitPurpose,
    ) -> Result<(Attr, Vec<Extent>, bool)> {
        let refusal = self.services.files.refusals.lock().get(&file.ino).cloned();
        let is_discarded = |state: &State| state.unlinked && state.open == 0;
        if let Some(refusal) = refusal.filter(|_| is_discarded(&file.lock())) {
            // History must not give way to the retry of a removed file.
            return Err(refusal);
        }
        let mut extents = [job.inline.as_slice(), &job.uploaded].concat();
        extents.extend(self.uploader.upload(file, job, upload_ver, stripes).await?);
        if upload_ver != 0 {
            // Under a spare upload, it was sent beside the objects.
            self.sender.send_create(file.ino).await?;
        }
        extents.sort_by_key(|extent| extent.range.start);
        let written_at = job.changed.written_at.filter(|_| job.staged.mtime.is_none());
        let mut request = v1::CommitReq {
            caller: None,
            ino: file.ino.0,
            grant: job.held.grant.0,
            fence: job.held.fence.0,
            base_ver: job.snapshot.base_ver,
            upload_ver,
            min_size: job.snapshot.min_size,
            size: job.snapshot.size,
            extents: extents.iter().map(convert::extent_to).collect(),
            set: Some(convert::set_attr_to(&job.set())),
            attrs_only: !job.content,
            release: matches!(purpose, CommitPurpose::Return),
            later: !matches!(purpose, CommitPurpose::Sync),
            may_need_flush: true,
            create: None,
            is_partial: job.rest.is_some(),
            pack_crc: job.attached.as_ref().map(|_| convert::inline_crc(&extents)),
            // The RPC layer replaces the value at each attempt.
            sent_at: written_at.map(convert::time_to),
            wanted_dir: self.services.client.metadata.outdated_dir(file.ino).map_or(0, |dir| dir.0),
        };
        file.lock().is_sending = true;
        let first = self.sender.send_commit(file, request.clone(), job.changed, purpose).await;
        let reply = match first {
            Err(e) if e.code == Code::StaleVersion => {
                request.base_ver = self.own_newer_base(file, job, e).await?;
                self.sender.send_commit(file, request, job.changed, purpose).await?
            }
            other => other?,
        };
        Ok((convert::need_attr(reply.attr)?, extents, reply.needs_flush))
    }

    /// Handles a base version that changed under our lease. If an earlier commit had an unknown
    /// outcome, it created that version, and the same changes apply to it. Otherwise this is a
    /// protocol violation (row I12).
    async fn own_newer_base(&self, file: &Arc<File>, job: &Job, error: FsError) -> Result<u64> {
        if !file.lock().unsure {
            let text =
                format!("the version of inode {} changed under its lease: {error}", file.ino);
            return Err(FsError::new(Code::Fenced, text));
        }
        let wanted =
            ContentRequest { have_ver: job.snapshot.base_ver, data_max: 0, from: 0, opened: true };
        Ok(self.services.remote.get_content(&system(), file.ino, wanted).await?.attr.content_ver)
    }

    /// Adopts the new version.
    async fn committed(&self, file: &Arc<File>, job: &Job, attr: &Attr, extents: &[Extent]) {
        let _gate = file.gate.write().await;
        let (view, ver) = (&job.view, attr.content_ver);
        let has_truncated = job.snapshot.min_size < view.manifest().size();
        if job.content {
            // First, or a successor could take this version for another client's.
            self.services.page_cache.update_version(file, ver, attr.size);
            if let Err(error) = view.working.committed(&job.snapshot, ver) {
                tracing::warn!(path = self.services.client.metadata.named(file.ino), %error, "cannot record a commit in the cache");
            }
            let mut manifest = view.manifest();
            if manifest.ver() != job.snapshot.base_ver {
                *manifest = Manifest::new(ver, 0);
            }
            manifest.commit(ver, job.snapshot.min_size, job.snapshot.size, extents);
            if job.attached.is_some() {
                // The server has made objects of them.
                manifest.forget_inline();
            }
        }
        self.services.files.refusals.lock().remove(&file.ino);
        let mut state = file.lock();
        (state.unsure, state.logged_no_space, state.own_version) = (false, false, 0);
        if job.content {
            state.pages = state.pages.move_to(ver);
            self.services.client.session.rollbacks.saw(file.ino, ver);
        }
        if has_truncated {
            // Above a limit, the freed bytes cannot be used again.
            state.bytes_max = state.bytes_max.map(|_| 0);
        }
        if job.rest.is_none() {
            // Every part carries the attributes, or a later part would overwrite the mtime.
            state.unstage(job);
        }
        let clean =
            !state.view.working.has_work() && state.staged.is_empty() && state.written_at.is_none();
        if clean {
            state.losses.step(loss::Event::Clean);
        }
        self.services.dispatcher.step_locked(file, &mut state, Event::Committed { clean });
    }

    /// Gives up corrupt or rejected work. Returns whether the work is of that kind.
    async fn recover_if_rejected(&self, file: &Arc<File>) -> bool {
        let is_corrupt = file.view().working.is_corrupt();
        let is_rejected = is_corrupt || file.lock().losses.is_rejected();
        if is_rejected {
            let reason = if is_corrupt { Reason::Corrupt } else { Reason::Conflict };
            self.recover_and_release(file, reason).await;
        }
        is_rejected
    }
}

pub(super) fn lacks_room(error: &FsError) -> bool {
    matches!(error.code, Code::NoSpace | Code::QuotaExceeded)
}

/// The server's value `announced`, or `default` if it sent none.
fn or(announced: u64, default: u64) -> u64 {
    if announced == 0 { default } else { announced }
}
