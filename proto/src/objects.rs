//! Objects on their way to a file store and back, in pieces that are checked.

use crate::bulk::{Keeping, Sending, WithBody};
use crate::call::Reply;
use crate::convert::object_to;
use crate::link::{Link, Route};
use crate::status;
use crate::v1::file_store_client::FileStoreClient;
use crate::v1::{CopyHeader, CreateObjectReq, ObjectHeader, ReadObjectRep, ReadObjectReq};
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::limits::{CHUNK, MESSAGE_MAX};
use dfs_core::{Code, FsError, Result};
use std::time::Duration;
use tonic::codegen::tokio_stream::{self as stream, Stream};
use tonic::transport::Channel;

/// The write of an object is repeated after this time without progress.
const WRITE: Duration = Duration::from_secs(60);
/// A read fails after this time without progress.
const PIECE: Duration = Duration::from_secs(10);

/// Writes an object once. Errors: `Unavailable` if nobody answers, those of the store.
pub async fn create(store: impl Into<Route>, header: ObjectHeader, bytes: Bytes) -> Result<()> {
    let Route { channel, link } = store.into();
    let header = ObjectHeader { len: bytes.len() as u64, ..header };
    let late = |_| FsError::new(Code::Unavailable, "no answer to an object in time");
    let sent = Box::pin(send(channel, stream::iter(messages(header, bytes))));
    link.timeout(WRITE, sent).await.map_err(late)?
}

/// The same to the first of some stores, which passes it on along the rest.
/// Fails with `NoCopy` if one of them cannot keep it.
pub async fn create_along(
    first: impl Into<Route>,
    rest: &[String],
    header: ObjectHeader,
    bytes: Bytes,
) -> Result<()> {
    let header = ObjectHeader { chain: rest.to_vec(), ..header };
    let written = create(first, header, bytes).await;
    written.map_err(|error| FsError::new(error.code.in_chain(0), error.message))
}

/// What is said before the bytes of an object. `version`: the number of the copies.
pub fn header(name: ObjectName, version: u64) -> ObjectHeader {
    ObjectHeader { name: Some(object_to(name)), version, ..ObjectHeader::default() }
}

/// Writes what comes as messages, until their end.
pub async fn send(
    store: Channel,
    messages: impl Stream<Item = CreateObjectReq> + Send + Unpin + 'static,
) -> Result<()> {
    // The generated client makes a body of its own, which is replaced.
    let channel = WithBody::new(store, Sending::request(messages));
    let mut store = FileStoreClient::new(channel).max_decoding_message_size(MESSAGE_MAX);
    let sent = store.create(stream::empty()).await;
    sent.map_err(|s| status::to_error(&s))?.into_inner().into_result().map(drop)
}

/// Reads once what is asked for, and adds it to `pieces` as it comes. Errors: `Unavailable` if nobody answers,
/// those of the store, `BadChecksum`.
pub async fn read(
    store: impl Into<Route>,
    request: ReadObjectReq,
    pieces: &mut Vec<Bytes>,
) -> Result<()> {
    let mut wanted = request.len;
    let mut reading = Reading::start(store, request).await?;
    while wanted > 0 {
        let cut = || FsError::new(Code::Unavailable, "an object ended early");
        let piece = reading.next().await?.ok_or_else(cut)?;
        let len = piece.len() as u64;
        if len == 0 || len > wanted {
            return Err(FsError::new(Code::Invalid, "a piece of an object has a wrong length"));
        }
        wanted -= len;
        pieces.push(piece);
    }
    Ok(())
}

/// Something that is being read.
pub struct Reading {
    pieces: crate::bulk::Receiving<ReadObjectRep>,
    /// The link over which it comes.
    pub link: Link,
    /// What it is, if it was asked for by name and its first piece has come.
    pub header: Option<CopyHeader>,
}

impl Reading {
    /// Asks for it.
    pub async fn start(store: impl Into<Route>, request: ReadObjectReq) -> Result<Reading> {
        let late = |_| FsError::new(Code::Unavailable, "no piece of an object in time");
        let Route { channel, link } = store.into();
        let (channel, body) = Keeping::new(channel);
        let mut store = FileStoreClient::new(channel);
        let accepted = link.timeout(PIECE, Box::pin(store.read(request))).await.map_err(late)?;
        accepted.map_err(|s| status::to_error(&s))?;
        Ok(Reading { pieces: body.received(MESSAGE_MAX), link, header: None })
    }

    /// The next piece; none: that was all.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let late = |_| FsError::new(Code::Unavailable, "no piece of an object in time");
        loop {
            let piece = self.link.timeout(PIECE, self.pieces.message()).await.map_err(late)?;
            let piece = piece.map_err(|s| status::to_error(&s))?;
            let Some(piece) = piece.map(Reply::into_result).transpose()? else { return Ok(None) };
            if piece.header.is_some() {
                self.header = piece.header;
                if piece.data.is_empty() {
                    continue;
                }
            }
            if crc32c::crc32c(&piece.data) != piece.crc {
                let text = "a piece of an object was damaged on the way";
                return Err(FsError::new(Code::BadChecksum, text));
            }
            return Ok(Some(piece.data));
        }
    }
}

/// The messages of one attempt, made as they are sent.
fn messages(
    header: ObjectHeader,
    bytes: Bytes,
) -> impl Iterator<Item = CreateObjectReq> + Send + Unpin + 'static {
    let mut header = Some(header);
    chunks(bytes).map(move |data| CreateObjectReq {
        header: header.take(),
        crc: crc32c::crc32c(&data),
        data,
    })
}

/// Cuts bytes at the size of a message.
pub fn chunks(mut bytes: Bytes) -> impl Iterator<Item = Bytes> + Send + Unpin {
    std::iter::from_fn(move || {
        let len = bytes.len().min(CHUNK);
        (len > 0).then(|| bytes.split_to(len))
    })
}

#[test]
fn chunks_cut_at_the_size_of_a_message() {
    let piece = Bytes::from(vec![1; CHUNK * 2 + 1]);
    assert_eq!(chunks(piece).map(|c| c.len()).collect::<Vec<_>>(), [CHUNK, CHUNK, 1]);
    assert_eq!(chunks(Bytes::new()).count(), 0);
}
