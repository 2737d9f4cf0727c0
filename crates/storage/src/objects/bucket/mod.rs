//! Objects in a bucket, with the object directory as their cache
//! (`docs/internals/design/bucket.md`).
//!
//! This file transfers single objects; `upkeep` compares the bucket with the directory and deletes.
//! An object enters the inventory after its upload, and the cache after that. Transfers of one
//! object take turns, so concurrent readers share a fetch and a repeated write finds its result.

mod cache;
mod inventory;
#[cfg(test)]
mod tests;
mod upkeep;

use super::{OBJECT_MAX, ObjectStore};
use crate::disk::Space;
use bytes::Bytes;
use cache::Cache;
use dfs_bucket::{CONCURRENCY, Volume, is_unreadable, object_key};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_threads::Threads;
use inventory::{Inventory, Stored};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use upkeep::Findings;

/// Most objects that are in transfer or wait for the cache.
const TRANSFERS_MAX: usize = 2 * CONCURRENCY;
/// Most objects that one file transfers beside its first.
const OVERLAP_MAX: usize = 7;
/// The wait for another transfer of the same object. A client repeats a read after 10 s.
const TURN_WAIT: Duration = Duration::from_secs(8);
/// The pause after which a client repeats a call that the bucket has failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The free space that a bucket without a capacity reports.
const UNLIMITED_FREE: u64 = 1 << 40;

/// The sizes of a bucket and its cache.
#[derive(Clone, Copy, Debug)]
pub struct BucketLimits {
    /// Most bytes of cached objects.
    pub cache: u64,
    /// Most bytes of objects in the bucket.
    pub capacity: Option<u64>,
}

/// The objects of a volume. Clones share them.
#[derive(Clone)]
pub struct BucketObjects(Arc<Shared>);

struct Shared {
    /// A new volume needs the ID of the file system, which exists once the name server has started.
    volume: OnceLock<Volume>,
    local: ObjectStore,
    cache: Cache,
    inventory: Inventory,
    capacity: Option<u64>,
    threads: Threads,
    transfers: Semaphore,
    /// Bounds the memory for overlapping the transfers of all files.
    overlaps: Arc<Semaphore>,
    turns: Mutex<BTreeMap<ObjectName, Weak<AsyncMutex<()>>>>,
    findings: Mutex<Findings>,
    /// Held by listings, deletions and uploads of local objects. True after the first listing.
    is_listed: AsyncMutex<bool>,
}

impl BucketObjects {
    /// Opens the cache in `local`, and the inventory in the file `inventory`.
    pub fn open(
        local: ObjectStore,
        inventory: &Path,
        limits: BucketLimits,
        threads: Threads,
    ) -> Result<BucketObjects> {
        Ok(BucketObjects(Arc::new(Shared {
            volume: OnceLock::new(),
            cache: Cache::new(local.clone(), limits.cache),
            local,
            inventory: Inventory::open(inventory)?,
            capacity: limits.capacity,
            threads,
            transfers: Semaphore::new(TRANSFERS_MAX),
            overlaps: Arc::new(Semaphore::new(CONCURRENCY)),
            turns: Mutex::default(),
            findings: Mutex::default(),
            is_listed: AsyncMutex::new(false),
        })))
    }

    /// Starts to use a volume. With `keeps_local`, objects that are already on the disk are never
    /// evicted, because another server may delete them from the bucket.
    pub fn attach(&self, volume: Volume, keeps_local: bool) {
        self.0.findings.lock().keeps_local = keeps_local;
        self.0.volume.get_or_init(|| volume.on(self.0.threads));
    }

    /// The volume. Fails with `Retry` before it is attached.
    pub fn volume(&self) -> Result<&Volume> {
        self.0.volume.get().ok_or_else(|| retry("the bucket is not open yet"))
    }

    /// The object directory.
    pub fn local(&self) -> &ObjectStore {
        &self.0.local
    }

    /// The bytes of objects in the bucket, and in the cache.
    pub fn sizes(&self) -> (u64, u64) {
        (self.0.inventory.bytes(), self.0.cache.bytes())
    }

    /// The configured capacity, and how much of it is free.
    pub fn space(&self) -> Space {
        let used = self.0.inventory.bytes() + self.0.findings.lock().unlisted_bytes;
        let total = self.0.capacity.unwrap_or(used + UNLIMITED_FREE);
        let free = total.saturating_sub(used);
        Space { total, free, available: free }
    }

    /// Whether the last requests have succeeded, so that a `Retry` only means a slow transfer.
    pub fn is_working(&self) -> bool {
        self.volume().is_ok_and(|volume| volume.bucket().traffic().failure.is_none())
    }

    /// See [`Objects::overlap`](super::Objects::overlap).
    pub(super) fn overlap(&self, running: usize) -> Option<OwnedSemaphorePermit> {
        (running <= OVERLAP_MAX).then(|| self.0.overlaps.clone().try_acquire_owned().ok())?
    }

    /// The length of an object that is known to be in the bucket, if that is known too.
    pub(super) fn known_len(&self, name: ObjectName) -> Result<Option<u64>> {
        Ok(self.0.inventory.get(name)?.and_then(|stored| stored.len))
    }

    pub(super) fn note_read(&self, name: ObjectName) {
        self.0.cache.touch(name);
    }

    /// Evicts objects until the disk has room for `bytes` more, or the cache is empty.
    pub async fn trim_cache(&self, bytes: u64) -> Result<()> {
        self.on_disk(move |shared| shared.cache.make_room(bytes).map(drop)).await
    }

    /// The length of an object; `None` if it is neither on the disk nor in the bucket.
    pub async fn content_len(&self, name: ObjectName) -> Result<Option<u64>> {
        let known = self.known_len(name)?;
        if let Some(len) =
            known.map_or_else(|| self.0.local.content_len(name), |len| Ok(Some(len)))?
        {
            return Ok(Some(len));
        }
        match self.volume()?.content_len(&object_key(name)).await {
            Err(error) if matches!(error.code, Code::NotFound | Code::BadChecksum) => Ok(None),
            len => {
                let len = len.map_err(for_client)?;
                self.confirm(name, len, None).await.map(|()| Some(len))
            }
        }
    }

    /// Reads an object from the bucket, past the cache. Fails with `NotFound`, `BadChecksum`, `Io`
    /// if it [`is_unreadable`], or `Retry` if the bucket fails.
    pub async fn download(&self, name: ObjectName) -> Result<Bytes> {
        let content = self.volume()?.get(&object_key(name)).await.map_err(for_client);
        let noted = match &content {
            Ok(content) => self.confirm(name, content.len() as u64, None).await,
            Err(error) if error.code == Code::NotFound => self.forget(name).await,
            Err(error) if error.code == Code::BadChecksum || is_unreadable(error) => {
                self.0.cache.pin(name);
                self.on_disk(move |shared| shared.inventory.distrust(name)).await
            }
            Err(_) => Ok(()),
        };
        if let Err(error) = noted {
            tracing::warn!(%error, "cannot record the state of an object");
        }
        content
    }

    /// Reads an object that the cache lacks, and caches it. Fails as [`download`](Self::download).
    pub(super) async fn fetch(&self, name: ObjectName) -> Result<Bytes> {
        self.transfer(name, move |this| async move {
            match this.on_disk(move |shared| shared.local.read_whole(name)).await {
                Ok(content) => Ok((content, false)),
                Err(_) => Ok((this.download(name).await?, true)),
            }
        })
        .await
    }

    /// Uploads a new object. Fails with `Invalid` (length), `Exists` (other content), `NoSpace`, or
    /// `Retry` if the bucket fails.
    pub(super) async fn write(&self, name: ObjectName, content: Bytes) -> Result<()> {
        let (len, text) = (content.len() as u64, ObjectStore::text(name));
        if !(1..=OBJECT_MAX).contains(&len) {
            return Err(FsError::new(Code::Invalid, format!("object {text} has {len} bytes")));
        }
        let write = move |this: BucketObjects| async move {
            if let Some(stored) = this.0.inventory.get(name)? {
                // On a slow link, a download would make the client repeat its write again.
                let cached = this.on_disk(move |shared| shared.local.read_whole(name)).await;
                if stored.cached_file.is_some() && cached.is_ok_and(|cached| cached == content) {
                    return Ok((content, false));
                }
                match this.download(name).await {
                    Ok(old) if old == content => return Ok((content, false)),
                    Ok(_) => {
                        return Err(FsError::new(
                            Code::Exists,
                            format!("object {text} has different content"),
                        ));
                    }
                    Err(error) if matches!(error.code, Code::Retry(_)) => return Err(error),
                    Err(_) => {}
                }
            }
            if this.space().available < len && !this.0.local.is_admitted(name, len) {
                return Err(FsError::new(
                    Code::NoSpace,
                    "the bucket has reached --bucket-capacity",
                ));
            }
            this.upload(name, content.clone()).await.map(|()| (content, true))
        };
        self.transfer(name, write).await.map(drop)
    }

    async fn upload(&self, name: ObjectName, content: Bytes) -> Result<()> {
        let len = content.len() as u64;
        let bytes = self.volume()?.put(&object_key(name), content).await.map_err(for_client)?;
        self.confirm(name, len, Some(bytes)).await
    }

    /// Records an object that the bucket has. Until the next listing, its length stands in for an
    /// unknown size.
    async fn confirm(&self, name: ObjectName, len: u64, bytes: Option<u64>) -> Result<()> {
        self.on_disk(move |shared| {
            let bytes = match (bytes, shared.inventory.get(name)?) {
                (Some(bytes), _) => bytes,
                (None, Some(old)) if old.len == Some(len) => return Ok(()),
                (None, old) => old.map_or(len, |old| old.bytes),
            };
            let stored = Stored { bytes, len: Some(len), cached_file: None };
            shared.inventory.update([(name, Some(stored))])
        })
        .await
    }

    /// Records that the bucket lacks an object. A cached copy is then the only one.
    async fn forget(&self, name: ObjectName) -> Result<()> {
        self.0.cache.pin(name);
        self.on_disk(move |shared| shared.inventory.update([(name, None)])).await
    }

    /// Runs the transfer of an object in its turn. It returns the content, and whether to cache it.
    /// It continues if the caller gives up, so that a repeated call finds the result.
    async fn transfer<Work: Future<Output = Result<(Bytes, bool)>> + Send + 'static>(
        &self,
        name: ObjectName,
        work: impl FnOnce(BucketObjects) -> Work,
    ) -> Result<Bytes> {
        let busy = |_| retry(format!("object {} is still in transfer", ObjectStore::text(name)));
        let turn = timeout(TURN_WAIT, self.turn(name)).await.map_err(busy)?;
        let (this, work, (reply, replied)) =
            (self.clone(), Box::pin(work(self.clone())), oneshot::channel());
        dfs_threads::spawn(async move {
            let (_turn, _slot) = (turn, this.0.transfers.acquire().await);
            let done = work.await;
            // The caller may have given up.
            let _ = reply.send(done.clone().map(|(content, _)| content));
            if let Ok((content, true)) = done
                && let Err(error) =
                    this.on_disk(move |it| it.cache.store(name, &content, &it.inventory)).await
            {
                tracing::warn!(%error, "cannot cache an object");
            }
        });
        replied.await.unwrap_or_else(|_| Err(retry("the server is stopping")))
    }

    fn turn(&self, name: ObjectName) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        let mut turns = self.0.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(&name).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(name, Arc::downgrade(&turn));
        turn.lock_owned()
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let shared = self.0.clone();
        let done = self.0.threads.spawn_blocking(async move { work(&shared) }).await;
        done.map_err(|_| retry("the server is stopping"))?
    }
}

fn retry(why: impl Into<String>) -> FsError {
    FsError::new(Code::Retry(RETRY_AFTER), why)
}

/// Clients wait through everything that an operator can put right, expired credentials too.
fn for_client(error: FsError) -> FsError {
    match error.code {
        Code::NotFound | Code::BadChecksum => error,
        _ if is_unreadable(&error) => error,
        _ => retry(error.message),
    }
}
