//! Streams file data to and from the server.

use super::{Client, Entry, entry_of, with_grace_retries};
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError};
use dfs_proto::call::Reply;
use dfs_proto::v1::{FetchRep, FetchReq, Place, StoreHeader, StoreReq, place};
use dfs_proto::{convert, status};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::codegen::Bytes;

/// One piece of a file. Pieces are sent in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// The next bytes.
    Data(Bytes),
    /// A hole of this many bytes.
    Hole(u64),
    /// The end of the file. A stream without it is incomplete.
    End,
}

/// The attributes and preconditions of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Permissions, if the file is new.
    pub mode: u32,
    /// Modification time.
    pub mtime: Timestamp,
    /// The version to replace: 0 if the file must not exist, `None` for any version.
    pub if_version: Option<u64>,
    /// The inode number of an existing file that has never had any data.
    pub empty: Option<u64>,
}

/// A download of one consistent version of a file.
pub struct Content {
    /// The attributes of that version.
    pub entry: Entry,
    path: TreePath,
    stream: Streaming<FetchRep>,
    /// The first reply, which carried `entry` and may also carry data.
    first: Option<FetchRep>,
    ended: bool,
}

impl Client {
    /// Starts downloading a file.
    pub async fn fetch(&self, path: &TreePath) -> Result<Content> {
        self.content(path).await.map_err(|error| Failure::of_server(path, &error))
    }

    /// Like [`Client::fetch`], but returns the server's error.
    pub async fn content(&self, path: &TreePath) -> dfs_core::Result<Content> {
        let (user, place) = (Some(self.user.clone()), Some(path.place()));
        let request = FetchReq { user, place, ..FetchReq::default() };
        let begun = with_grace_retries(|| {
            let (mut paths, request) = (self.paths.clone(), request.clone());
            async move {
                let reply = paths.fetch(request).await.map_err(|s| status::to_error(&s))?;
                let mut stream = reply.into_inner();
                let first = message(&mut stream).await?;
                Ok((stream, first))
            }
        });
        let (stream, mut first) = begun.await?;
        let entry = entry_of(first.node.take())?;
        Ok(Content { entry, path: path.clone(), stream, first: Some(first), ended: false })
    }

    /// Replaces a file's data with `pieces`, atomically when [`Piece::End`] arrives. If the channel
    /// closes before that, the file is unchanged.
    pub async fn store(
        &self,
        path: &TreePath,
        header: Header,
        pieces: mpsc::Receiver<Piece>,
    ) -> dfs_core::Result<Entry> {
        let header = StoreHeader {
            user: Some(self.user.clone()),
            place: Some(match header.empty {
                Some(ino) => Place { at: Some(place::At::FileId(ino)) },
                None => path.place(),
            }),
            mode: Some(header.mode),
            mtime: Some(convert::time_to(header.mtime)),
            if_version: header.if_version,
            lock: String::new(),
        };
        let first = StoreReq { header: Some(header), ..StoreReq::default() };
        let requests = tokio_stream::once(first).chain(ReceiverStream::new(pieces).map(to_wire));
        let reply = self.paths.clone().store(requests).await.map_err(|s| status::to_error(&s))?;
        entry_of(reply.into_inner().into_result()?.node)
    }
}

impl Content {
    /// Returns the next piece after verifying its checksum. Repeats [`Piece::End`] at the end.
    pub async fn next(&mut self) -> Result<Piece> {
        self.piece().await.map_err(|error| Failure::of_server(&self.path, &error))
    }

    /// Like [`Content::next`], but returns the server's error.
    pub async fn piece(&mut self) -> dfs_core::Result<Piece> {
        while !self.ended {
            let reply = match self.first.take() {
                Some(first) => first,
                None => message(&mut self.stream).await?,
            };
            self.ended = reply.end;
            if !reply.data.is_empty() {
                check(&reply.data, reply.crc)?;
                return Ok(Piece::Data(reply.data));
            }
            if reply.hole_bytes > 0 {
                return Ok(Piece::Hole(reply.hole_bytes));
            }
        }
        Ok(Piece::End)
    }
}

async fn message(stream: &mut Streaming<FetchRep>) -> dfs_core::Result<FetchRep> {
    let message = stream.message().await.map_err(|s| status::to_error(&s))?;
    let cut = || FsError::new(Code::Unavailable, "the download ended prematurely");
    message.ok_or_else(cut)?.into_result()
}

fn check(data: &[u8], crc: u32) -> dfs_core::Result<()> {
    match crc32c::crc32c(data) == crc {
        true => Ok(()),
        false => Err(FsError::new(Code::BadChecksum, "data was corrupted in transit")),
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

    #[test]
    fn corrupt_piece_is_rejected() {
        let sent = to_wire(Piece::Data(Bytes::from_static(b"abc")));
        check(&sent.data, sent.crc.unwrap()).unwrap();
        assert_eq!(check(b"abd", sent.crc.unwrap()).unwrap_err().code, Code::BadChecksum);
    }
}
