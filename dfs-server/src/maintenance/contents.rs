//! The second part of a check: every replica of every object that files refer to.

use super::storage::{Storage, intact};
use crate::cluster::Replica;
use crate::storage::objects::{Depth, Health, ObjectStore};
use crate::storeserver::VERIFY_BATCH_MAX;
use dfs_bucket::CONCURRENCY;
use dfs_core::extent::ObjectName;
use dfs_core::fsck::{Inconsistency, ObjectUse};
use dfs_core::history::view::{Numbered, numbered};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Interval between progress reports.
const STEP: Duration = Duration::from_millis(200);
/// Objects whose data is read between two pauses of the rate limit.
const DATA_BATCH: usize = 4;
/// Most corrupt objects that are remembered for health reports.
const CORRUPT_MAX: usize = 100_000;
const MISMATCH: &str = "is not as it was written";

/// One finding of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The damage, if the tree has any that a repair could address.
    pub damage: Option<Inconsistency>,
    /// The affected inode.
    pub ino: Option<Ino>,
    /// The affected file store, if the finding concerns all of it.
    pub store: Option<String>,
    /// The description.
    pub what: String,
    /// A path of the inode, relative to the root; `None` if it has none.
    pub path: Option<Vec<u8>>,
    /// The repair that was made.
    pub repaired: Option<String>,
}

impl Found {
    /// Whether it concerns only the trash or time travel. `ino` is then a number of history.
    pub(crate) fn is_in_history(&self) -> bool {
        matches!(self.ino.map(numbered), Some(Numbered::Old(..)))
    }
}

impl From<Inconsistency> for Found {
    fn from(damage: Inconsistency) -> Found {
        let (ino, what) = (Some(damage.ino()), damage.to_string());
        Found { damage: Some(damage), ino, what, ..Found::default() }
    }
}

/// Checks objects in batches.
pub struct Contents {
    storage: Storage,
    depth: Depth,
    /// Sorted by object.
    uses: Vec<ObjectUse>,
    at: usize,
    /// Bytes per second; 0: no limit.
    rate: u64,
    began: Instant,
    bytes_read: u64,
    /// Whether a corrupt replica is rewritten from an intact one.
    pub repairs_replicas: bool,
    /// Objects of which every replica failed a checksum.
    pub corrupt: BTreeSet<ObjectName>,
    /// Bytes of files checked so far.
    pub done: u64,
    /// Bytes of files to check.
    pub all: u64,
}

impl Contents {
    /// Reads at most `rate` bytes per second of each replica; 0 means no limit.
    pub fn new(storage: Storage, depth: Depth, uses: Vec<ObjectUse>, rate: u64) -> Contents {
        Contents {
            all: uses.iter().map(|used| used.range.len()).sum(),
            storage,
            depth,
            uses,
            at: 0,
            rate,
            began: Instant::now(),
            bytes_read: 0,
            repairs_replicas: false,
            corrupt: BTreeSet::new(),
            done: 0,
        }
    }

    /// Checks some more objects and returns findings without paths; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Found>>> {
        if self.at == self.uses.len() {
            return Ok(None);
        }
        let (began, mut found) = (Instant::now(), Vec::new());
        while self.at < self.uses.len() && began.elapsed() < STEP {
            self.check_batch(&mut found).await?;
        }
        if let Storage::Cluster(prober) = &self.storage
            && self.at == self.uses.len()
        {
            found.extend(prober.failed.iter().map(|(store, error)| Found {
                store: Some(store.clone()),
                what: format!("its replicas were not all checked: {error}"),
                ..Found::default()
            }));
        }
        Ok(Some(found))
    }

    async fn check_batch(&mut self, found: &mut Vec<Found>) -> Result<()> {
        let size = match (self.depth == Depth::Content, &self.storage) {
            (true, Storage::Bucket(_)) if self.rate == 0 => CONCURRENCY,
            // The objects of about one second.
            (true, Storage::Bucket(_)) => {
                (self.rate / STRIPE_UNIT).clamp(DATA_BATCH as u64, CONCURRENCY as u64) as usize
            }
            (true, _) => DATA_BATCH,
            (false, _) => VERIFY_BATCH_MAX,
        };
        let groups = self.uses[self.at..].chunk_by(|a, b| a.object == b.object).take(size);
        let groups: Vec<Vec<ObjectUse>> = groups.map(<[ObjectUse]>::to_vec).collect();
        let objects: Vec<_> = groups.iter().map(|uses| uses[0].object).collect();
        let probed = self.storage.probe(&objects, self.depth).await?;
        for (uses, replicas) in groups.iter().zip(probed) {
            let source = intact(&replicas).next();
            match source {
                Some(source) => {
                    found.extend(uses.iter().flat_map(|used| losses(used, &source.health)));
                    for replica in replicas.iter().filter(|replica| !replica.health.is_intact()) {
                        found.push(self.corrupt_replica(&uses[0], replica, source).await);
                    }
                }
                None => found.extend(self.without_intact_replica(uses, &replicas)),
            }
            self.at += uses.len();
            self.done += uses.iter().map(|used| used.range.len()).sum::<u64>();
            self.bytes_read += replicas.first().map_or(0, |replica| replica.health.len);
        }
        if self.depth == Depth::Content && self.rate > 0 {
            let due = Duration::from_secs_f64(self.bytes_read as f64 / self.rate as f64);
            sleep(due.saturating_sub(self.began.elapsed())).await;
        }
        Ok(())
    }

    /// Reports a corrupt replica, and repairs it from the intact `source` if that is wanted.
    async fn corrupt_replica(
        &self,
        used: &ObjectUse,
        replica: &Replica,
        source: &Replica,
    ) -> Found {
        let (object, store) = (ObjectStore::text(used.object), &replica.store);
        let fault = replica.health.lost.unwrap_or(MISMATCH);
        let what = format!("the replica of object {object} on {store} {fault}");
        let mut found = Found { ino: Some(used.ino), what, ..Found::default() };
        if self.repairs_replicas {
            match Box::pin(self.storage.repair(store, used.object, &source.store)).await {
                Ok(()) => found.repaired = Some(format!("rewritten from {}", source.store)),
                Err(error) => found.what += &format!("; not repaired: {error}"),
            }
        }
        found
    }

    fn without_intact_replica(&mut self, uses: &[ObjectUse], replicas: &[Replica]) -> Vec<Found> {
        if !self.storage.is_complete() {
            return uses.iter().map(unavailable).collect();
        }
        let missing = Health { len: 0, bad: Vec::new(), lost: Some(Health::MISSING) };
        let healths = replicas.iter().map(|replica| &replica.health);
        let best = healths.min_by_key(|health| (health.lost.is_some(), health.bad.len()));
        let best = best.unwrap_or(&missing);
        let found: Vec<_> = uses.iter().flat_map(|used| losses(used, best)).collect();
        // A scan finds every other loss by itself.
        let is_hidden = best.lost.is_none()
            || matches!(self.storage, Storage::Bucket(_)) && best.lost != Some(Health::MISSING);
        if is_hidden && !found.iter().all(Found::is_in_history) && self.corrupt.len() < CORRUPT_MAX
        {
            self.corrupt.insert(uses[0].object);
        }
        found
    }
}

/// The bytes of a file that a replica in this state cannot supply.
fn losses(used: &ObjectUse, health: &Health) -> Vec<Found> {
    if let Some(why) = health.lost {
        return used.affected_by(Range::ALL, why).into_iter().map(Found::from).collect();
    }
    let short = used.affected_by(Range::new(health.len, u64::MAX), "is too short");
    let bad = health.bad.iter().filter_map(|bad| used.affected_by(*bad, MISMATCH));
    short.into_iter().chain(bad).map(Found::from).collect()
}

/// An unreachable store may hold the data, so this is not damage and no repair acts on it.
fn unavailable(used: &ObjectUse) -> Found {
    let (Range { start, end }, object) = (used.range, ObjectStore::text(used.object));
    let what = format!(
        "bytes {start} to {end} are unavailable: no reachable file store has an intact replica of \
         object {object}"
    );
    Found { ino: Some(used.ino), what, ..Found::default() }
}
