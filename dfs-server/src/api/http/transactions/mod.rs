//! Transactions as JSON documents (PROTOCOL 7).

mod reply;
mod request;

use super::Http;
use super::conditions::etag;
use super::document::document;
use super::response::{Answer, json_text};
use super::url::{self, NoQuery};
use crate::nameserver::op::{Condition, Expected};
use crate::paths::{Part, Parts, Piece, Place};
use axum::body::{Body, HttpBody};
use axum::extract::State;
use dfs_core::attr::Attr;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use futures_util::stream;
use request::{Document, Request};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// The size limit of a document, and of the files in one reply. The gRPC service has none.
const WHOLE_MAX: usize = 64 << 20;
/// The number of attempts when other clients change the files being read.
const TRIES: usize = 8;
/// Bytes of memory for all documents in flight, and the most that one of them is charged.
const DOCUMENTS_MEMORY: usize = 512 << 20;
const DOCUMENT_MEMORY: u64 = 448 << 20;
/// Bytes of memory that one byte of a document can need.
const EXPANSION: u64 = 64;
/// Transactions that read more than [`SMALL_READ`] bytes at a time.
const LARGE_READS: usize = 2;
const SMALL_READ: u64 = 256 << 10;
/// Longest wait for memory.
const MEMORY_WAIT: Duration = Duration::from_secs(60);

/// Bounds the memory of concurrent transactions. Each takes `documents` before `large_reads`.
pub struct Memory {
    documents: Arc<Semaphore>,
    large_reads: Arc<Semaphore>,
}

impl Default for Memory {
    fn default() -> Memory {
        let [documents, large_reads] = [DOCUMENTS_MEMORY, LARGE_READS].map(Semaphore::new);
        Memory { documents: documents.into(), large_reads: large_reads.into() }
    }
}

async fn acquire(semaphore: &Arc<Semaphore>, count: u32) -> Result<OwnedSemaphorePermit> {
    let permit = timeout(MEMORY_WAIT, semaphore.clone().acquire_many_owned(count)).await;
    let busy = || FsError::new(Code::Unavailable, "too many large transactions are in flight");
    permit.ok().and_then(|permit| permit.ok()).ok_or_else(busy)
}

/// The parts of one attempt, copied one at a time.
struct Attempt<I>(I);

impl<I: Iterator<Item = Part> + Send> Parts for Attempt<I> {
    async fn next(&mut self) -> Result<Option<Part>> {
        Ok(self.0.next())
    }
}

/// The files that a transaction has read.
#[derive(Default)]
struct Reads {
    files: Vec<reply::File>,
    /// The conditions that make these reads one consistent snapshot.
    conditions: Vec<Part>,
    /// Held until the reply is sent.
    permit: Option<OwnedSemaphorePermit>,
}

/// Executes a transaction atomically.
pub async fn run(State(http): State<Http>, _: NoQuery, body: Body) -> Answer {
    let len = body.size_hint().upper().unwrap_or(u64::MAX);
    let memory = len.saturating_mul(EXPANSION).min(DOCUMENT_MEMORY) as u32;
    let _permit = acquire(&http.transactions.documents, memory).await?;
    let Request { conditions, reads, changes } =
        document::<Document>(body, WHOLE_MAX).await?.into_request()?;
    for _ in 0..TRIES {
        let Reads { files, conditions: seen, permit } = Box::pin(read(&http, &reads)).await?;
        let parts = conditions.iter().cloned().chain(seen).chain(changes.iter().cloned());
        let mut attempt = Attempt(Box::new(parts) as Box<dyn Iterator<Item = Part> + Send + '_>);
        match Box::pin(http.paths.transact(&http.user, &mut attempt)).await {
            // A file that was read has changed since.
            Err(FsError { code: Code::TxnConflict(n), .. }) if n as usize >= conditions.len() => {}
            done => return Ok(done.map(|_| json_text(body_of(files, permit)))?),
        }
    }
    Err(FsError::new(Code::Busy, "the files to read kept changing; try again").into())
}

fn body_of(files: Vec<reply::File>, permit: Option<OwnedSemaphorePermit>) -> Body {
    let pieces = reply::pieces(files);
    let Some(permit) = permit else { return pieces.collect::<String>().into() };
    Body::from_stream(stream::iter(pieces.map(move |piece| {
        let _held = &permit;
        Ok::<_, FsError>(piece)
    })))
}

async fn read(http: &Http, places: &[Place]) -> Result<Reads> {
    let (mut reads, mut total, mut paths_len) = (Reads::default(), 0u64, 0);
    for place in places {
        let whole = |attr: &Attr| Range::new(0, attr.size);
        let mut fetched = http.paths.fetch(&http.user, place, whole).await?;
        total = total.saturating_add(fetched.attr.size);
        if total > WHOLE_MAX as u64 {
            fail!(FileTooBig, "a transaction reads at most {WHOLE_MAX} bytes");
        }
        let (url_path, etag) = (format!("/{}", url::encode(&place.path())), etag(&fetched.attr));
        paths_len += (url_path.len() + etag.len()) as u64;
        if total + paths_len > SMALL_READ && reads.permit.is_none() {
            reads.permit = Some(acquire(&http.transactions.large_reads, 1).await?);
        }
        let mut bytes = Vec::with_capacity(fetched.attr.size as usize);
        while let Some(piece) = fetched.pieces.recv().await {
            match piece? {
                Piece::Data(data, _) => bytes.extend_from_slice(&data),
                Piece::Hole(len) => bytes.resize(bytes.len() + len as usize, 0),
            }
        }
        let content = String::from_utf8(bytes).map_err(|error| error.into_bytes());
        reads.files.push(reply::File { url_path, etag, content });
        let expected = Expected::Version(fetched.attr.content_ver);
        reads.conditions.push(Part::Condition(Condition { place: place.clone(), expected }));
    }
    Ok(reads)
}
