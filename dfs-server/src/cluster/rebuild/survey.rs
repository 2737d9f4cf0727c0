//! Discovers all file stores of a file system from some of them, and lists what they hold.

use crate::cluster::records::{LOG_GROUP, RECORDS, place_of};
use crate::storage::metadata::{self, Batch};
use crate::storage::objects::ObjectStore;
use crate::storeserver::{Peers, part_of};
use dfs_core::extent::ObjectName;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::{Reply, answer};
use dfs_proto::objects;
use dfs_proto::status::to_error;
use dfs_proto::v1::{ClusterInfo, Copy, GossipReq, ListCopiesReq};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for each reply of a store.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The highest numbers in use.
#[derive(Clone, Copy, Debug, Default)]
pub struct HighestNumbers {
    pub ino: u64,
    pub content_version: u64,
    pub replica_version: u64,
    pub epoch: u16,
}

/// The parts of one record that were found, by index.
#[derive(Default)]
pub struct Record(BTreeMap<u32, Part>);

struct Part {
    name: ObjectName,
    len: u64,
    holders: Vec<String>,
}

/// Records by inode group, then by version.
type Records = BTreeMap<u64, BTreeMap<u64, Record>>;

/// What one store reported.
#[derive(Default)]
struct Listing {
    /// `None` for a store of an earlier release.
    cluster: Option<ClusterInfo>,
    announced: String,
    /// The parts of records, with their lengths.
    parts: Vec<(ObjectName, u64)>,
    has_replicas: bool,
    highest: HighestNumbers,
}

/// The state of all stores that could be reached.
pub struct Survey {
    peers: Peers,
    /// `None` if no store knows its file system.
    pub id: Option<FileSystemId>,
    pub highest: HighestNumbers,
    records: Records,
    /// The membership as of the latest leader that any store has heard of. Older lists may name
    /// stores that were decommissioned since.
    members: (u64, BTreeSet<String>),
    /// Addresses that were given or announced by a store that answered.
    reached: BTreeSet<String>,
    /// Why a store could not be used.
    failures: BTreeMap<String, String>,
    given: Vec<String>,
}

impl Survey {
    /// Visits `given` and every store that they name. Fails with `Invalid` if the given stores
    /// belong to different file systems.
    pub async fn of(peers: Peers, given: &[String]) -> Result<Survey> {
        let (highest, records, members, reached, failures) = Default::default();
        let given = given.to_vec();
        let mut survey =
            Survey { peers, id: None, highest, records, members, reached, failures, given };
        let mut queue = VecDeque::from(survey.given.clone());
        let (mut visited, mut deferred) = (BTreeSet::new(), BTreeSet::new());
        while let Some(address) = queue.pop_front() {
            if survey.reached.contains(&address) || !visited.insert(address.clone()) {
                continue;
            }
            match survey.visit(&address).await {
                Ok(Some(named)) => queue.extend(named),
                // Another store may supply the ID that this one needs to be asked with.
                Ok(None) if deferred.insert(address.clone()) => {
                    visited.remove(&address);
                    queue.push_back(address);
                }
                Ok(None) => {}
                Err(error) if error.code == Code::Exists && survey.given.contains(&address) => {
                    fail!(Invalid, "file store {address} {}", error.message);
                }
                Err(error) => {
                    survey.failures.insert(address, error.message);
                }
            }
        }
        Ok(survey)
    }

    /// Adds a store and returns the stores that it names; `None` if it cannot be identified yet.
    /// Fails with `Exists` if it belongs to another file system.
    async fn visit(&mut self, address: &str) -> Result<Option<Vec<String>>> {
        let unreachable = |error: FsError| {
            FsError::new(Code::Unavailable, format!("cannot be listed: {}", error.message))
        };
        let mut listing = list(&self.peers, address).await.map_err(unreachable)?;
        let cluster = match listing.cluster.take() {
            Some(cluster) => cluster,
            None => match self.cluster_by_gossip(address, &listing).await? {
                Some(cluster) => cluster,
                None => return Ok(None),
            },
        };
        if cluster.id == 0 && !listing.has_replicas {
            let text = "is empty and was never registered: its data directory may be a new one";
            return Err(FsError::new(Code::NotFound, text));
        }
        let id = Some(FileSystemId(cluster.id)).filter(|id| id.0 != 0);
        if let Some((own, other)) = id.zip(self.id).filter(|(own, other)| own != other) {
            fail!(Exists, "belongs to file system {own}, the other stores to {other}");
        }
        self.id = self.id.or(id);
        let stores = cluster.stores.iter().map(|store| store.address.clone());
        let named: Vec<_> = stores.chain(cluster.absent.iter().cloned()).collect();
        if cluster.leader > self.members.0 {
            self.members = (cluster.leader, BTreeSet::new());
        }
        if cluster.leader == self.members.0 {
            self.members.1.extend(named.iter().cloned());
        }
        self.add(address, listing);
        Ok(Some(named))
    }

    /// A store of an earlier release names its peers only to a caller that knows its ID.
    async fn cluster_by_gossip(
        &self,
        address: &str,
        listing: &Listing,
    ) -> Result<Option<ClusterInfo>> {
        let mut id = self.id.map(|id| id.0);
        let mut own = Records::new();
        merge(&mut own, address, &listing.parts);
        for record in own.values().flat_map(BTreeMap::values).filter(|r| r.is_complete()) {
            if let Ok((key, _)) = self.read(record).await {
                id = Some(FileSystemId::of_key(&key).0);
                break;
            }
        }
        let Some(id) = id else { return Ok(None) };
        let mut store = self.peers.store(address)?;
        let request = GossipReq { cluster: id, ..GossipReq::default() };
        match answer(REPLY_TIMEOUT, store.gossip(request)).await {
            Ok(reply) => {
                let stores = reply.members.into_iter().filter_map(|beat| beat.store).collect();
                Ok(Some(ClusterInfo { id, leader: reply.leader, stores, ..Default::default() }))
            }
            Err(error) if error.code == Code::Invalid => {
                let text = format!("does not belong to file system {}", FileSystemId(id));
                Err(FsError::new(Code::Exists, text))
            }
            Err(error) => Err(error),
        }
    }

    fn add(&mut self, address: &str, listing: Listing) {
        self.reached.extend([address.to_owned(), listing.announced]);
        merge(&mut self.records, address, &listing.parts);
        let (all, own) = (&mut self.highest, listing.highest);
        all.ino = all.ino.max(own.ino);
        all.content_version = all.content_version.max(own.content_version);
        all.replica_version = all.replica_version.max(own.replica_version);
        all.epoch = all.epoch.max(own.epoch);
    }

    /// One line for each store that should have been read and was not.
    pub fn missing_stores(&self) -> Vec<String> {
        let wanted: BTreeSet<_> = self.given.iter().chain(&self.members.1).collect();
        let missing = wanted.into_iter().filter(|address| !self.reached.contains(*address));
        let line = |address: &String| {
            let why = self.failures.get(address).map(String::as_str);
            format!("file store {address} {}", why.unwrap_or("does not name its file system"))
        };
        let mut lines: Vec<_> = missing.map(line).collect();
        if lines.is_empty() && self.members.1.is_empty() {
            lines.push("none of the given file stores has a list of the others".into());
        }
        lines
    }

    /// The version of each group's newest complete record; 0 if it has only parts of records.
    pub fn newest_versions(&self) -> BTreeMap<u64, u64> {
        let newest = |all: &BTreeMap<u64, Record>| {
            let complete = all.iter().rev().find(|(_, record)| record.is_complete());
            complete.map_or(0, |(version, _)| *version)
        };
        let groups = self.records.iter().filter(|(group, _)| **group != LOG_GROUP);
        groups.map(|(group, all)| (*group, newest(all))).collect()
    }

    /// The versions and groups of those records and of all segments, in the order in which they
    /// were written: if two claim one name, the later one is right.
    pub fn in_order(&self) -> BTreeSet<(u64, u64)> {
        let segments = self.records.get(&LOG_GROUP).into_iter().flat_map(BTreeMap::keys);
        let records = self.newest_versions().into_iter().map(|(group, version)| (version, group));
        records.chain(segments.map(|version| (*version, LOG_GROUP))).collect()
    }

    /// A segment of the log, if all its parts exist.
    pub fn segment(&self, version: u64) -> Option<&Record> {
        self.records.get(&LOG_GROUP)?.get(&version).filter(|segment| segment.is_complete())
    }

    /// The records of a group of which all parts exist, newest first.
    pub fn complete_records(&self, group: u64) -> Vec<&Record> {
        let all = self.records.get(&group).into_iter().flat_map(|all| all.values().rev());
        all.filter(|record| record.is_complete()).collect()
    }

    /// The cookie key and the rows of a record.
    pub async fn read(&self, record: &Record) -> Result<([u8; 16], Batch)> {
        let mut packed = Vec::new();
        for part in record.0.values() {
            packed.extend(self.read_part(part).await?);
        }
        let rows = metadata::unpack(&packed)?;
        let key = metadata::key_of(&rows);
        Ok((key.ok_or_else(|| FsError::new(Code::Io, "it names no file system"))?, rows))
    }

    async fn read_part(&self, part: &Part) -> Result<Vec<u8>> {
        let mut last = FsError::from(Code::NotFound);
        for store in &part.holders {
            let (mut pieces, request) = (Vec::new(), part_of(part.name, 0, part.len));
            let read = objects::read(self.peers.to(store)?, request, &mut pieces);
            match timeout(REPLY_TIMEOUT, read).await.unwrap_or_else(|_| Err(timed_out())) {
                Ok(()) => return Ok(pieces.concat()),
                Err(error) => last = FsError::new(error.code, format!("{store}: {error}")),
            }
        }
        Err(last)
    }
}

impl Record {
    fn is_complete(&self) -> bool {
        let place = self.0.values().next().and_then(|part| place_of(part.name));
        place.is_some_and(|(_, _, count)| self.0.len() == count as usize)
    }
}

impl Listing {
    fn add(&mut self, copy: &Copy) {
        self.highest.replica_version = self.highest.replica_version.max(copy.version);
        self.has_replicas |= !copy.tombstone;
        let Some(name) = ObjectStore::named(&copy.name) else { return };
        if name.ino.0 < RECORDS {
            self.highest.ino = self.highest.ino.max(name.ino.0);
            self.highest.content_version = self.highest.content_version.max(name.born);
        } else if place_of(name).is_some() && !copy.tombstone {
            self.parts.push((name, copy.len));
        }
    }
}

fn merge(records: &mut Records, store: &str, parts: &[(ObjectName, u64)]) {
    for &(name, len) in parts {
        let Some((group, index, _)) = place_of(name) else { continue };
        let record = records.entry(group).or_default().entry(name.born).or_default();
        let part = record.0.entry(index).or_insert(Part { name, len, holders: Vec::new() });
        part.holders.push(store.to_owned());
    }
}

fn timed_out() -> FsError {
    FsError::new(Code::Unavailable, "no reply in time")
}

async fn list(peers: &Peers, address: &str) -> Result<Listing> {
    let mut store = peers.store(address)?;
    let pages = timeout(REPLY_TIMEOUT, store.list_files_and_tombstones(ListCopiesReq::default()));
    let pages = pages.await.map_err(|_| timed_out())?;
    let mut pages = pages.map_err(|status| to_error(&status))?.into_inner();
    let mut listing = Listing::default();
    loop {
        let page = timeout(REPLY_TIMEOUT, pages.message()).await.map_err(|_| timed_out())?;
        let Some(page) = page.map_err(|status| to_error(&status))? else { return Ok(listing) };
        let page = page.into_result()?;
        page.copies.iter().for_each(|copy| listing.add(copy));
        if let Some(cluster) = page.cluster {
            listing.highest.replica_version = listing.highest.replica_version.max(page.highest);
            listing.highest.epoch = u16::try_from(page.epoch).unwrap_or(0);
            (listing.cluster, listing.announced) = (Some(cluster), page.address);
        }
    }
}
