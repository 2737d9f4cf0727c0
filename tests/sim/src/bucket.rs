//! A bucket that delays and refuses requests and loses replies, and its invariant: a restore at any
//! moment finds every object that its metadata refers to.

use crate::{machine, storage};
use dfs_bucket::memory::{Fate, Memory};
use dfs_bucket::{Bucket, Contents, Volume, object_key};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, Result};
use dfs_server::bucket::binding;
use dfs_server::gc::{BucketStorage, Collector, QUARANTINE_RETENTION};
use dfs_server::maintenance::bucket::Reader;
use dfs_server::nameserver::NameServer;
use dfs_server::nameserver::committer::CopyPolicy;
use dfs_server::storage::metadata::{MemoryStore, MetaStore};
use dfs_server::storage::objects::{BucketLimits, BucketObjects, ObjectStore, Objects};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Holds two or three objects.
const LIMITS: BucketLimits = BucketLimits { cache: 300_000, capacity: None };
/// The pause between restores.
const RESTORE_EVERY: Duration = Duration::from_secs(5);

/// An empty bucket that mistreats about one request in eight.
pub fn faulty() -> Arc<Memory> {
    Memory::new(|| match machine::chance() {
        [0..8, ..] => Fate::Refused,
        [8..24, ..] => Fate::ReplyLost,
        [24..30, time, ..] => Fate::Delayed(Duration::from_millis(u64::from(time) * 100)),
        [30, ..] => Fate::Unanswered,
        [_, time, ..] => Fate::Answered(Duration::from_millis(time.into())),
    })
}

fn bucket_of(memory: Arc<Memory>) -> Bucket {
    Bucket::new("s3://sim".parse().expect("a valid URL"), memory)
}

/// Objects with the directory as their cache. Each start has an empty inventory, as a new leader
/// does.
pub fn objects(local: ObjectStore, disk: &std::path::Path) -> Result<Objects> {
    let inventory = tempfile::tempdir_in(disk.with_file_name("")).expect("a directory").keep();
    let bucket =
        BucketObjects::open(local.clone(), &inventory.join("db"), LIMITS, machine::THREADS)?;
    Ok(Objects::new(local, None, machine::THREADS).in_bucket(bucket))
}

/// Attaches the bucket, starts its tasks, and returns the collector.
pub async fn attach(server: &Arc<NameServer>, memory: &Arc<Memory>) -> Result<Arc<Collector>> {
    let bucket = bucket_of(memory.clone());
    let attach = async || {
        let volume = match Volume::open(&bucket, None).await? {
            Some(volume) => volume,
            None => {
                // A descriptor that lands late could replace that of a second attempt.
                let (reliable, id) = (bucket_of(memory.reliable()), server.history.identity().id);
                Volume::create(&reliable, None, Contents::FileSystem, id).await?;
                Volume::open(&bucket, None).await?.expect("it was just created")
            }
        };
        let claimant = binding::Claimant { home: 1, ..Default::default() };
        binding::attach(server, volume.on(machine::THREADS), claimant).await
    };
    let mirror = loop {
        match attach().await {
            Err(error) if error.code == Code::Unavailable => {}
            attached => break attached?,
        }
    };
    server.activity.copy.set_policy(CopyPolicy { is_synchronous: true, ..CopyPolicy::default() });
    dfs_threads::spawn(mirror.clone().run());
    let storage = Arc::new(BucketStorage::new(server.clone(), mirror));
    Ok(Collector::new(server.clone(), storage, None, QUARANTINE_RETENTION))
}

/// Describes the first of these objects that the bucket lacks.
pub fn lost(memory: &Memory, objects: &BTreeSet<ObjectName>) -> Option<String> {
    let values = memory.values.lock();
    let stored = BTreeSet::from_iter(values.keys().filter_map(|key| Some(key.split_once('/')?.1)));
    let name = objects.iter().find(|name| !stored.contains(&*object_key(**name)))?;
    Some(format!("the bucket lacks the referenced object {}", ObjectStore::text(*name)))
}

/// Adds the machine that checks restores, if the server has a bucket.
pub fn start_restorer(
    sim: &mut turmoil::Sim<'_>,
    bucket: Option<Arc<Memory>>,
    metadata: Arc<MemoryStore>,
    directory: PathBuf,
) {
    let Some(memory) = bucket else { return };
    sim.host("restorer", move || {
        keep_restoring(memory.clone(), metadata.clone(), directory.clone())
    });
}

/// Restores from a snapshot of the bucket again and again, and fails if an object is missing.
async fn keep_restoring(
    memory: Arc<Memory>,
    metadata: Arc<MemoryStore>,
    directory: PathBuf,
) -> turmoil::Result {
    loop {
        sleep(RESTORE_EVERY).await;
        lost(&memory, &storage::referenced(&metadata)).map_or(Ok(()), Err)?;
        let snapshot = Memory::new(|| Fate::Answered(Duration::ZERO));
        snapshot.values.lock().clone_from(&memory.values.lock());
        if !snapshot.values.lock().keys().any(|key| key.contains("/generations/")) {
            continue;
        }
        let volume = Volume::open_existing(&bucket_of(snapshot.clone()), None).await?;
        let reader = Reader::open(volume.on(machine::THREADS), None).await?;
        let temp = tempfile::tempdir_in(&directory)?;
        let (store, problem) = reader.metadata(&temp.path().join("meta.db")).await?;
        let mut objects = BTreeSet::new();
        store.each_object(&mut |name| _ = objects.insert(name))?;
        let fault = problem.map(str::to_owned).or_else(|| lost(&snapshot, &objects));
        fault.map_or(Ok(()), |fault| Err(format!("in a restore: {fault}")))?;
    }
}
