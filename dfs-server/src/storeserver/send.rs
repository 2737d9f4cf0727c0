//! Serves reads by name: a local object, or a whole file from whichever stores hold its data.

use super::names::{Name, objects_of};
use super::{FileStore, part_of};
use bytes::Bytes;
use dfs_core::extent::{Extent, ObjectName, Source, plan};
use dfs_core::limits::CHUNK;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::extents_from;
use dfs_proto::v1::{CopyHeader, ReadObjectRep};
use dfs_proto::{objects, v1};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The reply stream of a read.
pub type ReadSender = mpsc::Sender<ReadObjectRep>;

impl FileStore {
    /// Sends a header and then `len` bytes from `off`; 0 means to the end. For `replica`, see
    /// `ReadObjectReq`.
    pub async fn send(
        self: &Arc<Self>,
        name: &Name,
        (off, len): (u64, u64),
        replica: bool,
        to: &ReadSender,
    ) -> Result<()> {
        let part = |whole: u64| match len {
            0 => Range::new(off.min(whole), whole),
            len => Range::of_len(off, len).intersect(Range::new(0, whole)),
        };
        let known = self.local.copies.get(name)?;
        let was_deleted = known.as_ref().is_some_and(|copy| copy.tombstone);
        let copy = known.filter(|copy| !copy.tombstone);
        match (name, copy) {
            (Name::Object(object), Some(copy)) => {
                send_header(to, copy.version, copy.len).await;
                let range = part(copy.len);
                self.send_object(*object, range.start, range.len(), to).await
            }
            (Name::Object(_), None) => Err(absent(name)),
            (Name::File(_), Some(copy)) if replica && self.has_all_parts(&copy)? => {
                self.send_replica(&copy, part(copy.len), to).await
            }
            // Only the name server knows whether the file has changed since.
            (Name::File(path), copy) => match self.local.reporter.locate(path).await {
                Ok(file) => {
                    send_header(to, file.version, file.size).await;
                    let extents = extents_from(file.extents)?;
                    self.send_extents(&extents, part(file.size), to).await
                }
                Err(error) if error.code == Code::Unavailable && copy.is_some() => {
                    let copy = copy.ok_or_else(|| absent(name))?;
                    self.send_replica(&copy, part(copy.len), to).await
                }
                Err(error) if error.code == Code::Unavailable && was_deleted => Err(absent(name)),
                Err(error) => Err(error),
            },
        }
    }

    fn has_all_parts(&self, file: &v1::Copy) -> Result<bool> {
        for (object, _) in objects_of(&file.name, file.born, file.len) {
            if self.objects.content_len(object)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends a range of a file as it was written here.
    async fn send_replica(&self, file: &v1::Copy, range: Range, to: &ReadSender) -> Result<()> {
        send_header(to, file.born, file.len).await;
        let extent = |(object, range)| Extent { range, source: Source::Object(object, 0) };
        let extents: Vec<_> = objects_of(&file.name, file.born, file.len).map(extent).collect();
        self.send_extents(&extents, range, to).await
    }

    async fn send_extents(&self, extents: &[Extent], range: Range, to: &ReadSender) -> Result<()> {
        for extent in plan(extents, range) {
            let len = extent.range.len();
            match extent.source {
                Source::Inline(bytes) => send_bytes(bytes, to).await,
                Source::Object(object, off) => self.send_object(object, off, len, to).await?,
                Source::Hole => {
                    let zeros = Bytes::from(vec![0; CHUNK]);
                    for piece in Range::new(0, len).cut(CHUNK as u64) {
                        send_bytes(zeros.slice(..piece.len() as usize), to).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Sends a part of a local object. Returns the number of bytes sent before any corruption.
    async fn send_own(
        &self,
        object: ObjectName,
        off: u64,
        len: u64,
        to: &ReadSender,
    ) -> Result<u64> {
        let (objects, to) = (self.objects.clone(), to.clone());
        let read = self.local.threads.spawn_blocking(async move {
            let mut sent = 0;
            let send = |data: Bytes, crc| {
                sent += data.len() as u64;
                let rep = ReadObjectRep { data, crc, ..ReadObjectRep::default() };
                async { to.send(rep).await.is_ok() }
            };
            match objects.stream(object, off, len, send).await {
                Err(error) if error.code == Code::BadChecksum => Ok(sent),
                // A disconnected client counts as served.
                read => read.map(|()| len),
            }
        });
        read.await.map_err(|_| super::interrupted())?
    }

    /// Sends a part of an object, from here or from another store.
    async fn send_object(
        &self,
        object: ObjectName,
        off: u64,
        len: u64,
        to: &ReadSender,
    ) -> Result<()> {
        if self.objects.content_len(object)?.is_some() {
            let sent = self.send_own(object, off, len, to).await?;
            if sent == len {
                return Ok(());
            }
            // The rest is corrupt here: repair it from another replica.
            self.fetcher.repair_object(object).await?;
            return self.send_own(object, off + sent, len - sent, to).await.map(drop);
        }
        let found = self.local.reporter.find(object).await?;
        let mut last = absent(&Name::Object(object));
        for store in found.iter().filter(|store| **store != self.address) {
            let mut pieces = Vec::new();
            match objects::read(self.peers.to(store)?, part_of(object, off, len), &mut pieces).await
            {
                Ok(()) => {
                    for piece in pieces {
                        send_bytes(piece, to).await;
                    }
                    return Ok(());
                }
                // A store that is still listing its replicas is only a candidate.
                Err(error) if error.code == Code::NotFound => {}
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

fn absent(name: &Name) -> FsError {
    FsError::new(Code::NotFound, format!("{name} is not on this file store"))
}

async fn send_header(to: &ReadSender, version: u64, len: u64) {
    let header = Some(CopyHeader { version, len });
    // The client may have disconnected.
    let _ = to.send(v1::ReadObjectRep { header, ..ReadObjectRep::default() }).await;
}

async fn send_bytes(bytes: Bytes, to: &ReadSender) {
    for data in objects::chunks(bytes) {
        let crc = crc32c::crc32c(&data);
        // The client may have disconnected.
        let _ = to.send(ReadObjectRep { data, crc, ..ReadObjectRep::default() }).await;
    }
}
