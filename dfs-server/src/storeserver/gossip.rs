//! Gossip between file stores (PROTOCOL 6.9). Every second, each store exchanges liveness, `minver`
//! and tombstones with a random peer, so the stores converge even without a leader.

use super::local::LocalReplicas;
use super::names::Name;
use super::{Peers, ReplicaIndex};
use crate::clock::{Clock, SystemClock};
use dfs_core::stores::{MEMBER_TIMEOUT, Maintenance, MemberReport, Members, Store};
use dfs_core::{BootTime, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::store_from;
use dfs_proto::v1::{ClusterInfo, GossipRep, GossipReq, StoreBeat, StoreInfo};
use parking_lot::Mutex;
use prost::Message;
use rand::TryRng;
use rand::rngs::SysRng;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The gossip interval.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while no other store is known.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
/// The request timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The key under which the cluster membership is persisted.
const CLUSTER: &str = "cluster";

/// A store's view of the cluster membership.
pub struct ClusterView {
    /// The address of this store.
    pub address: String,
    state: Mutex<ViewState>,
}

struct ViewState {
    /// As last reported by a leader; `id` is 0 if none has reported yet.
    info: ClusterInfo,
    members: Members,
    /// When a leader last replied.
    leader_replied: BootTime,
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
        ClusterView {
            address: address.into(),
            state: Mutex::new(ViewState { info, members, leader_replied: now() }),
        }
    }

    /// The file system ID that the last name server reported; 0 if none has.
    pub fn id(&self) -> u64 {
        self.state.lock().info.id
    }

    /// The cluster as a leader last reported it.
    pub fn info(&self) -> ClusterInfo {
        self.state.lock().info.clone()
    }

    /// Forgets the cluster.
    pub fn clear(&self) {
        let (info, members) = (ClusterInfo::default(), Members::new(&self.address));
        *self.state.lock() = ViewState { info, members, leader_replied: now() };
    }

    /// The live stores, the replication factor and the stripe width; `None` while there is a
    /// leader.
    pub fn leaderless_view(&self) -> Option<(Vec<Store>, usize, u32)> {
        let state = self.state.lock();
        let is_left = state.info.id != 0 && now().since(state.leader_replied) >= MEMBER_TIMEOUT;
        let ClusterInfo { replicas, width, .. } = state.info;
        is_left.then(|| (state.members.alive(now()), replicas as usize, width))
    }

    /// Whether stores are down, and the last leader had all of them in maintenance.
    pub fn defers_repair(&self) -> bool {
        let (alive, state) = (self.alive(), self.state.lock());
        let windows = state.info.maintenance.iter().map(|it| (it.store.clone(), it.until_s));
        let mut windows = Maintenance(windows.collect());
        windows.expire(SystemClock.wall().seconds);
        let all = state.info.stores.iter().map(|store| &store.address).chain(&state.info.absent);
        windows.explains(all.filter(|store| !alive.contains(store)))
    }

    /// Builds this store's gossip message.
    fn message(&self, copies: &ReplicaIndex) -> Result<GossipReq> {
        let (cluster, reports) = {
            let mut state = self.state.lock();
            (state.info.id, state.members.gossip(now()))
        };
        Ok(GossipReq {
            cluster,
            leader: copies.leader()?,
            minver: copies.minver()?,
            members: reports.into_iter().map(beat_to).collect(),
            digest: copies.digest().root(),
            ..GossipReq::default()
        })
    }

    /// The addresses of all live stores.
    pub fn alive(&self) -> Vec<String> {
        self.state.lock().members.alive(now()).into_iter().map(|store| store.address).collect()
    }
}

/// Updates the view and the tombstones from the leader and from the other stores.
pub(super) struct Gossip {
    pub(super) local: Arc<LocalReplicas>,
    pub(super) view: Arc<ClusterView>,
    pub(super) peers: Peers,
}

impl Gossip {
    /// Records a leader's reply. `info` is `None` from an earlier release or a server without other
    /// stores.
    pub(super) async fn record_leader_reply(&self, info: Option<ClusterInfo>) -> Result<()> {
        let is_new = {
            let mut state = self.view.state.lock();
            state.leader_replied = now();
            let Some(info) = &info else { return Ok(()) };
            state.members.list(stores_of(info), now());
            let is_new = state.info != *info;
            state.info.clone_from(info);
            is_new
        };
        let Some(info) = info.filter(|_| is_new) else { return Ok(()) };
        let done = self.local.spawn_blocking(move |local| {
            local.copies.follow(info.leader)?;
            local.copies.note(CLUSTER, &info.encode_to_vec())
        });
        done.await
    }

    /// Gossips with the other stores until the process ends.
    pub(super) async fn run_gossip(&self) {
        loop {
            // Without randomness the same peer is always picked, which still works.
            let random = SysRng.try_next_u32().unwrap_or_default() as usize;
            let other = self.view.state.lock().members.other(random).map(str::to_owned);
            sleep(if other.is_some() { INTERVAL } else { IDLE_INTERVAL }).await;
            let Some(other) = other else { continue };
            if let Err(error) = self.exchange(&other).await {
                tracing::debug!(store = other, %error, "cannot gossip with another store");
                self.peers.note_failure(&other, &error);
            }
        }
    }

    async fn exchange(&self, other: &str) -> Result<()> {
        let mut store = self.peers.store(other)?;
        let view = self.view.clone();
        let request = self.local.spawn_blocking(move |local| view.message(&local.copies)).await?;
        let (minver, own) = (request.minver, request.digest);
        let rep = answer(TIMEOUT, store.gossip(request.clone())).await?;
        self.merge(rep.leader, rep.minver, rep.members).await?;
        if rep.parts.is_empty() || rep.minver != minver {
            // If `minver` differs, one side is about to drop tombstones.
            return Ok(());
        }
        let differing = self.local.copies.digest().differing(&rep.parts);
        let (parts, deleted) =
            self.local.spawn_blocking(move |local| local.copies.deleted(&differing)).await?;
        tracing::debug!(store = other, own, parts = parts.len(), "deletions differ");
        let parts = parts.into_iter().map(|part| part as u32).collect();
        let request = GossipReq { parts, deleted, members: Vec::new(), ..request };
        let rep = answer(TIMEOUT, store.gossip(request)).await?;
        self.local.spawn_blocking(move |local| local.record_tombstones(&rep.deleted)).await?;
        Ok(())
    }

    async fn merge(&self, leader: u64, minver: u64, members: Vec<StoreBeat>) -> Result<()> {
        let reports = members.into_iter().filter_map(beat_from).collect();
        self.view.state.lock().members.merge(reports, now());
        let done = self.local.spawn_blocking(move |local| {
            if leader > local.copies.leader()? {
                local.copies.follow(leader)?;
            }
            local.raise(minver).map(drop)
        });
        done.await
    }

    pub(super) async fn answer(&self, req: GossipReq) -> Result<GossipRep> {
        let own = self.view.id();
        if own == 0 || own != req.cluster {
            fail!(Invalid, "{} is not a store of this cluster", self.view.address);
        }
        for deleted in &req.deleted {
            Name::parse(&deleted.name)?;
        }
        self.merge(req.leader, req.minver, req.members).await?;
        let view = self.view.clone();
        let done = self.local.spawn_blocking(move |local| {
            local.record_tombstones(&req.deleted)?;
            let GossipReq { leader, minver, members, digest, .. } = view.message(&local.copies)?;
            let (mut parts, mut deleted) = (Vec::new(), Vec::new());
            if !req.parts.is_empty() {
                let wanted: Vec<_> = req.parts.iter().map(|part| *part as usize).collect();
                deleted = local.copies.deleted(&wanted)?.1;
            } else if digest != req.digest {
                parts = local.copies.digest().parts().to_vec();
            }
            Ok(GossipRep { fail: None, leader, minver, members, parts, deleted })
        });
        done.await
    }
}

fn beat_to(report: MemberReport) -> StoreBeat {
    let MemberReport { store: Store { address, group, weight, is_leaving }, beat, silent } = report;
    let store = StoreInfo { address, group, weight, draining: is_leaving, ..StoreInfo::default() };
    StoreBeat { store: Some(store), beat, silent_ms: silent.as_millis() as u64 }
}

fn beat_from(beat: StoreBeat) -> Option<MemberReport> {
    let store = store_from(&beat.store?);
    Some(MemberReport { store, beat: beat.beat, silent: Duration::from_millis(beat.silent_ms) })
}
