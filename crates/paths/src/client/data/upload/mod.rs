//! Sends a file to the server. A small one takes one round trip with `Paths.Store`. A larger one
//! uses `Paths.Upload`, which can skip unchanged blocks, resume, and reach the file stores.

mod announcement;
mod delta;

pub use announcement::Announcement;

use super::Transfers;
use super::direct::Upload;
use super::parts::Parts;
use super::upload_call::{Call, Part};
use crate::client::connection::decode;
use crate::client::{DELTA_MIN, Entry, Piece, Retries, entry_of};
use crate::path::TreePath;
use delta::Delta;
use dfs_core::limits::INLINE_MAX;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert;
use dfs_proto::v1::{Node, Place, StoreHeader, StoreReq, UploadRep, UploadReq, place};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

/// A shorter file is sent in the stream of its upload.
const PARTS_MIN: u64 = 32 << 20;

/// The attributes and preconditions of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The length of all pieces.
    pub size: u64,
    /// Permissions, if the file is new.
    pub mode: u32,
    /// Modification time.
    pub mtime: Timestamp,
    /// The version to replace: 0 if the file must not exist, `None` for any version.
    pub if_version: Option<u64>,
    /// The inode number of an existing file that has never had any data.
    pub empty: Option<u64>,
}

impl Transfers {
    /// Replaces a file's data with `pieces`, atomically when [`Piece::End`] arrives. If the channel
    /// closes before that, the file is unchanged. `retries` learns how far the attempts have come.
    pub async fn store(
        &self,
        path: &TreePath,
        header: Header,
        pieces: mpsc::Receiver<Piece>,
        retries: &Retries,
    ) -> Result<Entry> {
        self.store_announced(path, header, None, pieces, retries).await
    }

    /// Like [`store`](Transfers::store). If an announced file cannot fit, it fails before the server
    /// gives up any history.
    pub async fn store_announced(
        &self,
        path: &TreePath,
        header: Header,
        announced: Option<Announcement>,
        pieces: mpsc::Receiver<Piece>,
        retries: &Retries,
    ) -> Result<Entry> {
        let (size, header) = (header.size, self.store_header(path, header));
        let direct = self.direct.as_ref().filter(|direct| !direct.is_suspended());
        if size < DELTA_MIN && (size <= INLINE_MAX || direct.is_none()) {
            return entry_of(Box::pin(self.store_whole(header, pieces)).await?);
        }
        let size = if size < DELTA_MIN { 0 } else { size };
        let data_bytes = announced.as_ref().map_or(0, |it| it.data_bytes);
        let first =
            UploadReq { header: Some(header.clone()), size, data_bytes, ..UploadReq::default() };
        let started = match Box::pin(Call::start(self.connection.paths(), first)).await {
            Err(error) if error.code == Code::TooOld => None,
            started => Some(started?),
        };
        let has_stores = started.as_ref().is_some_and(|(_, accepted)| !accepted.use_store);
        direct.filter(|_| !has_stores).inspect(|direct| direct.suspend());
        // Parts fill a long link, but a lost connection loses all that are in flight.
        let is_worthwhile = size >= PARTS_MIN && !retries.has_begun();
        let secret = started.as_ref().map(|(_, accepted)| accepted.upload.clone());
        let secret = secret.filter(|secret| is_worthwhile && !secret.is_empty());
        let parts =
            self.direct.as_ref().zip(secret).map(|(direct, secret)| {
                Parts::new(self.service(), secret, direct.window.transfer())
            });
        let upload = direct.filter(|_| has_stores).map(Upload::new);
        entry_of(match started.filter(|(_, accepted)| has_stores || accepted.block_bytes > 0) {
            Some((call, accepted)) => {
                Box::pin(self.upload((call, accepted), announced, upload, parts, pieces, retries))
                    .await?
            }
            None => Box::pin(self.store_whole(header, pieces)).await?,
        })
    }

    fn store_header(&self, path: &TreePath, header: Header) -> StoreHeader {
        StoreHeader {
            user: self.connection.user(),
            place: Some(match header.empty {
                Some(ino) => Place { at: Some(place::At::FileId(ino)) },
                None => path.place(),
            }),
            mode: Some(header.mode),
            mtime: Some(convert::time_to(header.mtime)),
            if_version: header.if_version,
            lock: String::new(),
        }
    }

    async fn store_whole(
        &self,
        header: StoreHeader,
        pieces: mpsc::Receiver<Piece>,
    ) -> Result<Option<Node>> {
        let pacers = self.pacers.clone();
        let pieces = ReceiverStream::new(pieces).then(move |piece| {
            let (pacers, request) = (pacers.clone(), to_wire(piece));
            async move {
                pacers.up.pace(request.data.len()).await;
                request
            }
        });
        let header = StoreReq { header: Some(header), ..StoreReq::default() };
        let reply = self.connection.paths().store(tokio_stream::once(header).chain(pieces)).await;
        Ok(decode(reply)?.node)
    }

    async fn upload(
        &self,
        (mut call, accepted): (Call, UploadRep),
        announced: Option<Announcement>,
        mut direct: Option<Upload>,
        mut parts: Option<Parts>,
        mut pieces: mpsc::Receiver<Piece>,
        retries: &Retries,
    ) -> Result<Option<Node>> {
        let mut base = Vec::new();
        if accepted.block_bytes > 0 {
            retries.reached(accepted.resumed_bytes);
            base = call.base(&accepted).await?;
        }
        if let Some(announced) = announced.filter(|_| accepted.is_space_short && !base.is_empty()) {
            Box::pin(announced.send_changed(&mut call, base.clone(), accepted.block_bytes)).await?;
        }
        let (mut delta, mut is_complete) = (Delta::new(base, accepted.block_bytes), false);
        while !is_complete {
            let cut = || FsError::new(Code::Invalid, "the data ended early; nothing was changed");
            let piece = pieces.recv().await.ok_or_else(cut)?;
            is_complete = piece == Piece::End;
            for part in delta.add(piece) {
                if let Part::Data(data) = &part {
                    self.pacers.up.pace(data.len()).await;
                }
                match (&mut direct, &mut parts) {
                    (Some(direct), _) => Box::pin(direct.add(&mut call, part)).await?,
                    (None, Some(parts)) => Box::pin(parts.add(&mut call, part)).await?,
                    (None, None) => call.relay(part).await?,
                }
            }
            if Instant::now() >= call.keepalive_at {
                call.send(UploadReq::default()).await?;
            }
        }
        let mut last = UploadReq { end: true, digest: delta.file_digest(), ..UploadReq::default() };
        if let Some(direct) = direct {
            last.hole_bytes = Box::pin(direct.finish(&mut call)).await?;
        }
        match parts {
            Some(parts) => Ok(Box::pin(parts.finish(&mut call, last)).await?.node),
            None => Ok(call.round_trip(last).await?.node),
        }
    }
}

fn to_wire(piece: Piece) -> StoreReq {
    let blank = StoreReq::default();
    match piece {
        Piece::Data(data) => StoreReq { crc: Some(crc32c::crc32c(&data)), data, ..blank },
        Piece::Hole(hole_bytes) => StoreReq { hole_bytes, ..blank },
        Piece::End => StoreReq { end: true, ..blank },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::data::piece::check;

    #[test]
    fn corrupt_piece_is_rejected() {
        let sent = to_wire(Piece::Data(bytes::Bytes::from_static(b"abc")));
        check(&sent.data, sent.crc.unwrap()).unwrap();
        assert_eq!(check(b"abd", sent.crc.unwrap()).unwrap_err().code, Code::BadChecksum);
    }
}
