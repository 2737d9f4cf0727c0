//! `Paths.Upload` and `Paths.Download`, whose clients access the file stores directly
//! (PROTOCOL 6.10) or leave out the blocks that the server has (PROTOCOL 6.11).
//!
//! The call holds the lease, the upload or the objects until its stream ends. The server chooses
//! every object name, and each capability covers a single object.

use super::{node, place_from, store_options};
use crate::api::grpc::parts::Inbox;
use crate::api::grpc::{NOBODY, Services, log_refusal};
use crate::nameserver::data::stream::UploadStream;
use crate::nameserver::session::traffic::Counts;
use crate::paths::{Base, HeldVersion, Piece, ResumableSource, UploadSource};
use crate::request_memory::{Reservation, receive};
use crate::storage::objects::ObjectStore;
use bytes::Bytes;
use dfs_core::extent::{self, Source};
use dfs_core::stores::Right;
use dfs_core::{Code, FsError, Result};
use dfs_proto::blocks;
use dfs_proto::call::Reply;
use dfs_proto::convert::{object_from, object_to};
use dfs_proto::link::Link;
use dfs_proto::status::to_error;
use dfs_proto::v1::{DownloadRep, DownloadReq, FilePart, UploadRep, UploadReq};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The reply stream of a call.
pub(super) type Replies<R> = ReceiverStream<Result<R, Status>>;
type ReplySender<R> = mpsc::Sender<Result<R, Status>>;

/// Messages that may wait for the network.
const QUEUE: usize = 2;

/// The client's side of an upload.
struct Uploader<'a> {
    services: &'a Services,
    counts: Arc<Counts>,
    requests: Streaming<UploadReq>,
    replies: &'a ReplySender<UploadRep>,
    link: Link,
    inbox: Inbox,
    is_accepted: bool,
    /// The announced bytes of the file without its holes.
    data_bytes: u64,
    is_space_short: bool,
    /// The bytes per block of a resumable upload.
    block_bytes: u64,
    /// Set once a resumable upload has begun. It then notices a disconnect by itself, and saves
    /// what it has received.
    is_resuming: &'a AtomicBool,
    file_digest: Bytes,
}

impl ResumableSource for Uploader<'_> {
    async fn offer(&mut self, Base { len, resumed, mut digests }: Base) -> Result<()> {
        self.is_accepted = true;
        self.is_resuming.store(true, Ordering::Relaxed);
        let first = UploadRep {
            use_store: !self.services.offers_stores(),
            block_bytes: self.block_bytes,
            base_bytes: len,
            resumed_bytes: resumed,
            is_space_short: self.is_space_short,
            upload: self.inbox.secret.clone(),
            ..UploadRep::default()
        };
        self.reply(first).await?;
        while let Some(page) = digests.next_page().await? {
            let digests = page.into_flattened().into();
            self.reply(UploadRep { digests, ..UploadRep::default() }).await?;
        }
        Ok(())
    }

    fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    fn note_space_short(&mut self) {
        self.is_space_short = true;
    }

    fn file_digest(&self) -> &[u8] {
        &self.file_digest
    }
}

impl UploadSource for Uploader<'_> {
    async fn feed(&mut self, stream: &mut UploadStream<'_>) -> Result<bool> {
        if !std::mem::replace(&mut self.is_accepted, true) {
            // The first reply tells the client that it has the lease.
            self.reply(UploadRep::default()).await?;
        }
        let req = receive(&self.link, next(&mut self.requests)).await??;
        let (mut rep, before) = (UploadRep::default(), stream.end());
        match (req.object, req.data.is_empty()) {
            (Some(_), true) => rep.is_missing = !stream.confirm(object_from(req.object)?).await?,
            (Some(_), false) => stream.relay(object_from(req.object)?, req.data, req.crc).await?,
            (None, false) => stream.take(Piece::Data(req.data, Some(req.crc))).await?,
            (None, true) if req.part > 0 => {
                let part = tokio::select! {
                    part = receive(&self.link, self.inbox.take(req.part)) => part??,
                    () = self.replies.closed() => return Err(disconnected(())),
                };
                stream.take(part).await?;
            }
            (None, true) => {}
        }
        self.counts.written(stream.end() - before);
        if req.hole_bytes > 0 {
            stream.take(Piece::Hole(req.hole_bytes)).await?;
        }
        if req.reserve_bytes > 0 {
            require!(self.services.offers_stores(), Invalid, "this client cannot use file stores");
            let name = stream.reserve(req.reserve_bytes).await?;
            self.counts.written(req.reserve_bytes);
            rep.object = Some(object_to(name));
            rep.capability = self.services.capability(Right::Create, ObjectStore::text(name));
        }
        if req.keep_bytes > 0 {
            Box::pin(stream.keep(req.keep_bytes)).await?;
        }
        stream.reserve_space(req.data_bytes).await?;
        self.file_digest = req.digest;
        if req.object.is_some() || req.reserve_bytes > 0 {
            self.reply(rep).await?;
        }
        Ok(!req.end)
    }
}

impl Uploader<'_> {
    /// A client that does not read its replies stalls like one that sends nothing.
    async fn reply(&mut self, rep: UploadRep) -> Result<()> {
        receive(&self.link, self.replies.send(Ok(rep))).await?.map_err(disconnected)
    }
}

impl Services {
    /// Whether there are file stores, and they accept this peer.
    pub(super) fn offers_stores(&self) -> bool {
        let is_accepted = self.security.is_none() || self.peer.at_stores().is_some();
        self.server.objects.is_shared() && is_accepted
    }

    /// Runs an upload in a task, which ends with it or when the client disconnects.
    pub(super) fn spawn_upload(
        &self,
        requests: Streaming<UploadReq>,
        link: Link,
    ) -> Replies<UploadRep> {
        let (services, (replies, stream)) = (self.clone(), mpsc::channel(QUEUE));
        let reservation = Reservation::current();
        let reservation = reservation.unwrap_or_else(|| Reservation::new(self.memory.clone()));
        dfs_threads::spawn(reservation.scope(async move {
            let is_resuming = AtomicBool::new(false);
            let work = Box::pin(services.receive_upload(requests, link, &replies, &is_resuming));
            let cancelled = async {
                replies.closed().await;
                if is_resuming.load(Ordering::Relaxed) {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                last = services.answer("paths.upload", NOBODY, work) => {
                    // The client may have disconnected.
                    let _ = replies.send(last.map(tonic::Response::into_inner)).await;
                }
                () = cancelled => {}
            }
        }));
        ReceiverStream::new(stream)
    }

    /// Returns the last reply.
    async fn receive_upload(
        &self,
        mut requests: Streaming<UploadReq>,
        link: Link,
        replies: &ReplySender<UploadRep>,
        is_resuming: &AtomicBool,
    ) -> Result<UploadRep> {
        let UploadReq { header, size, data_bytes, .. } = next(&mut requests).await?;
        let (user, place, how) = store_options(header)?;
        let block = blocks::block_bytes(size).filter(|_| size > 0 && how.lock.is_none());
        if block.is_none() && !self.offers_stores() {
            return Ok(UploadRep { use_store: true, ..UploadRep::default() });
        }
        let user = self.user(user);
        let counts = self.server.traffic.program(&user.client);
        let mut client = Uploader {
            services: self,
            counts,
            requests,
            replies,
            link,
            inbox: self.inboxes.open()?,
            is_accepted: false,
            is_space_short: false,
            data_bytes,
            block_bytes: block.unwrap_or_default(),
            is_resuming,
            file_digest: Bytes::new(),
        };
        let attr = match block {
            Some(block) => {
                self.paths.store_resumable((&user, &place), how, (size, block), &mut client).await?
            }
            None => Box::pin(self.paths.store(&user, &place, how, &mut client)).await?,
        };
        Ok(UploadRep { node: Some(node(&place.path(), &Some(attr))), ..UploadRep::default() })
    }

    /// Runs a download in a task, which ends with it or when the client disconnects.
    pub(super) fn spawn_download(&self, requests: Streaming<DownloadReq>) -> Replies<DownloadRep> {
        self.metrics.rpc("paths.download");
        let (services, (replies, stream)) = (self.clone(), mpsc::channel(QUEUE));
        dfs_threads::spawn(async move {
            let sent = tokio::select! {
                sent = services.send_parts(requests, &replies) => sent,
                () = replies.closed() => return,
            };
            if let Err(error) = sent {
                log_refusal("paths.download", 0, &error);
                // The client may have disconnected.
                let _ = replies.send(Ok(DownloadRep::refuse(&error))).await;
            }
        });
        ReceiverStream::new(stream)
    }

    async fn send_parts(
        &self,
        mut requests: Streaming<DownloadReq>,
        replies: &ReplySender<DownloadRep>,
    ) -> Result<()> {
        let mut req = next(&mut requests).await?;
        let (user, place) = (self.user(req.user.take()), place_from(req.place.take())?);
        let counts = self.server.traffic.program(&user.client);
        let version = self.paths.hold_version(&user, &place).await?;
        let mut node = Some(node(&place.path(), &Some(version.attr().clone())));
        let mut reply = |parts: Vec<FilePart>| {
            let stored = parts.iter().filter(|part| part.object.is_some() || !part.data.is_empty());
            counts.read(stored.map(|part| part.len).sum());
            replies.send(Ok(DownloadRep { fail: None, node: node.take(), parts }))
        };
        while req.objects_max > 0 {
            self.paths.recheck(&version).await?;
            reply(self.parts(&version, &req)).await.map_err(disconnected)?;
            let more = requests.message().await.map_err(|status| to_error(&status))?;
            let Some(more) = more else { return Ok(()) };
            req = more;
        }
        let mut pieces = self.paths.send_version(version, req.off).pieces;
        while let Some(piece) = pieces.recv().await {
            reply(vec![part_of(piece?)]).await.map_err(disconnected)?;
        }
        reply(Vec::new()).await.map_err(disconnected)
    }

    fn parts(&self, version: &HeldVersion, req: &DownloadReq) -> Vec<FilePart> {
        let part = |extent: extent::Extent| match extent.source {
            Source::Hole => part_of(Piece::Hole(extent.range.len())),
            Source::Inline(data) => part_of(Piece::Data(data, None)),
            Source::Object(name, object_off) => FilePart {
                len: extent.range.len(),
                object: Some(object_to(name)),
                object_off,
                capability: self.capability(Right::Read, ObjectStore::text(name)),
                ..FilePart::default()
            },
        };
        version.page(req.off, req.objects_max as usize).into_iter().map(part).collect()
    }
}

fn part_of(piece: Piece) -> FilePart {
    let (len, data, crc) = match piece {
        Piece::Hole(len) => (len, Bytes::new(), None),
        Piece::Data(data, crc) => (data.len() as u64, data, crc),
    };
    let crc = crc.unwrap_or_else(|| crc32c::crc32c(&data));
    FilePart { len, data, crc, ..FilePart::default() }
}

async fn next<T>(requests: &mut Streaming<T>) -> Result<T> {
    let message = requests.message().await.map_err(|status| to_error(&status))?;
    message
        .ok_or_else(|| FsError::new(Code::Invalid, "the stream ended early; nothing was changed"))
}

fn disconnected<T>(_: T) -> FsError {
    FsError::new(Code::Unavailable, "the client has disconnected")
}
