//! Streams file data to and from the server.

use super::direct::Download;
use super::piece::{Piece, check};
use super::{Client, Entry, entry_of, with_grace_retries};
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use dfs_core::limits::INLINE_MAX;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError};
use dfs_proto::call::Reply;
use dfs_proto::v1::{FetchRep, FetchReq, Node, Place, StoreHeader, StoreReq, place};
use dfs_proto::{convert, status};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Maximum number of pieces that are read ahead to find out whether a file is large.
const PEEK_MAX: usize = 64;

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
    source: Source,
}

/// The call that delivers a download.
enum Source {
    Relayed(Box<Fetch>),
    Direct(Box<Download>),
}

/// A `Paths.Fetch` in progress.
struct Fetch {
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
        let (node, source) = with_grace_retries(|| self.start_download(path.place())).await?;
        Ok(Content { entry: entry_of(node)?, path: path.clone(), source })
    }

    async fn start_download(&self, place: Place) -> dfs_core::Result<(Option<Node>, Source)> {
        let (user, place) = (Some(self.user.clone()), Some(place));
        let mut direct = self.direct.as_ref().filter(|direct| !direct.is_suspended());
        loop {
            let (user, place, prefers_download) = (user.clone(), place.clone(), direct.is_some());
            let request = FetchReq { user, place, prefers_download, ..FetchReq::default() };
            let reply = self.paths.clone().fetch(request.clone()).await;
            let mut stream = reply.map_err(|s| status::to_error(&s))?.into_inner();
            let mut first = message(&mut stream).await?;
            let Some(direct) = direct.take().filter(|_| first.use_download) else {
                let node = first.node.take();
                let fetch = Fetch { stream, first: Some(first), ended: false };
                return Ok((node, Source::Relayed(Box::new(fetch))));
            };
            if direct.is_usable().await {
                let file = (request.user, request.place);
                let (node, download) = Download::start(direct, self.paths.clone(), file).await?;
                return Ok((node, Source::Direct(Box::new(download))));
            }
        }
    }

    /// Replaces a file's data with `pieces`, atomically when [`Piece::End`] arrives. If the channel
    /// closes before that, the file is unchanged.
    pub async fn store(
        &self,
        path: &TreePath,
        header: Header,
        mut pieces: mpsc::Receiver<Piece>,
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
        let (direct, mut first) = (self.direct.as_ref().filter(|d| !d.is_suspended()), Vec::new());
        let upload = match direct {
            Some(direct) if peek(&mut pieces, &mut first).await => {
                Box::pin(direct.upload(self.paths.clone(), header.clone())).await?
            }
            _ => None,
        };
        let pieces = tokio_stream::iter(first).chain(ReceiverStream::new(pieces));
        if let Some(upload) = upload {
            return entry_of(Box::pin(upload.run(pieces)).await?);
        }
        let header = StoreReq { header: Some(header), ..StoreReq::default() };
        let requests = tokio_stream::once(header).chain(pieces.map(to_wire));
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
        match &mut self.source {
            Source::Relayed(fetch) => fetch.piece().await,
            Source::Direct(download) => download.piece().await,
        }
    }
}

impl Fetch {
    async fn piece(&mut self) -> dfs_core::Result<Piece> {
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

/// Receives the first pieces, and returns whether the file is too large to be stored inline.
async fn peek(pieces: &mut mpsc::Receiver<Piece>, first: &mut Vec<Piece>) -> bool {
    let mut bytes = 0;
    while bytes <= INLINE_MAX && first.len() < PEEK_MAX {
        first.push(match pieces.recv().await {
            Some(Piece::Data(data)) => {
                bytes += data.len() as u64;
                Piece::Data(data)
            }
            Some(piece) => piece,
            None => return false,
        });
        if first.last() == Some(&Piece::End) {
            return false;
        }
    }
    true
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
        let sent = to_wire(Piece::Data(bytes::Bytes::from_static(b"abc")));
        check(&sent.data, sent.crc.unwrap()).unwrap();
        assert_eq!(check(b"abd", sent.crc.unwrap()).unwrap_err().code, Code::BadChecksum);
    }
}
