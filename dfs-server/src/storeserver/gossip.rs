//! Gossip between file stores (PROTOCOL 6.9). Every second, each store exchanges liveness, `minver`
//! and tombstones with a random peer, so the stores converge even without a leader.

use super::names::Name;
use super::{FileStore, ReplicaIndex};
use crate::clock::{Clock, SystemClock};
use dfs_core::stores::{MEMBER_TIMEOUT, Maintenance, MemberReport, Members, Store};
use dfs_core::{BootTime, Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::store_from;
use dfs_proto::v1::file_store_client::FileStoreClient;
use dfs_proto::v1::{ClusterInfo, GossipRep, GossipReq, ListCopiesRep, StoreBeat, StoreInfo};
use prost::Message;
use rand::TryRng;
use rand::rngs::SysRng;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

/// The gossip interval.
const EVERY: Duration = Duration::from_secs(1);
/// The interval while no other store is known.
const ALONE: Duration = Duration::from_secs(15);
/// The request timeout.
const ANSWER: Duration = Duration::from_secs(5);
/// The key under which the cluster membership is persisted.
const CLUSTER: &str = "cluster";

/// A store's view of the cluster membership.
pub struct ClusterView(Mutex<Known>);

struct Known {
    /// As last reported by a leader; `id` is 0 if none has reported yet.
    info: ClusterInfo,
    members: Members,
    /// When a leader last replied.
    led: BootTime,
}

fn now() -> BootTime {
    SystemClock.now()
}

fn stores_of(info: &ClusterInfo) -> Vec<Store> {
    info.stores.iter().map(store_from).collect()
}

impl ClusterView {
    /// Loads the membership that the previous process of this store persisted.
    pub fn open(address: &str, copies: &ReplicaIndex) -> ClusterView {
        let noted =
            copies.noted(CLUSTER).inspect_err(|error| tracing::error!(%error, "cannot load peers"));
        let info = ClusterInfo::decode(&noted.unwrap_or_default()[..]).unwrap_or_default();
        let mut members = Members::new(address);
        members.list(stores_of(&info), now());
        ClusterView(Mutex::new(Known { info, members, led: now() }))
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file system ID that the last name server reported; 0 if none has.
    pub fn id(&self) -> u64 {
        self.lock().info.id
    }

    /// Forgets the cluster.
    pub fn clear(&self, address: &str) {
        let (info, members) = (ClusterInfo::default(), Members::new(address));
        *self.lock() = Known { info, members, led: now() };
    }

    /// The live stores, the replication factor and the stripe width; `None` while there is a
    /// leader.
    pub fn leaderless_view(&self) -> Option<(Vec<Store>, usize, u32)> {
        let known = self.lock();
        let is_left = known.info.id != 0 && now().since(known.led) >= MEMBER_TIMEOUT;
        let ClusterInfo { replicas, width, .. } = known.info;
        is_left.then(|| (known.members.alive(now()), replicas as usize, width))
    }

    /// Whether stores are down, and the last leader had all of them in maintenance.
    pub fn defers_repair(&self) -> bool {
        let (alive, known) = (self.alive(), self.lock());
        let windows = known.info.maintenance.iter().map(|its| (its.store.clone(), its.until_s));
        let mut windows = Maintenance(windows.collect());
        windows.expire(SystemClock.wall().seconds);
        let all = known.info.stores.iter().map(|store| &store.address).chain(&known.info.absent);
        windows.explains(all.filter(|store| !alive.contains(store)))
    }

    /// The addresses of all live stores.
    pub fn alive(&self) -> Vec<String> {
        self.lock().members.alive(now()).into_iter().map(|store| store.address).collect()
    }
}

impl FileStore {
    /// Records a leader's reply. `info` is `None` from an earlier release or a server without other
    /// stores.
    pub(super) async fn led(self: &Arc<Self>, info: Option<ClusterInfo>) -> Result<()> {
        let is_new = {
            let mut known = self.cluster_view.lock();
            known.led = now();
            let Some(info) = &info else { return Ok(()) };
            known.members.list(stores_of(info), now());
            let is_new = known.info != *info;
            known.info.clone_from(info);
            is_new
        };
        let Some(info) = info.filter(|_| is_new) else { return Ok(()) };
        self.spawn_blocking(move |its| {
            its.copies.follow(info.leader)?;
            its.copies.note(CLUSTER, &info.encode_to_vec())
        })
        .await
    }

    /// What the first reply of a full listing says about this store and its cluster.
    pub fn describe(&self) -> Result<ListCopiesRep> {
        let mut cluster = self.cluster_view.lock().info.clone();
        // The object directory still names the file system if the replica index was lost.
        cluster.id = self.identity().map_or(cluster.id, |identity| identity.id.0);
        let cluster = Some(cluster);
        let (address, highest) = (self.address.clone(), self.copies.highest()?);
        let seq = self.identity().map_or(0, |identity| identity.position.seq);
        let epoch = dfs_core::Seq(seq).epoch().into();
        Ok(ListCopiesRep { cluster, address, highest, epoch, ..ListCopiesRep::default() })
    }

    /// Gossips with the other stores until the process ends.
    pub(super) async fn keep_talking(self: &Arc<Self>) {
        loop {
            // Without randomness the same peer is always picked, which still works.
            let random = SysRng.try_next_u32().unwrap_or_default() as usize;
            let other = self.cluster_view.lock().members.other(random).map(str::to_owned);
            sleep(if other.is_some() { EVERY } else { ALONE }).await;
            let Some(other) = other else { continue };
            if let Err(error) = self.talk(&other).await {
                tracing::debug!(store = other, %error, "cannot gossip with another store");
                self.peers.note_failure(&other, &error);
            }
        }
    }

    async fn talk(self: &Arc<Self>, other: &str) -> Result<()> {
        let mut store = FileStoreClient::new(self.peers.to(other)?);
        let request = self.spawn_blocking(|its| its.message()).await?;
        let (minver, own) = (request.minver, request.digest);
        let rep = answer(ANSWER, store.gossip(request.clone())).await?;
        self.hear((rep.leader, rep.minver), rep.members).await?;
        if rep.parts.is_empty() || rep.minver != minver {
            // If `minver` differs, one side is about to drop tombstones.
            return Ok(());
        }
        let differing = self.copies.digest().differing(&rep.parts);
        let (parts, deleted) =
            self.spawn_blocking(move |its| its.copies.deleted(&differing)).await?;
        tracing::debug!(store = other, own, parts = parts.len(), "deletions differ");
        let parts = parts.into_iter().map(|part| part as u32).collect();
        let request = GossipReq { parts, deleted, members: Vec::new(), ..request };
        let rep = answer(ANSWER, store.gossip(request)).await?;
        self.spawn_blocking(move |its| its.bury(&rep.deleted)).await.map(drop)
    }

    /// Builds this store's gossip message.
    fn message(&self) -> Result<GossipReq> {
        let (cluster, told) = {
            let mut known = self.cluster_view.lock();
            (known.info.id, known.members.gossip(now()))
        };
        Ok(GossipReq {
            cluster,
            leader: self.copies.leader()?,
            minver: self.copies.minver()?,
            members: told.into_iter().map(beat_to).collect(),
            digest: self.copies.digest().root(),
            ..GossipReq::default()
        })
    }

    async fn hear(
        self: &Arc<Self>,
        (leader, minver): (u64, u64),
        members: Vec<StoreBeat>,
    ) -> Result<()> {
        let told = members.into_iter().filter_map(beat_from).collect();
        self.cluster_view.lock().members.merge(told, now());
        self.spawn_blocking(move |its| {
            if leader > its.copies.leader()? {
                its.copies.follow(leader)?;
            }
            its.raise(minver).map(drop)
        })
        .await
    }

    /// See `FileStore.Gossip`. Fails with `Invalid` if the sender belongs to another cluster.
    pub async fn gossip(self: &Arc<Self>, req: GossipReq) -> Result<GossipRep> {
        let own = self.cluster_view.lock().info.id;
        if own == 0 || own != req.cluster {
            let text = format!("{} is not a store of this cluster", self.address);
            return Err(FsError::new(Code::Invalid, text));
        }
        for deleted in &req.deleted {
            Name::parse(&deleted.name)?;
        }
        self.hear((req.leader, req.minver), req.members).await?;
        self.spawn_blocking(move |its| {
            its.bury(&req.deleted)?;
            let GossipReq { leader, minver, members, digest, .. } = its.message()?;
            let (mut parts, mut deleted) = (Vec::new(), Vec::new());
            if !req.parts.is_empty() {
                let wanted: Vec<_> = req.parts.iter().map(|part| *part as usize).collect();
                deleted = its.copies.deleted(&wanted)?.1;
            } else if digest != req.digest {
                parts = its.copies.digest().parts().to_vec();
            }
            Ok(GossipRep { fail: None, leader, minver, members, parts, deleted })
        })
        .await
    }
}

fn beat_to(told: MemberReport) -> StoreBeat {
    let MemberReport { store: Store { address, group, weight, is_leaving }, beat, silent } = told;
    let store = StoreInfo { address, group, weight, draining: is_leaving, ..StoreInfo::default() };
    StoreBeat { store: Some(store), beat, silent_ms: silent.as_millis() as u64 }
}

fn beat_from(beat: StoreBeat) -> Option<MemberReport> {
    let store = store_from(&beat.store?);
    Some(MemberReport { store, beat: beat.beat, silent: Duration::from_millis(beat.silent_ms) })
}
