//! Sends the data of an upload in concurrent calls. The server lets one call have only 1 MiB in
//! flight, which does not fill a long link.

use super::upload_call::{Call, Part};
use crate::client::connection::decode;
use crate::failure::joined;
use bytes::Bytes;
use dfs_core::limits::CHUNK;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::transfers_client::TransfersClient;
use dfs_proto::v1::{SendPartReq, UploadRep, UploadReq};
use dfs_proto::window::Transfer;
use std::pin::pin;
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// The parts of one upload. Dropping it cancels those in flight.
pub struct Parts {
    server: TransfersClient<Channel>,
    upload: Bytes,
    transfer: Transfer,
    buffer: Vec<u8>,
    sent: u64,
    running: JoinSet<Result<()>>,
}

impl Parts {
    /// For the upload whose first reply has named it.
    pub fn new(server: TransfersClient<Channel>, upload: Bytes, transfer: Transfer) -> Parts {
        Parts { server, upload, transfer, buffer: Vec::new(), sent: 0, running: JoinSet::new() }
    }

    /// Sends the next bytes of the file.
    pub async fn add(&mut self, call: &mut Call, part: Part) -> Result<()> {
        let Part::Data(mut data) = part else {
            self.flush(call).await?;
            return call.relay(part).await;
        };
        while !data.is_empty() {
            let len = data.len().min(CHUNK - self.buffer.len());
            self.buffer.extend_from_slice(&data.split_to(len));
            if self.buffer.len() == CHUNK {
                self.flush(call).await?;
            }
        }
        Ok(())
    }

    /// Sends the buffered bytes as one part, once the window has room.
    async fn flush(&mut self, call: &mut Call) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let data = Bytes::from(std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK)));
        let slot = self.transfer.slot_beside(data.len() as u64, &mut self.running, joined).await;
        let slot = match slot {
            // If the upload has ended, its own reply has the reason.
            Err(FsError { code: Code::Stale, .. }) => return Err(call.failure().await),
            slot => slot?,
        };
        self.sent += 1;
        let (upload, crc) = (self.upload.clone(), crc32c::crc32c(&data));
        let request = SendPartReq { upload, number: self.sent, data, crc };
        let mut server = self.server.clone();
        self.running.spawn(dfs_threads::boxed(async move {
            let reply = server.send_part(request).await;
            slot.end(decode(reply)).map(drop)
        }));
        call.send(UploadReq { part: self.sent, ..UploadReq::default() }).await
    }

    /// Sends the rest of the data and the `last` request, and returns its reply.
    pub async fn finish(mut self, call: &mut Call, last: UploadReq) -> Result<UploadRep> {
        self.flush(call).await?;
        let mut reply = pin!(call.round_trip(last));
        loop {
            tokio::select! {
                biased;
                reply = &mut reply => return reply,
                Some(ended) = self.running.join_next() => match joined(ended) {
                    Err(error) if error.code != Code::Stale => return Err(error),
                    _ => {}
                },
            }
        }
    }
}
