//! Cuts an upload into objects and writes them to the file stores concurrently.
//!
//! The bytes of an object stay in memory until the name server has found it in its stores.

use super::{DirectStores, Share};
use crate::client::data::task::Task;
use crate::client::data::upload_call::{Call, Part, with_data};
use bytes::Bytes;
use dfs_core::Result;
use dfs_core::extent::{Segment, Segmenter};
use dfs_core::limits::INLINE_MAX;
use dfs_proto::convert::object_from;
use dfs_proto::objects;
use dfs_proto::v1::{ObjectName, UploadRep, UploadReq};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::time::timeout_at;

/// The objects of one upload.
pub struct Upload {
    share: Share,
    segmenter: Segmenter,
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

impl Upload {
    /// For a call whose server offers direct access.
    pub fn new(direct: &Arc<DirectStores>) -> Upload {
        let (segmenter, writes) = Default::default();
        Upload { share: Share::new(direct), segmenter, announced: 0, writes }
    }

    /// Sends the next part of the file.
    pub async fn add(&mut self, call: &mut Call, part: Part) -> Result<()> {
        match part {
            Part::Data(mut bytes) => {
                while let Some(segment) = self.segmenter.add(&mut bytes) {
                    self.write(call, segment).await?;
                }
            }
            Part::Hole(len) => {
                if let Some(segment) = self.segmenter.skip(len) {
                    self.write(call, segment).await?;
                }
            }
            Part::Keep(keep_bytes) => {
                if let Some(segment) = self.segmenter.flush() {
                    self.write(call, segment).await?;
                }
                let hole_bytes = self.segmenter.end() - self.announced;
                self.segmenter.skip(keep_bytes);
                self.announced = self.segmenter.end();
                call.send(UploadReq { hole_bytes, keep_bytes, ..UploadReq::default() }).await?;
            }
        }
        Ok(())
    }

    /// Completes all objects. Returns the length of the hole at the end of the file.
    pub async fn finish(mut self, call: &mut Call) -> Result<u64> {
        match self.segmenter.flush() {
            // The server keeps a short tail inline.
            Some(tail) if tail.range.len() <= INLINE_MAX => self.relay(call, tail).await?,
            Some(tail) => self.write(call, tail).await?,
            None => {}
        }
        while let Some(write) = self.writes.pop_front() {
            self.complete(call, write, UploadReq::default()).await?;
        }
        Ok(self.segmenter.end() - self.announced)
    }

    /// Starts writing a segment as an object, once the window has room.
    async fn write(&mut self, call: &mut Call, segment: Segment) -> Result<()> {
        if !self.share.0.is_usable().await {
            return self.relay(call, segment).await;
        }
        let Segment { range, bytes } = segment;
        let hole_bytes = range.start - std::mem::replace(&mut self.announced, range.end);
        let reserve = UploadReq { hole_bytes, reserve_bytes: range.len(), ..UploadReq::default() };
        let is_full = self.writes.len() >= self.share.window();
        let oldest = is_full.then(|| self.writes.pop_front()).flatten();
        let UploadRep { object, capability, .. } = match oldest {
            Some(oldest) => Box::pin(self.complete(call, oldest, reserve)).await?,
            None => call.round_trip(reserve).await?,
        };
        let (direct, name, data) = (self.share.0.clone(), object_from(object)?, bytes.clone());
        let task = Task::spawn(async move {
            let slot = direct.window.transfer().slot(data.len() as u64).await;
            slot.end(direct.stores.create(name, capability, data).await)
        });
        self.writes.push_back(Write { object, bytes, task });
        Ok(())
    }

    /// Completes an object, through the name server if necessary. `next` shares the round trip,
    /// and its reply is returned.
    async fn complete(&self, call: &mut Call, write: Write, next: UploadReq) -> Result<UploadRep> {
        let Write { object, bytes, mut task } = write;
        let mut is_written = false;
        while !self.share.0.is_suspended() {
            if let Ok(result) = timeout_at(call.keepalive_at, task.join()).await {
                // The relay reports lasting errors.
                is_written = result.is_ok();
                break;
            }
            call.send(UploadReq::default()).await?;
        }
        drop(task);
        if !is_written {
            self.share.0.suspend();
            return call.round_trip(UploadReq { object, ..with_data(bytes, next) }).await;
        }
        let answer = call.round_trip(UploadReq { object, ..next }).await?;
        if answer.is_missing {
            // From this host, the addresses of the stores lead to those of another cluster.
            self.share.0.suspend();
            call.round_trip(UploadReq { object, ..with_data(bytes, UploadReq::default()) }).await?;
        }
        Ok(answer)
    }

    /// Sends a segment through the name server.
    async fn relay(&mut self, call: &mut Call, Segment { range, bytes }: Segment) -> Result<()> {
        let hole_bytes = range.start - std::mem::replace(&mut self.announced, range.end);
        if hole_bytes > 0 {
            call.send(UploadReq { hole_bytes, ..UploadReq::default() }).await?;
        }
        for chunk in objects::chunks(bytes) {
            call.send(with_data(chunk, UploadReq::default())).await?;
        }
        Ok(())
    }
}
