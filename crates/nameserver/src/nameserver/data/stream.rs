//! Turns the data that the server receives for a client into objects and extents.

use super::charge::Charge;
use super::guards::UploadGuard;
use super::reservation::Reservation;
use super::uploads::UploadManager;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::state::State;
use bytes::Bytes;
use dfs_core::extent::{self, Extent, ObjectName, Segment, Segmenter};
use dfs_core::limits::{FILE_SIZE_MAX, INLINE_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::task::JoinHandle;

/// Maximum number of reserved objects of one upload that are not complete.
const RESERVED_MAX: usize = 64;

/// One consecutive part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Bytes, with their CRC-32C if the sender has it.
    Data(Bytes, Option<u32>),
    /// A hole of this many bytes.
    Hole(u64),
}

/// The data of a complete stream, which is stored but not committed.
pub struct UploadedData<'a> {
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
    segmenter: Segmenter,
    extents: Vec<Extent>,
    /// The objects that the client has yet to write to the file stores, with their lengths.
    reserved: BTreeMap<ObjectName, u64>,
    /// The in-flight object writes, which overlap with receiving the next stripe.
    writing: VecDeque<JoinHandle<Result<()>>>,
    /// The error of a failed write. The extents then name an object that does not exist.
    failure: Option<FsError>,
    /// The length and the extents of the data that [`keep`](Self::keep) refers to.
    base: (u64, Arc<[Extent]>),
    has_kept: bool,
    charge: Option<Charge>,
    /// The announced bytes that are still to come.
    space: Option<Reservation<'a>>,
    /// Whether those include the bytes that turn out to be kept.
    is_base_reserved: bool,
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
            segmenter: Segmenter::default(),
            extents: Vec::new(),
            reserved: BTreeMap::new(),
            writing: VecDeque::new(),
            failure: None,
            base: (0, Arc::default()),
            has_kept: false,
            charge: None,
            space: None,
            is_base_reserved: false,
        }
    }

    /// Charges the stored data to quotas from now on. Further data may fail with `QuotaExceeded`.
    pub(crate) fn charge_to(&mut self, charge: Charge) {
        self.charge = Some(charge);
    }

    /// Announces `len` bytes without holes. Fails with `FileTooBig`, `QuotaExceeded` or `NoSpace` if
    /// they cannot be stored.
    pub(crate) async fn expect(&mut self, len: u64) -> Result<()> {
        self.check_size(len)?;
        self.reserve_space(len).await?;
        self.precharge(len)
    }

    /// Reserves quota and space for the next `len` bytes, so that history does not give way to them
    /// in vain. Fails with `QuotaExceeded` or `NoSpace`.
    pub async fn reserve_space(&mut self, len: u64) -> Result<()> {
        self.reserve_replacement(len, 0).await.map(drop)
    }

    /// The same for a file that may share `kept` of these bytes with its base. Returns false if
    /// space is short and only the others are reserved: the client must then announce what differs.
    pub(crate) async fn reserve_replacement(&mut self, len: u64, kept: u64) -> Result<bool> {
        if len <= INLINE_MAX {
            return Ok(true);
        }
        self.charge.iter().try_for_each(|charge| charge.check_inode(&*self.state.store))?;
        self.precharge(len)?;
        self.space = None;
        self.space = self.uploads.reserve_if_ample(len);
        self.is_base_reserved = kept > 0 && self.space.is_some();
        if self.space.is_none() && len > kept {
            let writer = self.session.caller().who.uid;
            self.space = Some(Box::pin(self.uploads.reserve_space(writer, len - kept)).await?);
        }
        Ok(kept == 0 || self.is_base_reserved)
    }

    /// Fails with `QuotaExceeded` unless the quotas admit `len` bytes.
    pub(crate) fn precharge(&mut self, len: u64) -> Result<()> {
        self.charge.as_mut().map_or(Ok(()), |charge| charge.reserve(&*self.state.store, len))
    }

    /// The bytes that quotas were asked to admit.
    pub(crate) fn charged_bytes(&self) -> u64 {
        self.charge.as_ref().map_or(0, |charge| charge.received)
    }

    fn add_extent(&mut self, extent: Extent) -> Result<()> {
        if let Some(charge) = &mut self.charge {
            charge.grow(&*self.state.store, extent.range.len())?;
        }
        self.extents.push(extent);
        Ok(())
    }

    /// Sets the data that may be kept. The caller holds its objects until the session has ended.
    pub fn set_base(&mut self, len: u64, extents: Arc<[Extent]>) {
        self.base = (len, extents);
    }

    /// Whether any data of the base was kept.
    pub fn has_kept(&self) -> bool {
        self.has_kept
    }

    /// Appends the next `len` bytes of the base. Its objects are shared, not copied.
    pub async fn keep(&mut self, len: u64) -> Result<()> {
        if len > self.base.0.saturating_sub(self.end()) {
            fail!(Invalid, "the base has no {len} bytes at {}", self.end());
        }
        self.has_kept = true;
        for extent in extent::plan(&self.base.1, Range::of_len(self.end(), len)) {
            match extent.source {
                extent::Source::Hole => self.take(Piece::Hole(extent.range.len())).await?,
                extent::Source::Inline(bytes) => self.take(Piece::Data(bytes, None)).await?,
                extent::Source::Object(..) => {
                    let buffered = self.segmenter.flush();
                    self.write(buffered).await?;
                    self.segmenter.skip(extent.range.len());
                    if let Some(space) = self.space.as_mut().filter(|_| self.is_base_reserved) {
                        space.release(extent.range.len());
                    }
                    self.add_extent(extent)?;
                }
            }
        }
        Ok(())
    }

    /// Stores what an interrupted stream has received. Returns the length and the extents of the
    /// part before the first incomplete object.
    pub async fn salvage(&mut self) -> Result<(u64, Vec<Extent>)> {
        let buffered = self.segmenter.flush();
        self.write(buffered).await?;
        self.written().await?;
        let is_incomplete = |extent: &&Extent| match extent.source {
            extent::Source::Object(name, _) => self.reserved.contains_key(&name),
            _ => false,
        };
        let len = self.extents.iter().find(is_incomplete).map_or(self.end(), |it| it.range.start);
        Ok((len, extent::cut(&self.extents, len)))
    }

    /// The number of bytes received.
    pub fn end(&self) -> u64 {
        self.segmenter.end()
    }

    /// Appends a piece. Errors: `FileTooBig`, `BadChecksum`, and those of writing an object.
    pub async fn take(&mut self, piece: Piece) -> Result<()> {
        match piece {
            Piece::Data(mut bytes, crc) => {
                self.check_size(bytes.len() as u64)?;
                if crc.is_some_and(|crc| crc32c::crc32c(&bytes) != crc) {
                    fail!(BadChecksum, "bytes at {} were corrupted in transit", self.end());
                }
                while let Some(segment) = self.segmenter.add(&mut bytes) {
                    self.write(Some(segment)).await?;
                }
                Ok(())
            }
            Piece::Hole(len) => {
                self.check_size(len)?;
                let segment = self.segmenter.skip(len);
                self.write(segment).await
            }
        }
    }

    /// Appends `len` bytes that the client will write to the file stores, and names their object.
    /// [`confirm`](Self::confirm) or [`relay`](Self::relay) must complete it.
    pub async fn reserve(&mut self, len: u64) -> Result<ObjectName> {
        self.check_size(len)?;
        if !(1..=self.segmenter.room()).contains(&len) {
            fail!(Invalid, "{len} bytes at {} are not within one stripe", self.end());
        }
        if self.reserved.len() >= RESERVED_MAX {
            fail!(Invalid, "{RESERVED_MAX} reserved objects are incomplete");
        }
        let buffered = self.segmenter.flush();
        self.write(buffered).await?;
        let name = self.add_object(Range::of_len(self.end(), len)).await?;
        // The buffer is empty, so this only advances the offset.
        self.segmenter.skip(len);
        self.reserved.insert(name, len);
        Ok(name)
    }

    /// Completes a reserved object if the file stores have it, and returns whether they do. The
    /// client's word is not enough: from its host, a store's address may lead to another cluster.
    pub async fn confirm(&mut self, name: ObjectName) -> Result<bool> {
        let (len, objects) = (self.reserved_len(name)?, &self.state.objects);
        // A store reports a replica after it has replied to the client.
        let is_stored = objects.stored_len(name)? == Some(len)
            || Box::pin(objects.read(name, len - 1, 1)).await.is_ok();
        if is_stored {
            self.reserved.remove(&name);
        }
        Ok(is_stored)
    }

    /// Writes a reserved object for a client that has failed to. `crc` is the CRC-32C of `bytes`.
    pub async fn relay(&mut self, name: ObjectName, bytes: Bytes, crc: u32) -> Result<()> {
        let len = self.reserved_len(name)?;
        if bytes.len() as u64 != len {
            fail!(Invalid, "received {} bytes for an object of {len}", bytes.len());
        }
        require!(crc32c::crc32c(&bytes) == crc, BadChecksum, "an object was corrupted in transit");
        self.reserved.remove(&name);
        self.start_write(name, bytes).await
    }

    fn reserved_len(&self, name: ObjectName) -> Result<u64> {
        let unknown = || FsError::new(Code::Invalid, "the object is not reserved for this upload");
        self.reserved.get(&name).copied().ok_or_else(unknown)
    }

    fn check_size(&self, more: u64) -> Result<()> {
        match self.end().checked_add(more).is_some_and(|end| end <= FILE_SIZE_MAX) {
            true => Ok(()),
            false => Err(FsError::new(Code::FileTooBig, "the file would be too large")),
        }
    }

    /// Writes a segment, if there is one, as an object.
    async fn write(&mut self, segment: Option<Segment>) -> Result<()> {
        let Some(Segment { range, bytes }) = segment else { return Ok(()) };
        let name = self.add_object(range).await?;
        self.start_write(name, bytes).await
    }

    /// Names the object for a range, and adds its extent.
    async fn add_object(&mut self, range: Range) -> Result<ObjectName> {
        let born = match &self.guard {
            Some(guard) => guard.version(),
            None => {
                self.guard.insert(UploadGuard::begin(self.uploads, self.session).await?).version()
            }
        };
        Box::pin(self.uploads.make_room_at_stores(ObjectName { ino: self.ino, born, n: 0 }))
            .await?;
        if let Some(space) = &mut self.space {
            space.release(range.len());
        }
        let count = self.extents.len() as u32;
        let name = self.uploads.object_name(self.ino, born, count, range.start)?;
        self.add_extent(Extent { range, source: extent::Source::Object(name, 0) })?;
        Ok(name)
    }

    async fn start_write(&mut self, name: ObjectName, bytes: Bytes) -> Result<()> {
        let mut permit = None;
        while let Some(oldest) = self.writing.front() {
            if !oldest.is_finished() {
                permit = self.state.objects.overlap(self.writing.len());
                if permit.is_some() {
                    break;
                }
            }
            self.oldest_written().await?;
        }
        let write = Box::pin(self.uploads.start_write(name, bytes, permit)).await?;
        self.writing.push_back(write);
        Ok(())
    }

    async fn oldest_written(&mut self) -> Result<()> {
        if let Some(oldest) = self.writing.front_mut() {
            let interrupted = |_| FsError::new(Code::Io, "the disk task was interrupted");
            let written = oldest.await.map_err(interrupted).and_then(|written| written);
            self.writing.pop_front();
            self.failure = self.failure.take().or(written.err());
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Waits for all in-flight object writes.
    async fn written(&mut self) -> Result<()> {
        loop {
            self.oldest_written().await?;
            if self.writing.is_empty() {
                return Ok(());
            }
        }
    }

    /// Stores the rest of the data, and waits until all objects are written.
    pub async fn finish(&mut self) -> Result<UploadedData<'a>> {
        if !self.reserved.is_empty() {
            fail!(Invalid, "{} reserved objects were not written", self.reserved.len());
        }
        let size = self.end();
        if self.segmenter.buffered() > INLINE_MAX {
            let tail = self.segmenter.flush();
            self.write(tail).await?;
        } else if let Some(Segment { range, bytes }) = self.segmenter.take() {
            self.extents.push(Extent { range, source: extent::Source::Inline(bytes) });
        }
        self.written().await?;
        // The commit follows and is exact. Until the stream is dropped, the data would count twice.
        (self.charge, self.space) = (None, None);
        Ok(UploadedData {
            size,
            extents: std::mem::take(&mut self.extents),
            guard: self.guard.take(),
        })
    }
}
