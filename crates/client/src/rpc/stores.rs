//! Reads and writes objects directly on the file stores of a cluster (PROTOCOL 6).
//!
//! An object's replica set is computed from its name and the list of stores (`dfs_core::stores`).
//! The name server is asked only if the object is not found there.

use super::capabilities::{Capabilities, ObjectAccess};
use crate::config::Address;
use crate::transport::data_channel;
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::stores::{Right, Store, Stripes, key_of, ranked};
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::{object_to, store_from};
use dfs_proto::link::{Link, Route};
use dfs_proto::objects::{self, ObjectReader};
use dfs_proto::replication::{Candidate, Quorum, Replicator};
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_proto::v1::{self, ObjectHeader};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

/// Lifetime of the cached store list. Its replica version number stays valid much longer.
const FRESH: Duration = Duration::from_secs(20);
/// The same if it has fewer stores than an object has replicas, so that a new store is used soon.
const FRESH_IF_INCOMPLETE: Duration = Duration::from_secs(1);
/// Delay before a hedged request to another store; doubles with each attempt.
const HEDGE: Duration = Duration::from_millis(40);
/// The same for each further piece.
const STALL: Duration = Duration::from_millis(150);
/// Timeout for a reply of the name server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// A store fails a check after this time without progress.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The client's view of the file stores, with its connections and capabilities.
pub(super) struct Stores {
    /// The address of the name server.
    server: Address,
    known: Mutex<StoreList>,
    replicator: Replicator,
    pub capabilities: Capabilities,
}

#[derive(Default)]
struct StoreList {
    stores: Vec<Store>,
    rep: v1::StoresRep,
    requested_at: Option<Instant>,
    channels: HashMap<String, Route>,
}

impl StoreList {
    fn ranked(&self, name: ObjectName) -> Vec<&Store> {
        ranked(&self.stores, key_of(name, self.rep.width))
    }

    fn is_fresh(&self, reaches_enough: bool) -> bool {
        let is_complete = reaches_enough && self.stores.len() >= self.rep.replicas.max(1) as usize;
        let lifetime = if is_complete { FRESH } else { FRESH_IF_INCOMPLETE };
        !self.stores.is_empty() && self.requested_at.is_some_and(|at| at.elapsed() < lifetime)
    }

    /// The stores that work for the name server, and that a client should therefore reach.
    fn working(&self) -> impl Iterator<Item = &String> {
        let is_emptied = |store: &v1::StoreInfo| store.draining && store.copies == 0;
        let stores =
            self.rep.stores.iter().filter(move |it| it.fault.is_empty() && !is_emptied(it));
        stores.map(|store| &store.address)
    }

    fn write_quorum(&self) -> usize {
        self.rep.min_write_replicas.max(1) as usize
    }

    /// Whether too many stores were full. If too few are left that are not being drained, the
    /// others are unreachable.
    fn is_full(&self) -> bool {
        let count = |is_wanted: fn(&&Store) -> bool| self.stores.iter().filter(is_wanted).count();
        let least = self.write_quorum();
        count(|it| it.weight > 0) < least && count(|it| !it.is_leaving) >= least
    }

    /// The stores for a new object, best first; `Unavailable` if there are too few. If too many were
    /// full, they are tried anyway: that makes them free history, and the list may be outdated.
    fn candidates(&self, name: ObjectName) -> Result<Vec<Store>> {
        let (mut stores, is_full) = (self.ranked(name), self.is_full());
        stores.retain(|store| store.weight > 0 || !store.is_leaving && is_full);
        let (chain, least) = (Vec::from_iter(stores.into_iter().cloned()), self.write_quorum());
        if chain.len() < least {
            let text = format!("{} file stores are available, {least} are required", chain.len());
            return Err(FsError::new(Code::Unavailable, text));
        }
        Ok(chain)
    }
}

/// Whether a store that failed like this may still deliver later.
fn is_transient(error: &FsError) -> bool {
    matches!(error.code, Code::Unavailable | Code::Grace(_) | Code::Retry(_))
}

/// Of the failures of two stores, the one that decides the read. Data is corrupt only if no store
/// is unreachable, and missing only if all stores say so.
fn decisive_error(first: FsError, second: FsError) -> FsError {
    let rank = |error: &FsError| (is_transient(error), error.code != Code::NotFound);
    if rank(&first) > rank(&second) { first } else { second }
}

/// A read whose first piece has arrived.
struct StartedRead {
    reading: ObjectReader,
    first: Bytes,
    from: String,
}

impl Stores {
    /// Creates the view for the stores of `server`.
    pub(super) fn new(server: Address) -> Stores {
        let (known, replicator, capabilities) = Default::default();
        Stores { server, known, replicator, capabilities }
    }

    /// Fetches the store list if it is missing or expired.
    pub(super) async fn refresh(&self, names: &Channel) -> Result<()> {
        // A store that does not answer this client may be down for everyone by now.
        let is_complete = !self.lacks_replicas();
        if self.known.lock().is_fresh(is_complete) {
            return Ok(());
        }
        let mut names = NameServerClient::new(names.clone());
        let now = Instant::now();
        let rep = answer(REPLY_TIMEOUT, names.stores(v1::StoresReq {})).await?;
        self.capabilities.keep_for_all(rep.capability.clone(), now);
        let mut known = self.known.lock();
        known.stores = rep.stores.iter().map(store_from).collect();
        known.requested_at = Some(Instant::now());
        known.rep = rep;
        Ok(())
    }

    /// The cluster's striping parameters.
    pub(super) async fn stripes(&self, names: &Channel) -> Result<Stripes> {
        self.refresh(names).await?;
        let known = self.known.lock();
        Ok(Stripes { width: known.rep.width, unit: known.rep.stripe_unit_bytes })
    }

    /// Fetches the current store list, bypassing the cache.
    pub(super) async fn now(&self, names: &Channel) -> Result<v1::StoresRep> {
        self.known.lock().requested_at = None;
        self.refresh(names).await?;
        Ok(self.known.lock().rep.clone())
    }

    pub(super) fn channel(&self, store: &str) -> Result<Route> {
        let mut known = self.known.lock();
        if let Some(channel) = known.channels.get(store) {
            return Ok(channel.clone());
        }
        let channel = data_channel(store, &self.server)?;
        known.channels.insert(store.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Sends a request to each of these stores, to see whether it answers.
    pub(super) fn probe<'a>(
        &self,
        stores: impl Iterator<Item = &'a v1::StoreInfo>,
    ) -> JoinSet<Result<()>> {
        let routes = stores.map(|store| self.channel(&store.address));
        routes.map(|route| async { objects::probe(route?).await }).collect()
    }

    /// Probes the stores that work for the name server. Fails if that does not answer.
    pub(super) async fn check(&self, names: &Channel) -> Result<v1::ProbeStoresRep> {
        self.now(names).await?;
        let stores = Vec::from_iter(self.known.lock().working().cloned());
        let mut probes = JoinSet::new();
        for store in &stores {
            let (store, route) = (store.clone(), self.channel(store)?);
            probes.spawn(dfs_threads::boxed(async move {
                let is_down = |reply: Result<()>| reply.is_err_and(|e| e.code == Code::Unavailable);
                // The first request may get the failure of an earlier connection attempt.
                let twice = async {
                    is_down(objects::probe(route.clone()).await)
                        && is_down(objects::probe(route.clone()).await)
                };
                let is_down = route.link.timeout(CHECK_TIMEOUT, twice).await.unwrap_or(true);
                is_down.then_some((store, route))
            }));
        }
        let mut unreachable = Vec::new();
        for (store, route) in probes.join_all().await.into_iter().flatten() {
            self.replicator.avoid((store.clone(), route), &Code::Unavailable.into());
            unreachable.push(store);
        }
        unreachable.sort();
        Ok(v1::ProbeStoresRep { probed: stores.len() as u32, unreachable })
    }

    /// The stores that work for the name server, and have not answered this client.
    pub(super) fn unreachable(&self) -> BTreeSet<String> {
        let silent = self.replicator.unreachable_for(Duration::ZERO);
        if silent.is_empty() {
            return BTreeSet::new();
        }
        self.known.lock().working().filter(|store| silent.contains(store)).cloned().collect()
    }

    /// Whether a direct write would create fewer replicas than one by the name server.
    pub(super) fn lacks_replicas(&self) -> bool {
        let unreachable = self.unreachable();
        if unreachable.is_empty() {
            return false;
        }
        let known = self.known.lock();
        let writable = known.rep.stores.iter().filter(|it| it.weight > 0 && it.fault.is_empty());
        let (cut_off, reached): (Vec<_>, Vec<_>) =
            writable.partition(|store| unreachable.contains(&store.address));
        !cut_off.is_empty() && reached.len() < known.rep.replicas as usize
    }

    /// The stores that have failed this client or the name server, or are absent.
    pub(super) fn impaired(&self) -> Vec<String> {
        let known = self.known.lock();
        let has_failed =
            |it: &&v1::StoreInfo| !it.fault.is_empty() || self.replicator.is_avoided(&it.address);
        let failed = known.rep.stores.iter().filter(has_failed).map(|store| &store.address);
        failed.chain(&known.rep.absent).cloned().collect()
    }

    /// The stores on which an object is normally placed.
    pub(super) fn replica_set(&self, name: ObjectName) -> Vec<String> {
        let known = self.known.lock();
        let stores = known.ranked(name).into_iter().take(known.rep.replicas.max(1) as usize);
        stores.map(|store| store.address.clone()).collect()
    }

    /// The links to the stores that were used.
    pub(super) fn links(&self) -> Vec<Link> {
        self.known.lock().channels.values().map(|route| route.link.clone()).collect()
    }

    /// Makes one attempt to write an object to its stores. Errors: `Retry`, `Unavailable`,
    /// `NoSpace`.
    pub(super) async fn create(&self, wanted: &ObjectAccess<'_>, bytes: Bytes) -> Result<()> {
        self.refresh(wanted.names).await?;
        let capability = self.capabilities.get(wanted, Right::Create).await?;
        self.create_with(wanted.name, capability, bytes).await
    }

    /// Like [`create`](Stores::create), with a given capability and the cached store list.
    pub(super) async fn create_with(
        &self,
        name: ObjectName,
        capability: Bytes,
        bytes: Bytes,
    ) -> Result<()> {
        let full = self.known.lock().is_full();
        let written = async {
            let (stores, version, wanted, least) = {
                let known = self.known.lock();
                let v1::StoresRep { version, replicas, .. } = known.rep;
                (known.candidates(name)?, version, replicas.max(1) as usize, known.write_quorum())
            };
            let candidate = |store: Store| {
                let (domain, route) = (store.domain().to_owned(), self.channel(&store.address)?);
                Ok(Candidate { address: store.address, domain, route })
            };
            let stores = stores.into_iter().map(candidate).collect::<Result<Vec<_>>>()?;
            let quorum = Quorum { wanted, least: least.min(wanted) };
            let header = ObjectHeader { capability, ..objects::header(name, version) };
            self.replicator.write(&stores, quorum, header, bytes).await
        };
        written.await.map_err(|error| {
            // The list, or its replica version number, may be outdated.
            self.known.lock().requested_at = None;
            // A store that does not answer may have garbage to delete.
            let silent = self.replicator.unreachable_for(Duration::ZERO);
            let have_answered =
                !self.known.lock().stores.iter().any(|it| silent.contains(&it.address));
            match error.code {
                Code::Unavailable if full && have_answered => {
                    FsError::new(Code::NoSpace, "no file store has room")
                }
                Code::StaleVersion => FsError::new(Code::Retry(Duration::ZERO), error.message),
                _ => error,
            }
        })
    }

    /// Reads a range of an object from any replica and appends it to `pieces`. Errors: `NotFound`,
    /// `BadChecksum`; `Unavailable` if the read should be retried.
    pub(super) async fn read(
        &self,
        wanted: &ObjectAccess<'_>,
        off: u64,
        len: u64,
        pieces: &mut Vec<Bytes>,
    ) -> Result<()> {
        let ObjectAccess { names, name, .. } = *wanted;
        self.refresh(names).await?;
        let capability = self.capabilities.get(wanted, Right::Read).await?;
        self.read_with(names, name, capability, off, len, pieces).await
    }

    /// Like [`read`](Stores::read), with a given capability and the cached store list.
    pub(super) async fn read_with(
        &self,
        names: &Channel,
        name: ObjectName,
        capability: Bytes,
        off: u64,
        len: u64,
        pieces: &mut Vec<Bytes>,
    ) -> Result<()> {
        let mut ranked: Vec<String> =
            self.known.lock().ranked(name).iter().map(|store| store.address.clone()).collect();
        ranked.sort_by_key(|store| self.replicator.is_avoided(store));
        let (mut have, mut stall, mut located) = (0, STALL, false);
        // Set if a store that may have an intact replica could not be asked.
        let mut outage = None;
        let mut left: VecDeque<String> = ranked.into();
        while have < len {
            let request = v1::ReadObjectReq {
                name: Some(object_to(name)),
                off: off + have,
                len: len - have,
                capability: capability.clone(),
                ..v1::ReadObjectReq::default()
            };
            let begun = match self.race(&request, &mut left).await {
                Ok(begun) => begun,
                Err(error) if !located && error.code != Code::NotPermitted => {
                    // The membership may have been different when the object was written.
                    located = true;
                    let (holders, absent) = self.find(names, name).await?;
                    let text = format!("waiting for {absent} unreachable file stores");
                    outage = (absent > 0).then(|| FsError::new(Code::Unavailable, text));
                    outage = outage.or(Some(error).filter(is_transient));
                    left = holders.into();
                    continue;
                }
                Err(error) if error.code == Code::NotPermitted => return Err(error),
                Err(error) => return Err(outage.unwrap_or(error)),
            };
            let StartedRead { mut reading, first, from } = begun;
            let mut next = Some(first);
            while let Some(piece) = next.filter(|piece| !piece.is_empty()) {
                have += piece.len() as u64;
                pieces.push(piece);
                if have >= len {
                    return Ok(());
                }
                // If several stores were slow, the slow link is this machine's.
                let link = if stall < STALL * 4 { Link::default() } else { reading.link.clone() };
                next = match link.timeout(stall, reading.next()).await {
                    Ok(Ok(piece)) => piece,
                    Ok(Err(_)) | Err(_) => None,
                };
            }
            // Continue with another store, and come back to this one last.
            stall *= 2;
            left.push_back(from);
        }
        Ok(())
    }

    /// Sends hedged requests to one store after another until one delivers.
    async fn race(
        &self,
        request: &v1::ReadObjectReq,
        left: &mut VecDeque<String>,
    ) -> Result<StartedRead> {
        let mut running = JoinSet::new();
        let (mut hedge, mut last) =
            (HEDGE, FsError::new(Code::NotFound, "no store has the object"));
        loop {
            if let Some(from) = left.pop_front() {
                let (channel, request) = (self.channel(&from)?, request.clone());
                running.spawn(dfs_threads::boxed(async move {
                    let begun = async {
                        let mut reading = ObjectReader::start(channel, request).await?;
                        let cut = || FsError::new(Code::Unavailable, "the store sent no data");
                        let first = reading.next().await?.ok_or_else(cut)?;
                        Ok::<_, FsError>((reading, first))
                    };
                    (begun.await, from)
                }));
            } else if running.is_empty() {
                return Err(last);
            }
            // Each read ends by itself when its link makes no progress.
            let joined = match left.is_empty() {
                true => Ok(running.join_next().await),
                false => timeout(hedge, running.join_next()).await,
            };
            match joined {
                Ok(Some(Ok((Ok((reading, first)), from)))) => {
                    return Ok(StartedRead { reading, first, from });
                }
                Ok(Some(Ok((Err(error), from)))) => {
                    if error.code == Code::Unavailable {
                        self.replicator.avoid((from.clone(), self.channel(&from)?), &error);
                        self.known.lock().requested_at = None;
                    }
                    last = match (last.code, error.code) {
                        // The caller renews its capability.
                        (Code::NotPermitted, _) => last,
                        (_, Code::NotPermitted) => error,
                        _ => decisive_error(last, error),
                    };
                }
                Ok(_) => {}
                Err(_) => hedge *= 2,
            }
        }
    }

    /// Asks the name server for the stores that have an object, and how many stores are absent.
    async fn find(&self, names: &Channel, name: ObjectName) -> Result<(Vec<String>, u32)> {
        let request = v1::FindReq { objects: vec![object_to(name)] };
        let mut names = NameServerClient::new(names.clone());
        let rep = answer(REPLY_TIMEOUT, names.find(request)).await?;
        Ok((rep.found.into_iter().next().unwrap_or_default().stores, rep.absent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::Ino;

    #[test]
    fn write_skips_full_stores_while_enough_remain() {
        let mut known = StoreList::default();
        let chain = |known: &StoreList| {
            let name = ObjectName { ino: Ino(5), born: 9, n: 0 };
            let chain = known.candidates(name).map_err(|error| error.code)?;
            let mut chain = Vec::from_iter(chain.into_iter().map(|store| store.address));
            chain.sort();
            Ok(chain)
        };
        assert_eq!(chain(&known), Err(Code::Unavailable), "no stores");
        let store = |name: &str| Store {
            address: name.into(),
            group: String::new(),
            weight: 8,
            is_leaving: false,
        };
        known.stores = ["a", "b", "c", "d"].map(store).into();
        known.rep = v1::StoresRep { replicas: 3, min_write_replicas: 2, ..Default::default() };
        known.stores[0].weight = 0;
        assert_eq!(chain(&known), Ok(["b", "c", "d"].map(String::from).into()));
        known.stores.truncate(2);
        assert_eq!((chain(&known), known.is_full()), (Ok(vec!["a".into(), "b".into()]), true));
        known.stores[0].is_leaving = true;
        assert_eq!((chain(&known), known.is_full()), (Err(Code::Unavailable), false));
    }

    #[test]
    fn unreachable_store_outweighs_a_corrupt_or_missing_replica_in_any_order() {
        for (weak, strong) in [
            (Code::NotFound, Code::BadChecksum),
            (Code::NotFound, Code::Unavailable),
            (Code::BadChecksum, Code::Unavailable),
        ] {
            assert_eq!(decisive_error(weak.into(), strong.into()).code, strong);
            assert_eq!(decisive_error(strong.into(), weak.into()).code, strong);
        }
    }
}
