//! Reads and writes of the name server itself in the file stores: for the path API, HTTP,
//! compaction, backups, and clients that cannot reach the stores.

use super::{RETRY_DELAY, Replicas};
use crate::storage::disk::Space;
use crate::storage::objects::{ObjectStore, Replicated};
use crate::storeserver::Peers;
use bytes::Bytes;
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::range::Range;
use dfs_core::stores::{Capacity, Load, Store, Stripes, capacity, ranked};
use dfs_core::{Code, FsError, Result};
use dfs_proto::blocks::{self, Digest};
use dfs_proto::convert::{extent_to, store_from};
use dfs_proto::objects::ObjectReader;
use dfs_proto::replication::{Candidate, Quorum};
use dfs_proto::{objects, v1};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;

/// With less room, the store of the name server counts as full: its disk also takes the commit.
const OWN_ROOM_MIN: u64 = 2 * dfs_core::limits::STRIPE_UNIT;
/// Longest time for a file store to hash one stripe.
const HASH_TIMEOUT: Duration = Duration::from_secs(10);

impl Replicated for Replicas {
    fn read(&self, name: ObjectName, part: Option<Range>) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(self.read_any(name, part))
    }

    fn hash<'a>(&'a self, extents: &'a [Extent], block: u64) -> BoxFuture<'a, Option<Vec<Digest>>> {
        Box::pin(self.hash_at_holder(extents, block))
    }

    fn write(&self, name: ObjectName, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.replicate(name, bytes))
    }

    fn prefers_other_stores(&self, room: u64) -> bool {
        let Some(own) = self.own.get() else { return false };
        if self.registry().draining.contains(&own.address) || own.objects.disk_fault().is_some() {
            return true;
        }
        // A local replica saves a transfer, so a small difference does not count.
        let (mut stores, more) = (self.registry().infos(), room.saturating_add(room / 4));
        stores.retain(|it| it.address != own.address && it.weight > 0 && it.free_bytes > more);
        stores.len() >= self.plan.replicas
            || room < OWN_ROOM_MIN && self.are_enough(stores.len()).is_ok()
    }

    fn write_to_other_stores(&self, name: ObjectName, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (version, mut stores) =
                (self.next_version().await?, self.with_room(self.key(name))?);
            stores.retain(|store| self.own.get().is_none_or(|own| own.address != *store));
            self.send(name, version, stores, 0, bytes).await
        })
    }

    fn stored_len(&self, name: ObjectName) -> Result<Option<u64>> {
        let replicas = self.table.holders(&ObjectStore::text(name))?;
        Ok(replicas.into_values().find(|copy| !copy.tombstone).map(|copy| copy.len))
    }

    fn includes_local(&self) -> bool {
        self.has_own_store
    }

    fn space(&self) -> Space {
        let stores = self.registry().infos();
        let copies = self.plan.replicas.min(stores.len()).max(1) as u64;
        let free = super::unmetered::all_free_bytes(&stores).sum::<u64>() / copies;
        let stored = stores.iter().map(|store| store.stored_bytes).sum::<u64>() / copies;
        // Small stores that are being drained must not lower it below what users are shown.
        let free = free.max(self.redundant_space().free);
        Space { total: stored + free, free, available: free }
    }

    fn redundant_space(&self) -> Space {
        let registry = self.registry();
        redundant_space(registry.infos(), registry.last_reports(), self.plan.replicas)
    }

    fn check_space_known(&self) -> Result<()> {
        self.knows_space()
    }

    fn stripes(&self) -> Stripes {
        self.plan.stripes
    }

    fn refresh_space(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            // It shares its disk with the metadata, which may have shrunk.
            if let Some(own) = self.own.get() {
                let measured = own.measure().await;
                self.registry().record_deletion(&own.address, Some(measured));
            }
            self.registry().is_space_current()
        })
    }

    fn is_space_partial(&self) -> bool {
        self.absent_count() > 0
    }

    fn is_full(&self) -> bool {
        let mut stores = self.registry().infos();
        // A store that is down may have got room meanwhile.
        stores.retain(|it| !it.draining && it.condition() != v1::StoreCondition::Unresponsive);
        let with_room = stores.iter().filter(|store| store.weight > 0).count();
        self.are_enough(stores.len()).is_ok() && self.are_enough(with_room).is_err()
    }
}

impl Replicas {
    /// Writes an object with this version to the stores of its replica set.
    pub(super) async fn write(&self, name: ObjectName, version: u64, bytes: Bytes) -> Result<()> {
        let stores = self.with_room(self.key(name))?;
        self.send(name, version, stores, 0, bytes).await
    }

    async fn replicate(&self, name: ObjectName, bytes: Bytes) -> Result<()> {
        if !self.is_connected() {
            // An import. The local store indexes these objects when it starts, and repair then
            // replicates them.
            let text = "cannot import file data without a local file store: use --role all";
            return self.has_own_store.then_some(()).ok_or(FsError::new(Code::Invalid, text));
        }
        let version = self.next_version().await?;
        let (mut stores, own) = (self.with_room(self.key(name))?, self.own.get());
        if let Some(own) = own {
            own.note(name, version, bytes.len() as u64).await?;
            stores.retain(|store| *store != own.address);
            let domains = self.domains();
            stores.sort_by_key(|store| domains.get(store) == domains.get(&own.address));
        }
        // A drain may have begun during the local write, and the store may already look empty.
        let staying = own.filter(|own| !self.registry().draining.contains(&own.address));
        self.send(name, version, stores, staying.iter().len(), bytes).await
    }

    /// Writes an object to the first of `stores` that accept it; `existing` replicas exist already.
    async fn send(
        &self,
        name: ObjectName,
        version: u64,
        stores: Vec<String>,
        existing: usize,
        bytes: Bytes,
    ) -> Result<()> {
        let (stores, quorum) = self.candidates(stores, existing)?;
        self.peers()?
            .replicator()
            .write(&stores, quorum, objects::header(name, version), bytes)
            .await
    }

    /// Writes a part of the copy of the metadata, in one round trip. It may use the last space of
    /// full stores, because `fsync` after a removal needs it too.
    pub(super) async fn write_metadata(&self, name: ObjectName, bytes: Bytes) -> Result<()> {
        let stores = self.with_room(self.key(name)).unwrap_or_else(|_| {
            let all = self.registry().stores();
            let staying = ranked(&all, self.key(name)).into_iter().filter(|it| !it.is_leaving);
            staying.map(|store| store.address.clone()).collect()
        });
        let ((stores, quorum), header) =
            (self.candidates(stores, 0)?, objects::header(name, self.next_version().await?));
        let written = self.peers()?.replicator().write_each(&stores, quorum, &header, &bytes).await;
        written.map_err(|error| match self.is_full() {
            true => FsError::new(Code::NoSpace, error.message),
            false => error,
        })
    }

    /// The routes to `stores`, and how many of them must add to the `existing` replicas.
    fn candidates(&self, stores: Vec<String>, existing: usize) -> Result<(Vec<Candidate>, Quorum)> {
        self.are_enough(existing + stores.len())?;
        let (peers, mut domains) = (self.peers()?, self.domains());
        let candidate = |address: String| {
            let domain = domains.remove(&address).unwrap_or_default();
            Ok(Candidate { route: peers.route(&address)?, domain, address })
        };
        let stores = stores.into_iter().map(candidate).collect::<Result<_>>()?;
        let least = self.write_quorum().min(self.plan.replicas) - existing;
        Ok((stores, Quorum { wanted: self.plan.replicas - existing, least }))
    }

    /// The failure domain of each registered store.
    pub(crate) fn domains(&self) -> BTreeMap<String, String> {
        let stores = self.registry().stores();
        stores.iter().map(|store| (store.address.clone(), store.domain().to_owned())).collect()
    }

    /// Asks the holders of the first object. The objects of a stripe normally share their stores.
    async fn hash_at_holder(&self, extents: &[Extent], block: u64) -> Option<Vec<Digest>> {
        let first = extents.iter().find_map(|extent| match extent.source {
            Source::Object(name, _) => Some(name),
            Source::Inline(_) | Source::Hole => None,
        })?;
        let count = extents.iter().map(|extent| extent.range.len()).sum::<u64>().div_ceil(block);
        let extents = extents.iter().map(extent_to).collect();
        let (request, peers) = (v1::HashReq { extents, block_bytes: block }, self.peers().ok()?);
        let mut stores = self.holders(&ObjectStore::text(first)).ok()?;
        if stores.is_empty() {
            // A new replica is reported with a delay.
            stores = self.with_room(self.key(first)).ok()?;
        }
        for store in stores {
            let mut client = peers.store(&store).ok()?;
            match self.reply_of(&store, HASH_TIMEOUT, client.hash(request.clone())).await {
                Ok(reply) => {
                    let digests = blocks::decode(&reply.digests).ok()?;
                    return (digests.len() as u64 == count).then(|| digests.to_vec());
                }
                Err(error) => tracing::debug!(%error, store, "a file store did not hash a stripe"),
            }
        }
        None
    }

    /// Tries the known holders, then all other stores: a new replica is reported with a delay.
    async fn read_any(&self, name: ObjectName, part: Option<Range>) -> Result<Bytes> {
        let (text, peers) = (ObjectStore::text(name), self.peers()?);
        let absent = self.absent_count();
        let (mut candidates, stores) = (self.holders(&text)?, self.registry().stores());
        for store in ranked(&stores, self.key(name)) {
            if !candidates.contains(&store.address) {
                candidates.push(store.address.clone());
            }
        }
        candidates
            .sort_by_key(|it| peers.replicator().is_avoided(it) || self.registry().is_down(it));
        let (mut unreachable, mut failed) = (None, None);
        for store in candidates {
            match self.unless_down(&store, Box::pin(read_from(peers, &store, &text, part))).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) if error.code == Code::NotFound => {}
                Err(error) if error.code == Code::Unavailable => unreachable = Some(error),
                Err(error) => failed = Some(error),
            }
        }
        if let Some(error) = unreachable {
            return Err(FsError::new(Code::Retry(RETRY_DELAY), error.message));
        }
        self.is_ready()?;
        // Also counted before the attempts: a store may have registered during them.
        let absent = absent.max(self.absent_count());
        if absent > 0 {
            let text = format!("object {text} may be on one of {absent} unreachable file stores");
            return Err(FsError::new(Code::Retry(RETRY_DELAY), text));
        }
        Err(failed.unwrap_or_else(|| FsError::new(Code::NotFound, format!("object {text}"))))
    }
}

/// The space in which data gets all its replicas. `absent` are the last reports of the stores that
/// are down.
fn redundant_space(
    mut stores: Vec<v1::StoreInfo>,
    absent: Vec<v1::StoreInfo>,
    replicas: usize,
) -> Space {
    let capacity_of = |stores: &[v1::StoreInfo], is_leaving: &dyn Fn(&v1::StoreInfo) -> bool| {
        let load = |(info, free): (&v1::StoreInfo, u64)| Load {
            store: Store { is_leaving: is_leaving(info), ..store_from(info) },
            stored: info.stored_bytes,
            free,
        };
        let loads = stores.iter().zip(super::unmetered::all_free_bytes(stores)).map(load);
        capacity(&Vec::from_iter(loads), replicas)
    };
    let is_unfit = |store: &v1::StoreInfo| store.draining || !store.fault.is_empty();
    let fit = stores.iter().filter(|store| !is_unfit(store)).count();
    let Capacity { mut used, mut free, .. } = capacity_of(&stores, &is_unfit);
    if fit < replicas {
        // Nothing can replace the other stores, so new data needs room on them when they return.
        stores.extend(absent);
        let all = capacity_of(&stores, &|store| store.draining);
        // Without a working store, writes wait for one. They do not lack space.
        (used, free) = (all.used, if fit == 0 { all.free } else { free.min(all.free) });
    }
    Space { total: used.saturating_add(free), free, available: free }
}

/// Reads a part of an object, or all of it, from one store.
async fn read_from(peers: &Peers, store: &str, name: &str, part: Option<Range>) -> Result<Bytes> {
    // In a request, length 0 means "to the end".
    let (off, len) = match part {
        Some(part) if part.is_empty() => return Ok(Bytes::new()),
        Some(part) => (part.start, part.len()),
        None => (0, 0),
    };
    let request = v1::ReadObjectReq { path: name.into(), off, len, ..Default::default() };
    let mut reading = ObjectReader::start(peers.route(store)?, request).await?;
    let mut pieces = Vec::new();
    while let Some(piece) = reading.next().await? {
        pieces.push(piece);
    }
    let bytes = Bytes::from(pieces.concat());
    let interrupted = || FsError::new(Code::Unavailable, format!("{store} stopped sending {name}"));
    let whole = reading.header.ok_or_else(interrupted)?.len;
    let wanted = part.unwrap_or(Range::new(0, whole));
    require!(wanted.end <= whole, Invalid, "{len} bytes at {off} of object {name} of {whole}");
    (bytes.len() as u64 == wanted.len()).then_some(bytes).ok_or_else(interrupted)
}

#[test]
fn regression_store_that_is_down_never_raises_the_free_space() {
    let store = |host: &str, free_bytes, fault: &str| v1::StoreInfo {
        address: format!("{host}:1"),
        stored_bytes: 10,
        free_bytes,
        fault: fault.into(),
        ..v1::StoreInfo::default()
    };
    let free = |stores: &[_], absent: &[_]| redundant_space(stores.into(), absent.into(), 3).free;
    let (up, small) = (["a", "b", "c"].map(|host| store(host, 90, "")), [store("d", 20, "")]);
    assert_eq!(free(&up[..2], &small), 20, "its replicas need room when it returns");
    assert_eq!(free(&up, &small), 90, "another store takes its replicas");
    let silent = ["c", "d"].map(|host| store(host, 90, "it does not answer"));
    assert_eq!(free(&[&up[..2], &silent].concat(), &[]), 87, "two stores take all data");
    assert_eq!(free(&[], &up), 90, "an outage is not a full disk");
}
