//! The client of `Paths.Download`: reads the objects of a file concurrently, and returns their
//! bytes in order.

use super::{DirectStores, Share};
use crate::client::connection::{Connection, body};
use crate::client::data::piece::{Piece, check, reply};
use crate::client::data::task::Task;
use bytes::Bytes;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::object_from;
use dfs_proto::v1::{DownloadRep, DownloadReq, FilePart, Node, Place};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// A download in progress. The server holds the objects of its version until it is dropped.
pub struct Download {
    share: Share,
    requests: mpsc::Sender<DownloadReq>,
    replies: Streaming<DownloadRep>,
    /// The parts from `returned` to `listed`, in file order.
    parts: VecDeque<Part>,
    /// The number of objects in `parts`.
    objects: usize,
    returned: u64,
    listed: u64,
    end: u64,
    /// The name server sends the rest of the file.
    is_relayed: bool,
}

enum Part {
    Ready(Piece),
    Object(Task<Vec<Bytes>>),
}

impl Download {
    /// Starts a download of the part of `range` that the file has, and returns it with the file's
    /// node.
    pub async fn start(
        direct: &Arc<DirectStores>,
        connection: &Connection,
        place: Option<Place>,
        range: Range,
    ) -> Result<(Option<Node>, Download)> {
        let (share, (requests, stream)) = (Share::new(direct), mpsc::channel(1));
        // The queue is new and holds one message.
        let (user, objects_max) = (connection.user(), share.window() as u32);
        let _ = requests.try_send(DownloadReq { user, place, off: range.start, objects_max });
        let mut replies = body(connection.paths().download(ReceiverStream::new(stream)).await)?;
        let DownloadRep { node, parts, .. } = reply(&mut replies).await?;
        let size = node.as_ref().and_then(|node| node.attr.as_ref()).map_or(0, |attr| attr.size);
        let mut download = Download {
            share,
            requests,
            replies,
            parts: VecDeque::new(),
            objects: 0,
            returned: range.start,
            listed: range.start,
            end: size.clamp(range.start, range.end),
            is_relayed: false,
        };
        download.enqueue(parts)?;
        Ok((node, download))
    }

    /// Returns the next verified piece. Repeats [`Piece::End`] at the end.
    pub async fn piece(&mut self) -> Result<Piece> {
        loop {
            match self.parts.pop_front() {
                Some(Part::Ready(piece)) => {
                    self.returned += piece.length();
                    return Ok(piece);
                }
                Some(Part::Object(task)) => self.finish_read(task).await?,
                None if self.returned == self.end => return Ok(Piece::End),
                None => self.list_more().await?,
            }
        }
    }

    /// Puts the bytes of the first object at the head of the queue, or switches to the relay.
    async fn finish_read(&mut self, mut task: Task<Vec<Bytes>>) -> Result<()> {
        // Half of the window at a time, so that few round trips keep it filled.
        if self.objects <= self.share.window() / 2 && self.listed < self.end {
            self.list_more().await?;
        }
        // The relay reports lasting errors.
        let Ok(pieces) = task.join().await else {
            self.share.0.suspend();
            self.parts.clear();
            (self.objects, self.listed, self.is_relayed) = (0, self.returned, true);
            self.request(0).await;
            return Ok(());
        };
        self.objects -= 1;
        for data in pieces.into_iter().rev() {
            self.parts.push_front(Part::Ready(Piece::Data(data)));
        }
        Ok(())
    }

    async fn list_more(&mut self) -> Result<()> {
        if !self.is_relayed {
            self.request(self.share.window().saturating_sub(self.objects).max(1)).await;
        }
        let parts = reply(&mut self.replies).await?.parts;
        self.enqueue(parts)
    }

    async fn request(&mut self, objects_max: usize) {
        let (off, objects_max) = (self.listed, objects_max as u32);
        // If the call has ended, its next reply says why.
        let _ = self.requests.send(DownloadReq { off, objects_max, ..Default::default() }).await;
    }

    /// Queues parts. Their reads start now, while the capabilities are fresh.
    fn enqueue(&mut self, parts: Vec<FilePart>) -> Result<()> {
        let invalid = || FsError::new(Code::Invalid, "the server sent parts of a wrong length");
        let before = self.listed;
        for FilePart { len: whole, data, crc, object, object_off, capability } in parts {
            if self.listed == self.end {
                break;
            }
            let len = whole.min(self.end - self.listed);
            self.listed += len;
            self.parts.push_back(match object {
                Some(_) => {
                    let (direct, name) = (self.share.0.clone(), object_from(object)?);
                    self.objects += 1;
                    Part::Object(Task::spawn(async move {
                        let slot = direct.window.transfer().slot(len).await;
                        slot.end(direct.stores.read(name, capability, object_off, len).await)
                    }))
                }
                None if data.is_empty() => Part::Ready(Piece::Hole(len)),
                None if data.len() as u64 != whole => return Err(invalid()),
                None => {
                    check(&data, crc)?;
                    Part::Ready(Piece::Data(data.slice(..len as usize)))
                }
            });
        }
        (self.listed > before || self.listed == self.end).then_some(()).ok_or_else(invalid)
    }
}
