//! One call of `Paths.Upload`.

use super::piece::reply;
use crate::client::connection::body;
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::blocks::{self, Digest};
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::{UploadRep, UploadReq};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

/// Interval of the messages that keep the server from ending an upload as stalled.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// Consecutive bytes of an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// New bytes.
    Data(Bytes),
    /// A hole of this many bytes.
    Hole(u64),
    /// This many bytes are those of the base.
    Keep(u64),
}

/// An upload that the server has accepted. Dropping it leaves the file unchanged.
pub struct Call {
    requests: mpsc::Sender<UploadReq>,
    replies: Streaming<UploadRep>,
    /// When the next message is due.
    pub keepalive_at: Instant,
}

impl Call {
    /// Sends the first message, and returns the first reply.
    pub async fn start(
        mut paths: PathsClient<Channel>,
        first: UploadReq,
    ) -> Result<(Call, UploadRep)> {
        let (requests, stream) = mpsc::channel(1);
        // The queue is new and holds one message.
        let _ = requests.try_send(first);
        let mut replies = body(paths.upload(ReceiverStream::new(stream)).await)?;
        let accepted = reply(&mut replies).await?;
        Ok((Call { requests, replies, keepalive_at: Instant::now() + KEEPALIVE }, accepted))
    }

    /// Receives the digests of the base that the first reply has announced.
    pub async fn base(&mut self, accepted: &UploadRep) -> Result<Vec<Digest>> {
        let (count, mut all) = (blocks::count(accepted.base_bytes, accepted.block_bytes)?, vec![]);
        while all.len() < count {
            all.extend_from_slice(blocks::decode(&reply(&mut self.replies).await?.digests)?);
        }
        Ok(all)
    }

    /// Sends a part of the file through the name server.
    pub async fn relay(&mut self, part: Part) -> Result<()> {
        self.send(match part {
            Part::Data(data) => with_data(data, UploadReq::default()),
            Part::Hole(hole_bytes) => UploadReq { hole_bytes, ..UploadReq::default() },
            Part::Keep(keep_bytes) => UploadReq { keep_bytes, ..UploadReq::default() },
        })
        .await
    }

    /// Sends a request that has a reply.
    pub async fn round_trip(&mut self, request: UploadReq) -> Result<UploadRep> {
        self.send(request).await?;
        reply(&mut self.replies).await
    }

    /// Waits for the reason why the server has ended the upload.
    pub async fn failure(&mut self) -> FsError {
        unexpected(reply(&mut self.replies).await)
    }

    /// Queues a request. No reply is due at this point, so one that arrives is a failure.
    pub async fn send(&mut self, request: UploadReq) -> Result<()> {
        self.keepalive_at = Instant::now() + KEEPALIVE;
        tokio::select! {
            biased;
            Ok(()) = self.requests.send(request) => Ok(()),
            early = reply(&mut self.replies) => Err(unexpected(early)),
        }
    }
}

fn unexpected(reply: Result<UploadRep>) -> FsError {
    let unexpected = || FsError::new(Code::Invalid, "the server sent an unexpected reply");
    reply.err().unwrap_or_else(unexpected)
}

/// Adds data and its checksum to a request.
pub fn with_data(data: Bytes, request: UploadReq) -> UploadReq {
    UploadReq { crc: crc32c::crc32c(&data), data, ..request }
}
