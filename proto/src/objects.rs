//! Transfers objects to and from a file store in checksummed pieces.

use crate::bulk::{CaptureResponse, MessageBody, WithBody};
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

/// Writes an object, without retries. Fails with `Unavailable` or the store's error.
pub async fn create(store: impl Into<Route>, header: ObjectHeader, bytes: Bytes) -> Result<()> {
    let Route { channel, link } = store.into();
    let header = ObjectHeader { len: bytes.len() as u64, ..header };
    let late = |_| FsError::new(Code::Unavailable, "writing an object timed out");
    let sent = Box::pin(send(channel, stream::iter(messages(header, bytes))));
    link.timeout(WRITE, sent).await.map_err(late)?
}

/// Writes an object to the first store of a chain, which forwards it to `rest`. Fails with `NoCopy`
/// if one of the stores cannot keep it.
pub async fn create_chained(
    first: impl Into<Route>,
    rest: &[String],
    header: ObjectHeader,
    bytes: Bytes,
) -> Result<()> {
    let header = ObjectHeader { chain: rest.to_vec(), ..header };
    let written = create(first, header, bytes).await;
    written.map_err(|error| FsError::new(error.code.in_chain(0), error.message))
}

/// The header for writing an object with the replica version `version`.
pub fn header(name: ObjectName, version: u64) -> ObjectHeader {
    ObjectHeader { name: Some(object_to(name)), version, ..ObjectHeader::default() }
}

/// Streams the messages of a write to a store and waits for its reply.
pub async fn send(
    store: Channel,
    messages: impl Stream<Item = CreateObjectReq> + Send + Unpin + 'static,
) -> Result<()> {
    // The generated client makes a body of its own, which is replaced.
    let channel = WithBody::new(store, MessageBody::request(messages));
    let mut store = FileStoreClient::new(channel).max_decoding_message_size(MESSAGE_MAX);
    let sent = store.create(stream::empty()).await;
    sent.map_err(|s| status::to_error(&s))?.into_inner().into_result().map(drop)
}

/// Reads a range, without retries, and appends to `pieces` as data arrives. Fails with
/// `Unavailable`, `BadChecksum` or the store's error.
pub async fn read(
    store: impl Into<Route>,
    request: ReadObjectReq,
    pieces: &mut Vec<Bytes>,
) -> Result<()> {
    let mut wanted = request.len;
    let mut reading = ObjectReader::start(store, request).await?;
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

/// Succeeds if a store answers a request. Fails with `Unavailable` or the store's refusal.
pub async fn probe(store: impl Into<Route>) -> Result<()> {
    let reply = async { ObjectReader::start(store, ReadObjectReq::default()).await?.next().await };
    match reply.await {
        // The empty request names no object.
        Err(FsError { code: Code::Invalid | Code::NotFound, .. }) | Ok(_) => Ok(()),
        Err(error) => Err(error),
    }
}

/// A read in progress.
pub struct ObjectReader {
    pieces: crate::bulk::MessageReader<ReadObjectRep>,
    /// The link that carries it.
    pub link: Link,
    /// The replica's header, once it has arrived for a read by name.
    pub header: Option<CopyHeader>,
}

impl ObjectReader {
    /// Sends the read request.
    pub async fn start(store: impl Into<Route>, request: ReadObjectReq) -> Result<ObjectReader> {
        let late = |_| FsError::new(Code::Unavailable, "reading an object timed out");
        let Route { channel, link } = store.into();
        let (channel, body) = CaptureResponse::new(channel);
        let mut store = FileStoreClient::new(channel);
        let accepted = link.timeout(PIECE, Box::pin(store.read(request))).await.map_err(late)?;
        accepted.map_err(|s| status::to_error(&s))?;
        Ok(ObjectReader { pieces: body.received(MESSAGE_MAX), link, header: None })
    }

    /// The next verified piece; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let late = |_| FsError::new(Code::Unavailable, "reading an object timed out");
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
                let text = "a piece of an object was corrupted in transit";
                return Err(FsError::new(Code::BadChecksum, text));
            }
            return Ok(Some(piece.data));
        }
    }
}

/// The messages of one attempt, built lazily.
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

/// Splits bytes into pieces that each fit a message.
pub fn chunks(mut bytes: Bytes) -> impl Iterator<Item = Bytes> + Send + Unpin {
    std::iter::from_fn(move || {
        let len = bytes.len().min(CHUNK);
        (len > 0).then(|| bytes.split_to(len))
    })
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::{ObjectReader as Reading, create_chained as create_along};

#[test]
fn chunks_cut_at_the_size_of_a_message() {
    let piece = Bytes::from(vec![1; CHUNK * 2 + 1]);
    assert_eq!(chunks(piece).map(|c| c.len()).collect::<Vec<_>>(), [CHUNK, CHUNK, 1]);
    assert_eq!(chunks(Bytes::new()).count(), 0);
}
