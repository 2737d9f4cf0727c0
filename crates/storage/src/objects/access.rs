//! The name server's asynchronous access to objects, on its own disk, in the file stores or in a
//! bucket.
//!
//! Disk work runs through [`Threads`]; no thread waits for the network. A name server without a
//! file store of its own keeps no copy of what it reads or writes.

use super::{Admission, BucketObjects, ObjectStore};
use crate::disk::Space;
use bytes::{Bytes, BytesMut};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::range::Range;
use dfs_core::stores::Stripes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::blocks::{Digest, Hasher};
use dfs_proto::objects::chunks;
use dfs_threads::Threads;
use futures_util::future::BoxFuture;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;

/// The file stores of a cluster, as the name server reads and writes them.
pub trait Replicated: Send + Sync {
    /// Reads a part of an object, or all of it, from any file store with an intact replica.
    ///
    /// Fails with `NotFound` or `BadChecksum` if there is none, `Retry` if a store that may have
    /// one is unreachable, and `Grace` if a store has not registered yet.
    fn read(&self, name: ObjectName, part: Option<Range>) -> BoxFuture<'_, Result<Bytes>>;
    /// The digests of consecutive extents in blocks of `block` bytes, from a file store that has
    /// all their objects. `None` if no store computes them.
    fn hash<'a>(&'a self, extents: &'a [Extent], block: u64) -> BoxFuture<'a, Option<Vec<Digest>>>;
    /// Writes the replicas of a new object, except for the local one, which is already written.
    fn write(&self, name: ObjectName, bytes: Bytes) -> BoxFuture<'_, Result<()>>;
    /// Whether a new object should bypass the local store, which has `room`, for emptier ones.
    fn prefers_other_stores(&self, _room: u64) -> bool {
        false
    }
    /// Writes all replicas of such an object.
    fn write_to_other_stores(&self, name: ObjectName, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        self.write(name, bytes)
    }
    /// Length of an object as the stores have reported it; `None` if none has.
    fn stored_len(&self, name: ObjectName) -> Result<Option<u64>>;
    /// Whether the local [`ObjectStore`] is one of the file stores.
    fn includes_local(&self) -> bool;
    /// Capacity for file data in all stores, after replication.
    fn space(&self) -> Space;
    /// The part of [`space`](Self::space) in which data gets all its replicas.
    fn redundant_space(&self) -> Space {
        self.space()
    }
    /// Fails with `Grace` while a new leader waits for the stores to report their space.
    fn check_space_known(&self) -> Result<()> {
        Ok(())
    }
    /// How files are striped over the stores.
    fn stripes(&self) -> Stripes;
    /// Whether enough stores are up, but too few of them have reported room for new data.
    fn is_full(&self) -> bool {
        false
    }
    /// Measures the local store. Returns whether [`space`](Self::space) includes all deletions.
    fn refresh_space(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }
    /// Whether [`space`](Self::space) omits a store that is expected back.
    fn is_space_partial(&self) -> bool {
        false
    }
}

/// All objects of the file system. Clones share them.
#[derive(Clone)]
pub struct Objects {
    local: ObjectStore,
    replicated: Option<Arc<dyn Replicated>>,
    bucket: Option<BucketObjects>,
    threads: Threads,
    bytes_read: Arc<AtomicU64>,
    bytes_written: Arc<AtomicU64>,
}

impl Objects {
    /// The objects are in `replicated` if that is given, and in `local` otherwise.
    pub fn new(
        local: ObjectStore,
        replicated: Option<Arc<dyn Replicated>>,
        threads: Threads,
    ) -> Objects {
        let (bytes_read, bytes_written) = Default::default();
        Objects { local, replicated, bucket: None, threads, bytes_read, bytes_written }
    }

    /// Keeps the objects in a bucket instead, with the local directory as its cache.
    pub fn in_bucket(self, bucket: BucketObjects) -> Objects {
        Objects { replicated: None, bucket: Some(bucket), ..self }
    }

    /// The bucket, if there is one.
    pub fn bucket(&self) -> Option<&BucketObjects> {
        self.bucket.as_ref()
    }

    /// Lets a file that has `running` objects in transfer begin another one, and keep it in memory
    /// until the permit is dropped. Only a bucket is so far away that this pays.
    pub fn overlap(&self, running: usize) -> Option<OwnedSemaphorePermit> {
        self.bucket.as_ref()?.overlap(running)
    }

    /// The bytes of all reads and of all writes so far, including failed ones.
    pub fn transferred(&self) -> (u64, u64) {
        (self.bytes_read.load(Ordering::Relaxed), self.bytes_written.load(Ordering::Relaxed))
    }

    /// The object directory of this process. In a cluster it has only some objects, or none.
    pub fn local(&self) -> &ObjectStore {
        &self.local
    }

    /// Whether the file stores are too full for new data.
    #[doc(hidden)]
    pub fn are_stores_full(&self) -> bool {
        self.replicated.as_ref().is_some_and(|stores| stores.is_full())
    }

    /// See [`Replicated::refresh_space`].
    #[doc(hidden)]
    pub async fn refresh_space(&self) -> bool {
        match &self.replicated {
            Some(stores) => stores.refresh_space().await,
            None => true,
        }
    }

    /// See [`Replicated::is_space_partial`].
    #[doc(hidden)]
    pub fn is_space_partial(&self) -> bool {
        self.replicated.as_ref().is_some_and(|stores| stores.is_space_partial())
    }

    /// See [`Replicated::check_space_known`].
    #[doc(hidden)]
    pub fn check_space_known(&self) -> Result<()> {
        self.replicated.as_ref().map_or(Ok(()), |stores| stores.check_space_known())
    }

    /// Whether file stores in other processes hold objects.
    pub fn is_shared(&self) -> bool {
        self.replicated.is_some()
    }

    /// Whether the local disk holds objects, other than as a cache.
    pub fn are_on_local_disk(&self) -> bool {
        self.bucket.is_none() && self.replicated.as_ref().is_none_or(|it| it.includes_local())
    }

    /// How files are striped over the file stores; `None` for a single server.
    pub fn stripes(&self) -> Option<Stripes> {
        self.replicated.as_ref().map(|stores| stores.stripes())
    }

    /// Capacity for file data: of all file stores, of the bucket, or of the local disk.
    pub fn space(&self) -> Result<Space> {
        match (&self.replicated, &self.bucket) {
            (Some(stores), _) => Ok(stores.space()),
            (None, Some(bucket)) => Ok(bucket.space()),
            (None, None) => self.local.statfs(),
        }
    }

    /// The capacity that users are shown: what fits with all replicas. Writes are admitted, and
    /// history gives way, by [`space`](Self::space), because one full store must not stop a cluster.
    #[doc(hidden)]
    pub fn reported_space(&self) -> Result<Space> {
        self.replicated.as_ref().map_or_else(|| self.space(), |it| Ok(it.redundant_space()))
    }

    /// Bytes available for new objects in the bucket, or else on the local disk.
    pub fn room(&self) -> Result<u64> {
        self.bucket.as_ref().map_or_else(|| self.local.room(), |it| Ok(it.space().available))
    }

    /// Bytes available on the local disk, including those that the cache of a bucket can give up.
    pub fn room_for_metadata(&self) -> Result<u64> {
        let evictable = |it: &BucketObjects| it.sizes().1.saturating_sub(it.local_only().bytes);
        Ok(self.local.room()? + self.bucket.as_ref().map_or(0, evictable))
    }

    /// The file stores, if new objects should bypass the local one.
    fn emptier_stores(&self) -> Option<&Arc<dyn Replicated>> {
        let stores = self.replicated.as_ref().filter(|stores| stores.includes_local())?;
        stores.prefers_other_stores(self.local.room().ok()?).then_some(stores)
    }

    /// The bytes that must be freed for an object. Remote file stores ask for theirs.
    pub fn shortfall(&self, len: u64) -> u64 {
        match &self.bucket {
            Some(bucket) => len.saturating_sub(bucket.space().available),
            None if self.are_on_local_disk() && self.emptier_stores().is_none() => {
                self.local.shortfall(len)
            }
            None => 0,
        }
    }

    /// Sets space aside for an object; `None` if there is a [`shortfall`](Self::shortfall).
    pub async fn admit(&self, name: ObjectName, len: u64) -> Option<Admission> {
        if self.emptier_stores().is_some() {
            return Some(Admission::default());
        }
        Admission::acquire_where(&self.local, name, len, |len| self.shortfall(len) == 0).await
    }

    /// Capacity of the local disk, which also holds the metadata of a single server.
    pub fn statfs(&self) -> Result<Space> {
        self.local.statfs()
    }

    /// Length of an object that this server has stored, on its disk or in the bucket.
    pub fn content_len(&self, name: ObjectName) -> Result<Option<u64>> {
        match self.bucket.as_ref().map(|bucket| bucket.known_len(name)).transpose()?.flatten() {
            None => self.local.content_len(name),
            known => Ok(known),
        }
    }

    /// Length of an object in any store; `None` if it is not known.
    pub fn stored_len(&self, name: ObjectName) -> Result<Option<u64>> {
        match (self.content_len(name)?, &self.replicated) {
            (None, Some(stores)) => stores.stored_len(name),
            (local, _) => Ok(local),
        }
    }

    /// Reads and verifies `len` bytes from `off`. Fails as [`ObjectStore::read`] or
    /// [`Replicated::read`].
    pub async fn read(&self, name: ObjectName, off: u64, len: u64) -> Result<Bytes> {
        self.bytes_read.fetch_add(len, Ordering::Relaxed);
        let local = self.local_for(name);
        match self.on_disk(async move { local.read(name, off, len) }).await? {
            Err(error) => self.read_replica(name, Some(Range::of_len(off, len)), error).await,
            read => read,
        }
    }

    /// Reads and verifies a whole object. Fails as [`read`](Objects::read).
    pub async fn read_whole(&self, name: ObjectName) -> Result<Bytes> {
        let local = self.local_for(name);
        let bytes = match self.on_disk(async move { local.read_whole(name) }).await? {
            Err(error) => self.read_replica(name, None, error).await?,
            Ok(bytes) => bytes,
        };
        self.bytes_read.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    /// The bytes of `range` of a file, given its extents, which all lie within `range`. Holes read
    /// as zeros. Fails as [`read`](Objects::read).
    pub async fn read_extents(&self, extents: &[Extent], range: Range) -> Result<Vec<u8>> {
        let mut bytes = vec![0; range.len() as usize];
        for extent in extents {
            let (at, len) = ((extent.range.start - range.start) as usize, extent.range.len());
            let data = match &extent.source {
                Source::Inline(inline) => inline.clone(),
                Source::Object(name, off) => self.read(*name, *off, len).await?,
                Source::Hole => continue,
            };
            bytes[at..at + len as usize].copy_from_slice(&data);
        }
        Ok(bytes)
    }

    /// The block digests of `range`, which `extents` cover. A file store computes them if it can.
    /// Fails as [`read`](Objects::read).
    pub async fn hash(&self, extents: &[Extent], range: Range, block: u64) -> Result<Vec<Digest>> {
        if let Some(stores) = &self.replicated
            && let Some(digests) = stores.hash(extents, block).await
        {
            return Ok(digests);
        }
        let (bytes, mut hasher) = (self.read_extents(extents, range).await?, Hasher::new(block));
        self.on_disk(async move {
            hasher.add(&bytes);
            hasher.finish()
        })
        .await
    }

    /// As [`read`](Objects::read), in message-sized chunks with their CRC-32C.
    pub async fn read_chunks(
        &self,
        name: ObjectName,
        off: u64,
        len: u64,
    ) -> Result<Vec<(Bytes, u32)>> {
        self.bytes_read.fetch_add(len, Ordering::Relaxed);
        let local = self.local_for(name);
        let read = self.on_disk(async move {
            let mut chunks = Vec::new();
            let collect = |bytes, crc| {
                chunks.push((bytes, crc));
                ready(true)
            };
            local.stream(name, off, len, collect).await.map(|()| chunks)
        });
        match read.await? {
            Err(error) => {
                let bytes = self.read_replica(name, Some(Range::of_len(off, len)), error).await?;
                Ok(with_checksums(bytes).collect())
            }
            read => read,
        }
    }

    /// As [`ObjectStore::stream`]. If the local replica fails midway, another one continues.
    pub async fn stream<Taken: Future<Output = bool> + Send>(
        &self,
        name: ObjectName,
        off: u64,
        len: u64,
        mut sink: impl FnMut(Bytes, u32) -> Taken + Send + 'static,
    ) -> Result<()> {
        self.bytes_read.fetch_add(len, Ordering::Relaxed);
        let local = self.local_for(name);
        let read = self.on_disk(async move {
            let mut sent = 0;
            let counted = |bytes: Bytes, crc| {
                sent += bytes.len() as u64;
                sink(bytes, crc)
            };
            let streamed = local.stream(name, off, len, counted).await;
            (streamed, sent, sink)
        });
        let (Err(error), sent, mut sink) = read.await? else { return Ok(()) };
        let rest = Range::of_len(off + sent, len - sent);
        for (bytes, crc) in with_checksums(self.read_replica(name, Some(rest), error).await?) {
            if !sink(bytes, crc).await {
                break;
            }
        }
        Ok(())
    }

    /// Writes an object durably, with all its replicas. Fails with `Invalid` (length), `NoSpace`,
    /// `Io`, or `Unavailable` if too few file stores accept it.
    pub async fn write(&self, name: ObjectName, bytes: Bytes) -> Result<()> {
        self.bytes_written.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        if let Some(bucket) = &self.bucket {
            return Box::pin(bucket.write(name, bytes)).await;
        }
        if let Some(stores) = self.emptier_stores() {
            return stores.write_to_other_stores(name, bytes).await;
        }
        if self.replicated.as_ref().is_none_or(|stores| stores.includes_local()) {
            let (local, bytes) = (self.local.clone(), bytes.clone());
            let write = self.on_disk(async move {
                let mut writer = local.create(name, bytes.len() as u64)?;
                writer.write(&bytes, crc32c::crc32c(&bytes))?;
                writer.finish()
            });
            write.await??;
        }
        match &self.replicated {
            Some(stores) => stores.write(name, bytes).await,
            None => Ok(()),
        }
    }

    /// As [`write`](Objects::write), from chunks with their CRC-32C as they arrive. Also fails
    /// with `BadChecksum`.
    pub fn receive(
        &self,
        name: ObjectName,
        len: u64,
        mut chunks: mpsc::Receiver<(Bytes, u32)>,
    ) -> JoinHandle<Result<()>> {
        let objects = self.clone();
        if self.is_shared() || self.bucket.is_some() {
            return dfs_threads::spawn(async move {
                objects.write(name, gather(name, len, chunks).await?).await
            });
        }
        self.bytes_written.fetch_add(len, Ordering::Relaxed);
        self.threads.blocking(&Handle::current(), async move {
            let mut writer = objects.local.create(name, len)?;
            while let Some((data, crc)) = chunks.recv().await {
                writer.write(&data, crc)?;
            }
            writer.finish()
        })
    }

    /// The local directory, for a read of this object.
    fn local_for(&self, name: ObjectName) -> ObjectStore {
        self.bucket.iter().for_each(|bucket| bucket.note_read(name));
        self.local.clone()
    }

    /// Reads from the file stores or the bucket after the local read failed with `local`.
    async fn read_replica(
        &self,
        name: ObjectName,
        part: Option<Range>,
        local: FsError,
    ) -> Result<Bytes> {
        let is_replaceable = matches!(local.code, Code::NotFound | Code::BadChecksum | Code::Io);
        let read = match (&self.replicated, &self.bucket) {
            (Some(stores), _) if is_replaceable => stores.read(name, part).await,
            (_, Some(bucket)) if is_replaceable => {
                Box::pin(bucket.fetch(name)).await.and_then(|content| part_of(name, content, part))
            }
            _ => return Err(local),
        };
        read.map_err(|error| if error.code == Code::NotFound { local } else { error })
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        let done = self.threads.spawn_blocking(work).await;
        done.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))
    }
}

fn part_of(name: ObjectName, content: Bytes, part: Option<Range>) -> Result<Bytes> {
    let Some(Range { start, end }) = part else { return Ok(content) };
    if end > content.len() as u64 {
        let text = format!("object {} ends before byte {end}", ObjectStore::text(name));
        return Err(FsError::new(Code::Invalid, text));
    }
    Ok(content.slice(start as usize..end as usize))
}

fn with_checksums(bytes: Bytes) -> impl Iterator<Item = (Bytes, u32)> {
    chunks(bytes).map(|chunk| {
        let crc = crc32c::crc32c(&chunk);
        (chunk, crc)
    })
}

/// Verifies and joins the chunks of an object of `len` bytes.
async fn gather(
    name: ObjectName,
    len: u64,
    mut chunks: mpsc::Receiver<(Bytes, u32)>,
) -> Result<Bytes> {
    let (mut bytes, name) = (BytesMut::new(), ObjectStore::text(name));
    while bytes.len() as u64 <= len
        && let Some((data, crc)) = chunks.recv().await
    {
        if crc32c::crc32c(&data) != crc {
            let text = format!("object {name} at {}", bytes.len());
            return Err(FsError::new(Code::BadChecksum, text));
        }
        bytes.extend_from_slice(&data);
    }
    if bytes.len() as u64 != len {
        let text = format!("object {name}: expected {len} bytes, received {}", bytes.len());
        return Err(FsError::new(Code::Invalid, text));
    }
    Ok(bytes.freeze())
}
