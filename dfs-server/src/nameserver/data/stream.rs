//! Turns the data that the server receives for a client into objects and extents.

use super::guards::UploadGuard;
use super::uploads::UploadManager;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::state::State;
use bytes::{Bytes, BytesMut};
use dfs_core::extent::{self, Extent};
use dfs_core::limits::{FILE_SIZE_MAX, INLINE_MAX, STRIPE_UNIT};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use tokio::task::JoinHandle;

/// Shorter holes are stored as zeros, so that a file is not cut into many objects.
const HOLE_MIN: u64 = 64 * 1024;

/// One consecutive part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Bytes, with their CRC-32C if the sender has it.
    Data(Bytes, Option<u32>),
    /// A hole of this many bytes.
    Hole(u64),
}

/// The data of a complete stream, which is stored but not committed.
pub struct Uploaded<'a> {
    pub size: u64,
    pub extents: Vec<Extent>,
    /// Protects the objects; `None` if there are none.
    pub guard: Option<UploadGuard<'a>>,
}

/// Buffers uploaded data and writes it as one object per stripe.
pub struct UploadStream<'a> {
    state: &'a State,
    uploads: &'a UploadManager,
    session: &'a EphemeralSession,
    /// The inode number in the names of its objects.
    ino: Ino,
    /// The upload, which begins with the first object.
    guard: Option<UploadGuard<'a>>,
    /// Bytes from `at` on, fewer than a stripe.
    stripe: BytesMut,
    at: u64,
    extents: Vec<Extent>,
    /// The in-flight object write, which overlaps with receiving the next stripe.
    writing: Option<JoinHandle<Result<()>>>,
}

impl<'a> UploadStream<'a> {
    pub(super) fn new(
        state: &'a State,
        uploads: &'a UploadManager,
        session: &'a EphemeralSession,
        ino: Ino,
    ) -> UploadStream<'a> {
        UploadStream {
            state,
            uploads,
            session,
            ino,
            guard: None,
            stripe: BytesMut::new(),
            at: 0,
            extents: Vec::new(),
            writing: None,
        }
    }

    /// The number of bytes received.
    pub fn end(&self) -> u64 {
        self.at + self.stripe.len() as u64
    }

    /// Bytes until the stripe is full.
    fn room(&self) -> u64 {
        STRIPE_UNIT - self.end() % STRIPE_UNIT
    }

    pub async fn take(&mut self, piece: Piece) -> Result<()> {
        let len = match &piece {
            Piece::Data(bytes, _) => bytes.len() as u64,
            Piece::Hole(len) => *len,
        };
        if self.end().checked_add(len).is_none_or(|end| end > FILE_SIZE_MAX) {
            return Err(FsError::new(Code::FileTooBig, "the file would be too large"));
        }
        match piece {
            Piece::Data(bytes, crc) => {
                if crc.is_some_and(|crc| crc32c::crc32c(&bytes) != crc) {
                    let text = format!("bytes at {} were corrupted in transit", self.end());
                    return Err(FsError::new(Code::BadChecksum, text));
                }
                self.add(bytes).await
            }
            Piece::Hole(len) => self.skip(len).await,
        }
    }

    async fn add(&mut self, mut bytes: Bytes) -> Result<()> {
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(self.room() as usize));
            self.stripe.extend_from_slice(&part);
            if self.end().is_multiple_of(STRIPE_UNIT) {
                self.write().await?;
            }
        }
        Ok(())
    }

    async fn skip(&mut self, len: u64) -> Result<()> {
        if self.stripe.is_empty() {
            self.at += len;
            return Ok(());
        }
        if len < HOLE_MIN {
            return self.add(Bytes::from(vec![0; len as usize])).await;
        }
        self.write().await?;
        self.at += len;
        Ok(())
    }

    /// Writes the buffered part of the stripe as an object.
    async fn write(&mut self) -> Result<()> {
        let bytes = std::mem::take(&mut self.stripe).freeze();
        let range = Range::of_len(self.at, bytes.len() as u64);
        self.at = range.end;
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        let born = match &self.guard {
            Some(guard) => guard.version(),
            None => {
                self.guard.insert(UploadGuard::begin(self.uploads, self.session).await?).version()
            }
        };
        let count = self.extents.len() as u32;
        let name = self.uploads.object_name(self.ino, born, count, range.start)?;
        self.written().await?;
        self.uploads.make_room(range.len()).await;
        let objects = self.state.objects.clone();
        self.writing = Some(tokio::spawn(async move { objects.write(name, bytes).await }));
        self.extents.push(Extent { range, source: extent::Source::Object(name, 0) });
        Ok(())
    }

    /// Waits for the in-flight object write.
    async fn written(&mut self) -> Result<()> {
        let Some(writing) = self.writing.take() else { return Ok(()) };
        writing.await.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?
    }

    /// Stores the rest of the data, and waits until all objects are written.
    pub async fn finish(&mut self) -> Result<Uploaded<'a>> {
        let size = self.end();
        if self.stripe.len() as u64 > INLINE_MAX {
            self.write().await?;
        } else if !self.stripe.is_empty() {
            let bytes = std::mem::take(&mut self.stripe).freeze();
            let range = Range::of_len(self.at, bytes.len() as u64);
            self.extents.push(Extent { range, source: extent::Source::Inline(bytes) });
        }
        self.written().await?;
        Ok(Uploaded { size, extents: std::mem::take(&mut self.extents), guard: self.guard.take() })
    }
}
