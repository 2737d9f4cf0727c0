//! The client of `Paths.Upload`: cuts a file into objects and writes them concurrently.
//!
//! The bytes of an object stay in memory until the name server has found it in its stores.

use super::{Direct, Share, Task, reply};
use crate::client::piece::Piece;
use bytes::Bytes;
use dfs_core::extent::{Segment, Segmenter};
use dfs_core::limits::INLINE_MAX;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::object_from;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::{Node, ObjectName, StoreHeader, UploadRep, UploadReq};
use dfs_proto::{objects, status};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Streaming;
use tonic::transport::Channel;

/// Interval of the messages that keep the server from ending an upload as stalled.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// An upload that the server has accepted. Dropping it leaves the file unchanged.
pub struct Upload {
    share: Share,
    requests: mpsc::Sender<UploadReq>,
    replies: Streaming<UploadRep>,
    keepalive_at: Instant,
    /// The file offset up to which the server knows the file.
    announced: u64,
    /// The objects in flight, oldest first.
    writes: VecDeque<Write>,
}

/// A reserved object that is being written to the stores.
struct Write {
    object: Option<ObjectName>,
    bytes: Bytes,
    task: Task<()>,
}

impl Direct {
    /// Starts an upload. `None` if the server offers no direct access, or predates it.
    pub async fn upload(
        self: &Arc<Self>,
        mut paths: PathsClient<Channel>,
        header: StoreHeader,
    ) -> Result<Option<Upload>> {
        let (requests, stream) = mpsc::channel(1);
        // The queue is new and holds one message.
        let _ = requests.try_send(UploadReq { header: Some(header), ..UploadReq::default() });
        let started = async {
            let replies = paths.upload(ReceiverStream::new(stream)).await;
            let mut replies = replies.map_err(|s| status::to_error(&s))?.into_inner();
            let first = reply(&mut replies).await?;
            Ok::<_, FsError>((!first.use_store).then_some(replies))
        };
        match started.await {
            Ok(Some(replies)) => Ok(Some(Upload {
                share: Share::new(self),
                requests,
                replies,
                keepalive_at: Instant::now() + KEEPALIVE,
                announced: 0,
                writes: VecDeque::new(),
            })),
            Err(error) if error.code != Code::TooOld => Err(error),
            _ => {
                self.suspend();
                Ok(None)
            }
        }
    }
}

impl Upload {
    /// Sends the pieces, and commits the file when [`Piece::End`] arrives.
    pub async fn run(
        mut self,
        mut pieces: impl Stream<Item = Piece> + Unpin,
    ) -> Result<Option<Node>> {
        let mut segmenter = Segmenter::default();
        loop {
            let cut = || FsError::new(Code::Invalid, "the data ended early; nothing was changed");
            match pieces.next().await.ok_or_else(cut)? {
                Piece::Data(mut bytes) => {
                    while let Some(segment) = segmenter.add(&mut bytes) {
                        self.write(segment).await?;
                    }
                }
                Piece::Hole(len) => {
                    if let Some(segment) = segmenter.skip(len) {
                        self.write(segment).await?;
                    }
                }
                Piece::End => return Box::pin(self.commit(segmenter)).await,
            }
            if Instant::now() >= self.keepalive_at {
                self.send(UploadReq::default()).await?;
            }
        }
    }

    async fn commit(mut self, mut segmenter: Segmenter) -> Result<Option<Node>> {
        match segmenter.flush() {
            // The server keeps a short tail inline.
            Some(tail) if tail.range.len() <= INLINE_MAX => self.relay(tail).await?,
            Some(tail) => self.write(tail).await?,
            None => {}
        }
        while let Some(write) = self.writes.pop_front() {
            self.complete(write, UploadReq::default()).await?;
        }
        let hole_bytes = segmenter.end() - self.announced;
        Ok(self.call(UploadReq { hole_bytes, end: true, ..UploadReq::default() }).await?.node)
    }

    /// Starts writing a segment as an object, once the window has room.
    async fn write(&mut self, segment: Segment) -> Result<()> {
        if !self.share.0.is_usable().await {
            return self.relay(segment).await;
        }
        let Segment { range, bytes } = segment;
        let hole_bytes = range.start - std::mem::replace(&mut self.announced, range.end);
        let reserve = UploadReq { hole_bytes, reserve_bytes: range.len(), ..UploadReq::default() };
        let is_full = self.writes.len() >= self.share.window();
        let oldest = is_full.then(|| self.writes.pop_front()).flatten();
        let UploadRep { object, capability, .. } = match oldest {
            Some(oldest) => Box::pin(self.complete(oldest, reserve)).await?,
            None => self.call(reserve).await?,
        };
        let (direct, name, data) = (self.share.0.clone(), object_from(object)?, bytes.clone());
        let task = Task::spawn(async move { direct.stores.create(name, capability, data).await });
        self.writes.push_back(Write { object, bytes, task });
        Ok(())
    }

    /// Completes an object, through the name server if necessary. `next` shares the round trip,
    /// and its reply is returned.
    async fn complete(&mut self, write: Write, next: UploadReq) -> Result<UploadRep> {
        let Write { object, bytes, mut task } = write;
        let mut is_written = false;
        while !self.share.0.is_suspended() {
            if let Ok(result) = timeout_at(self.keepalive_at, task.join()).await {
                is_written = result.is_some();
                break;
            }
            self.send(UploadReq::default()).await?;
        }
        drop(task);
        if !is_written {
            self.share.0.suspend();
            return self.call(UploadReq { object, ..with_data(bytes, next) }).await;
        }
        let answer = self.call(UploadReq { object, ..next }).await?;
        if answer.is_missing {
            // From this host, the addresses of the stores lead to those of another cluster.
            self.share.0.suspend();
            self.call(UploadReq { object, ..with_data(bytes, UploadReq::default()) }).await?;
        }
        Ok(answer)
    }

    /// Sends a segment through the name server.
    async fn relay(&mut self, Segment { range, bytes }: Segment) -> Result<()> {
        let hole_bytes = range.start - std::mem::replace(&mut self.announced, range.end);
        if hole_bytes > 0 {
            self.send(UploadReq { hole_bytes, ..UploadReq::default() }).await?;
        }
        for chunk in objects::chunks(bytes) {
            self.send(with_data(chunk, UploadReq::default())).await?;
        }
        Ok(())
    }

    async fn call(&mut self, request: UploadReq) -> Result<UploadRep> {
        self.send(request).await?;
        reply(&mut self.replies).await
    }

    /// Queues a request. No reply is due at this point, so one that arrives is a failure.
    async fn send(&mut self, request: UploadReq) -> Result<()> {
        self.keepalive_at = Instant::now() + KEEPALIVE;
        tokio::select! {
            biased;
            Ok(()) = self.requests.send(request) => Ok(()),
            early = reply(&mut self.replies) => {
                early?;
                Err(FsError::new(Code::Invalid, "the server sent an unexpected reply"))
            }
        }
    }
}

fn with_data(data: Bytes, request: UploadReq) -> UploadReq {
    UploadReq { crc: crc32c::crc32c(&data), data, ..request }
}
