//! Uploads changed bytes as new objects, several at a time.
//!
//! Objects are named by a version number that the server reserves under the write lease. The number
//! stays in the file's `uploading` set until its commit ends, so that it is reclaimed after a
//! restart of the name server. Each request for a number also brings a spare one for the next file.

mod early;

use super::job::Job;
use super::or;
use crate::content::commit::plan::{Piece, attach};
use crate::content::commit::sender::CommitSender;
use crate::content::file::File;
use crate::content::file::view::View;
use crate::content::remote::system;
use crate::content::services::Services;
use crate::content::task::{off_thread, slot_or_error, try_join_all};
use crate::early_deadline::early_deadline;
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::inode_state::HeldLease;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::range::Range;
use dfs_core::stores::Stripes;
use dfs_core::{GrantId, Ino, Result};
use dfs_proto::v1;
use dfs_proto::window::Slot;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// Longest time that the data in a commit may take, because a recall waits for the commit.
const ATTACHED_MAX: Duration = Duration::from_millis(250);
/// Interval between progress reports during a recall.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

component! {
    /// Uploads the objects of commits.
    pub(crate) struct Uploader {
        services: Arc<Services>,
        sender: Arc<CommitSender>,
    }
}

impl Uploader {
    /// The pieces for a commit that carries its data, with its slot, if that is possible.
    pub(crate) fn attach(&self, pieces: &[Piece], inline_max: u64) -> Option<(Vec<Piece>, Slot)> {
        let (rpc, attached) = (&self.services.client.rpc, attach(pieces, inline_max)?);
        let bytes = pieces.iter().map(Piece::bytes).sum();
        let is_possible = self.services.client.session.packs_commits() && !rpc.has_stores();
        let slot = || rpc.window.transfer().try_slot(bytes);
        let is_quick = rpc.window.delivers(bytes, early_deadline(ATTACHED_MAX));
        Some((attached, (is_possible && is_quick).then(slot)??))
    }

    /// A version number for the objects of a commit.
    pub(crate) async fn new_upload(self: &Arc<Self>, file: &Arc<File>, job: &Job) -> Result<u64> {
        let bytes = job.pieces.iter().map(Piece::bytes).sum();
        self.reserve_number(file, job.held, bytes).await
    }

    /// Reserves a version number for objects totalling `bytes`.
    async fn reserve_number(
        self: &Arc<Self>,
        file: &Arc<File>,
        held: HeldLease,
        bytes: u64,
    ) -> Result<u64> {
        let (ino, grant, fence) = (file.ino.0, held.grant.0, held.fence.0);
        let request =
            v1::NewUploadReq { ino, grant, fence, size_hint_bytes: bytes, ..Default::default() };
        // After a refusal, the reservation fails before any data is sent.
        let is_refused = self.services.files.refusals.lock().contains_key(&file.ino);
        if !is_refused && let Some(used_spare) = self.services.files.spares.take_for(file) {
            let request = v1::NewUploadReq { used_spare, ..request };
            let uploader = self.services.dispatcher.retain(self);
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                uploader.report_spare(request).await
            });
            return Ok(used_spare);
        }
        // The server grants nothing for a file whose create is still deferred.
        self.sender.send_create(file.ino).await?;
        let begun = self.request(v1::NewUploadReq { was_refused: is_refused, ..request }).await?;
        let name = ObjectName { ino: file.ino, born: begun.ver, n: 0 };
        self.services.client.rpc.begun_upload(name, begun.capability);
        file.lock().uploading.insert(begun.ver);
        Ok(begun.ver)
    }

    /// Ends an upload that no commit will name, so that its objects do not keep the server full.
    pub(crate) async fn abandon(&self, ver: u64) {
        let request = v1::NewUploadReq { used_spare: ver, ..Default::default() };
        if let Err(error) = self.services.client.call_about(&[], &system(), request).await {
            // An earlier release keeps it until the lease ends.
            tracing::debug!(ver, %error, "cannot end an upload");
        }
    }

    /// Creates the file while its objects are on their way, and tells the server of their upload.
    async fn report_spare(&self, mut request: v1::NewUploadReq) {
        let ino = Ino(request.ino);
        if self.sender.send_create(ino).await.is_err()
            && !self.services.client.pending.creates.has(ino)
        {
            // The file will never exist. Without it, the request ends the upload.
            request.ino = 0;
        }
        if let Err(error) = self.request(request).await {
            tracing::debug!(%ino, %error, "cannot report the use of a spare upload");
        }
    }

    /// Sends a request, and keeps the spare upload of its reply.
    async fn request(&self, mut request: v1::NewUploadReq) -> Result<v1::NewUploadRep> {
        let generation = self.services.files.spares.wanted();
        request.wants_spare = generation.is_some();
        let reply = self.services.client.call_about(&[], &system(), request).await?;
        if let Some(generation) = generation.filter(|_| reply.spare != 0) {
            self.services.client.rpc.begun_spare(reply.spare, reply.spare_capability.clone());
            self.services.files.spares.add(generation, reply.spare);
        }
        Ok(reply)
    }

    /// Uploads the objects of a commit under version number `ver`. Returns their extents.
    pub(crate) async fn upload(
        self: &Arc<Self>,
        file: &Arc<File>,
        job: &Job,
        ver: u64,
        stripes: Option<Stripes>,
    ) -> Result<Vec<Extent>> {
        if !job.pieces.iter().any(|piece| matches!(piece, Piece::Object(_))) {
            return Ok(Vec::new());
        }
        let sent = job.ahead.as_ref().map_or_else(Arc::default, |ahead| Arc::clone(&ahead.sent));
        let progress = self.report_progress(job.held.grant, Arc::clone(&sent));
        let result = self.upload_all(file, job, ver, stripes, &sent).await;
        progress.abort();
        result
    }

    async fn upload_all(
        self: &Arc<Self>,
        file: &Arc<File>,
        job: &Job,
        ver: u64,
        stripes: Option<Stripes>,
        sent: &Arc<AtomicU64>,
    ) -> Result<Vec<Extent>> {
        let mut running: JoinSet<Result<()>> = JoinSet::new();
        let (transfer, mut extents) = (self.services.client.rpc.window.transfer(), Vec::new());
        let mut n = job.ahead.as_ref().map_or(0, |ahead| ahead.next);
        for piece in &job.pieces {
            let Piece::Object(ranges) = piece else { continue };
            let slot = slot_or_error(&transfer, piece.bytes(), &mut running).await?;
            let off = ranges.first().map_or(0, |range| range.start);
            let name = object_name(file.ino, ver, stripes, n, off);
            n += 1;
            extents.extend(packed(name, ranges));
            let (uploader, view, sent) =
                (self.services.dispatcher.retain(self), Arc::clone(&job.view), Arc::clone(sent));
            let ranges = ranges.clone();
            let task =
                async move { slot.end(uploader.upload_one(&view, name, ranges, &sent).await) };
            running.spawn_on(dfs_threads::boxed(task), &self.services.client.runtime);
        }
        try_join_all(running).await?;
        Ok(extents)
    }

    /// How the objects of a file are striped, if there are file stores.
    pub(crate) async fn stripes_of(&self, ino: Ino) -> Option<Stripes> {
        let stripes = self.services.client.rpc.stripes().await?;
        // If the attributes cannot be read, the default stripe width applies.
        Some(stripes.of_file(&*self.services.client.xattrs(ino).await.unwrap_or_default()))
    }

    async fn upload_one(
        &self,
        view: &Arc<View>,
        name: ObjectName,
        ranges: Vec<Range>,
        sent: &AtomicU64,
    ) -> Result<()> {
        let view = Arc::clone(view);
        let bytes =
            off_thread(&self.services.client, move || view.working.read_dirty(&ranges)).await?;
        let len = bytes.len() as u64;
        self.services.client.rpc.create_object(&system(), name, bytes.into()).await?;
        sent.fetch_add(len, Ordering::Relaxed);
        Ok(())
    }

    /// Reports the bytes sent every second. The server uses the reports only during a recall.
    fn report_progress(&self, grant: GrantId, sent: Arc<AtomicU64>) -> tokio::task::AbortHandle {
        let client = Arc::clone(&self.services.client);
        let report = async move {
            let mut tick = tokio::time::interval(PROGRESS_EVERY);
            tick.tick().await;
            loop {
                tick.tick().await;
                // One object can take minutes on a slow link or in an outage of the file stores.
                // The upload is alive meanwhile, and the server's hard limit still ends the recall.
                client.progress(grant.0, sent.fetch_add(1, Ordering::Relaxed) + 1);
            }
        };
        dfs_threads::spawn_on(&self.services.client.runtime, report).abort_handle()
    }

    /// No object crosses a multiple of this many bytes.
    pub(crate) fn stripe_unit(&self) -> u64 {
        or(self.services.client.session.limits().stripe_unit_bytes, STRIPE_UNIT)
    }
}

/// The name of object `count` of a version, whose bytes begin at `off` of the file.
fn object_name(ino: Ino, born: u64, stripes: Option<Stripes>, count: u32, off: u64) -> ObjectName {
    ObjectName { ino, born, n: stripes.map_or(count, |stripes| stripes.number(count, off)) }
}

/// The extents of an object that is the concatenation of `ranges`.
fn packed(name: ObjectName, ranges: &[Range]) -> Vec<Extent> {
    let mut off = 0;
    let mut extents = Vec::new();
    for range in ranges {
        extents.push(Extent { range: *range, source: Source::Object(name, off) });
        off += range.len();
    }
    extents
}
