//! Compares the bucket with the inventory and the object directory, uploads what only the directory
//! has, checks objects, and deletes them. The caller decides what may be deleted.
//!
//! A bucket cannot rename, so a quarantined object stays in place beside an empty marker.

use super::cache::file_id;
use super::{BucketObjects, Stored, for_client};
use crate::objects::{Depth, Entry, Health, OBJECT_MAX, ObjectStore, QuarantineEntry, Totals};
use bytes::Bytes;
use dfs_bucket::{CONCURRENCY, is_unreadable, object_key};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::future::ready;

const QUARANTINE: &str = "quarantine/";
/// Local objects that are uploaded together. Listings and deletions wait for them.
const UPLOAD_BATCH: usize = 8;

/// The results of the last listing.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) keeps_local: bool,
    /// False until this process has completed a listing.
    is_known: bool,
    /// The objects of the directory of which the bucket is not known to have an intact copy.
    local_only: BTreeMap<ObjectName, LocalObject>,
    /// The size of those, and of the ones that the bucket does not even list.
    local_only_bytes: u64,
    pub(super) unlisted_bytes: u64,
    /// The quarantined objects, with the times of their markers.
    quarantined: BTreeMap<ObjectName, i64>,
}

#[derive(Clone, Copy)]
struct LocalObject {
    bytes: u64,
    is_listed: bool,
    /// The bucket had it intact earlier, so this is damage and not a pending upload.
    was_cached: bool,
}

impl Findings {
    fn add_local_only(&mut self, name: ObjectName, object: LocalObject) {
        self.local_only.insert(name, object);
        self.local_only_bytes += object.bytes;
        self.unlisted_bytes += if object.is_listed { 0 } else { object.bytes };
    }

    fn was_cached(&self, name: ObjectName) -> bool {
        self.local_only.get(&name).is_some_and(|object| object.was_cached)
    }

    fn remove_local_only(&mut self, name: ObjectName) -> Option<u64> {
        let object = self.local_only.remove(&name)?;
        self.local_only_bytes -= object.bytes;
        self.unlisted_bytes -= if object.is_listed { 0 } else { object.bytes };
        Some(object.bytes)
    }
}

fn marker(name: ObjectName, since_s: i64) -> String {
    format!("{QUARANTINE}{}.{since_s}", ObjectStore::text(name))
}

fn parse_marker(key: &str) -> Option<(ObjectName, i64)> {
    let (name, since_s) = key.rsplit_once('.')?;
    Some((ObjectStore::named(name)?, since_s.parse().ok()?))
}

impl BucketObjects {
    /// Lists the bucket, unless that has been done and `again` is not set.
    pub async fn list(&self, again: bool) -> Result<()> {
        if !again && self.has_listed() {
            return Ok(());
        }
        let mut is_listed = self.0.is_listed.lock().await;
        if *is_listed && !again {
            return Ok(());
        }
        let (volume, mut quarantined) = (self.volume()?, BTreeMap::new());
        let markers = volume.list(QUARANTINE, |page| {
            quarantined.extend(page.iter().filter_map(|(key, _)| parse_marker(key)));
            ready(Ok(()))
        });
        markers.await.map_err(for_client)?;
        self.0.inventory.begin_listing();
        let objects = volume.list_objects(|page| {
            let row = |(name, bytes)| (name, Some(Stored { bytes, len: None, cached_file: None }));
            self.on_disk(move |shared| shared.inventory.update(page.into_iter().map(row)))
        });
        objects.await.map_err(for_client)?;
        self.on_disk(|shared| {
            shared.inventory.end_listing()?;
            let keeps_local = shared.findings.lock().keeps_local;
            let mut findings =
                Findings { keeps_local, is_known: true, quarantined, ..Findings::default() };
            for entry in shared.local.list() {
                let Entry::Object { name, bytes, .. } = entry? else { continue };
                let path = shared.local.path_of(name);
                let file = file_id(&path);
                if file.is_none() && matches!(path.try_exists(), Ok(false)) {
                    continue; // It was evicted meanwhile.
                }
                match shared.inventory.get(name)? {
                    Some(_) if keeps_local => {}
                    Some(stored) if file.is_some() && stored.cached_file == file => {
                        shared.cache.add(name, bytes)
                    }
                    // A listing does not show that the bucket's copy is intact.
                    listed => {
                        let was_cached =
                            shared.cache.pin(name) || shared.findings.lock().was_cached(name);
                        let is_listed = listed.is_some();
                        findings.add_local_only(name, LocalObject { bytes, is_listed, was_cached });
                    }
                }
            }
            *shared.findings.lock() = findings;
            shared.cache.make_room(0).map(drop)
        })
        .await?;
        *is_listed = true;
        Ok(())
    }

    /// Whether this process has listed the bucket. Until then, the local-only and the quarantined
    /// objects are unknown.
    pub fn has_listed(&self) -> bool {
        self.0.findings.lock().is_known
    }

    /// The objects that only the directory is known to have intact, as of the last listing.
    pub fn local_only(&self) -> Totals {
        let findings = self.0.findings.lock();
        Totals { objects: findings.local_only.len() as u64, bytes: findings.local_only_bytes }
    }

    /// The next few of those objects after `after`.
    pub fn next_local_only(&self, after: Option<ObjectName>) -> Vec<ObjectName> {
        use std::ops::Bound::{Excluded, Unbounded};
        let (findings, from) = (self.0.findings.lock(), after.map_or(Unbounded, Excluded));
        findings
            .local_only
            .range((from, Unbounded))
            .take(UPLOAD_BATCH)
            .map(|(name, _)| *name)
            .collect()
    }

    /// Uploads objects that only the directory has, which makes them evictable. One that cannot be
    /// read stays where it is, unless the bucket has it intact.
    pub async fn upload_local(&self, names: Vec<ObjectName>) -> Result<()> {
        let _no_deletion = self.0.is_listed.lock().await;
        let upload = |name| async move {
            match self.on_disk(move |shared| shared.local.read_whole(name)).await {
                Ok(content) => self.upload(name, content).await?,
                Err(error) if error.code == Code::NotFound => {}
                Err(error) => {
                    let remote = Box::pin(self.examine(name, Depth::Content)).await?;
                    if !remote.is_some_and(|health| health.is_intact()) {
                        tracing::error!(%error, "cannot upload an object; `dfs scrub` names its file");
                        return Ok(());
                    }
                }
            }
            let bytes = self.0.findings.lock().remove_local_only(name);
            match bytes {
                Some(bytes) => self.make_evictable(name, bytes).await,
                None => Ok(()),
            }
        };
        stream::iter(names).map(upload).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        self.trim_cache(0).await
    }

    /// Replaces an object in the bucket with its intact local copy.
    pub async fn repair(&self, name: ObjectName) -> Result<()> {
        let content = self.on_disk(move |shared| shared.local.read_whole(name)).await?;
        self.upload(name, content.clone()).await?;
        self.0.findings.lock().remove_local_only(name);
        self.make_evictable(name, content.len() as u64).await
    }

    async fn make_evictable(&self, name: ObjectName, bytes: u64) -> Result<()> {
        self.on_disk(move |shared| {
            shared.cache.add(name, bytes);
            shared.inventory.set_cached(name, file_id(&shared.local.path_of(name)))
        })
        .await
    }

    /// Removes the local copies of objects that no file needs.
    pub async fn remove_local(&self, names: Vec<ObjectName>) -> Result<()> {
        self.on_disk(|shared| {
            names.into_iter().try_for_each(|name| {
                shared.cache.pin(name);
                shared.findings.lock().remove_local_only(name);
                shared.local.remove(name).map(drop)
            })
        })
        .await
    }

    /// Deletes objects from the bucket and the directory.
    pub async fn delete(&self, names: Vec<ObjectName>) -> Result<()> {
        let _no_listing = self.0.is_listed.lock().await;
        let keys = Vec::from_iter(names.iter().copied().map(object_key));
        self.volume()?.delete(keys).await.map_err(for_client)?;
        self.remove_local(names.clone()).await?;
        self.on_disk(|shared| shared.inventory.update(names.into_iter().map(|it| (it, None)))).await
    }

    /// Calls `each` for all objects in service, with their sizes.
    pub async fn each(&self, mut each: impl FnMut(ObjectName, u64) + Send + 'static) -> Result<()> {
        self.list(false).await?;
        let _stable = self.0.is_listed.lock().await;
        self.on_disk(move |shared| {
            let mut after = None;
            loop {
                let mut page = shared.inventory.page(after)?;
                let Some((last, _)) = page.last() else { break };
                after = Some(*last);
                page.retain(|(name, _)| !shared.findings.lock().quarantined.contains_key(name));
                page.into_iter().for_each(|(name, bytes)| each(name, bytes));
            }
            let local_only = shared.findings.lock().local_only.clone();
            let unlisted = local_only.into_iter().filter(|(_, object)| !object.is_listed);
            unlisted.for_each(|(name, object)| each(name, object.bytes));
            Ok(())
        })
        .await
    }

    /// The size of an object in the bucket or else in the directory; 0 if neither has it. Blocks on
    /// the disk.
    pub fn size(&self, name: ObjectName) -> Result<u64> {
        let local = || self.0.findings.lock().local_only.get(&name).map_or(0, |it| it.bytes);
        Ok(self.0.inventory.get(name)?.map_or_else(local, |stored| stored.bytes))
    }

    /// The state of an object in the bucket; `None` if the bucket lacks it. Only a check of the
    /// content makes a request, and that of a cached object which a listing has put in doubt.
    pub async fn examine(&self, name: ObjectName, depth: Depth) -> Result<Option<Health>> {
        let intact = |len| Health { len, bad: Vec::new(), lost: None };
        let is_suspect = self.0.findings.lock().was_cached(name);
        match self.0.inventory.get(name)? {
            _ if is_suspect => {}
            None => return Ok(None),
            Some(stored) if depth == Depth::Footers => {
                return Ok(Some(intact(stored.len.unwrap_or(OBJECT_MAX))));
            }
            Some(_) => {}
        }
        let lost = |why| Health { lost: Some(why), ..intact(0) };
        match self.download(name).await {
            Ok(content) => Ok(Some(intact(content.len() as u64))),
            Err(error) if error.code == Code::NotFound => Ok(Some(lost(Health::MISSING))),
            Err(error) if error.code == Code::BadChecksum => Ok(Some(lost(Health::MALFORMED))),
            Err(error) if is_unreadable(&error) => Ok(Some(lost(Health::UNREADABLE))),
            Err(error) => Err(error),
        }
    }

    /// Takes objects out of service: those in the bucket by a marker, the others in the directory.
    pub async fn quarantine(&self, names: Vec<ObjectName>, now_s: i64) -> Result<()> {
        let _no_listing = self.0.is_listed.lock().await;
        let quarantine = |name| async move {
            if self.0.findings.lock().remove_local_only(name).is_some() {
                return self.on_disk(move |shared| shared.local.quarantine(name, now_s)).await;
            }
            self.volume()?.put(&marker(name, now_s), Bytes::new()).await.map_err(for_client)?;
            self.0.findings.lock().quarantined.insert(name, now_s);
            Ok(())
        };
        stream::iter(names).map(quarantine).buffer_unordered(CONCURRENCY).try_collect().await
    }

    /// The quarantined objects of the bucket. Blocks on the disk.
    pub fn quarantined(&self) -> Result<Vec<QuarantineEntry>> {
        let quarantined = self.0.findings.lock().quarantined.clone();
        let entry =
            |(name, since_s)| Ok(QuarantineEntry { name, since_s, bytes: self.size(name)? });
        quarantined.into_iter().map(entry).collect()
    }

    /// Removes the markers of objects, which returns those that still exist to service.
    pub async fn release(&self, entries: Vec<QuarantineEntry>) -> Result<()> {
        let _no_listing = self.0.is_listed.lock().await;
        let markers = Vec::from_iter(entries.iter().map(|it| marker(it.name, it.since_s)));
        self.volume()?.delete(markers).await.map_err(for_client)?;
        let mut findings = self.0.findings.lock();
        entries.iter().for_each(|entry| _ = findings.quarantined.remove(&entry.name));
        Ok(())
    }
}
