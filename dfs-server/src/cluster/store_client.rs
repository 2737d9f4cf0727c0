//! The leader's requests to the file stores, with the target and the fencing token that they need.

use super::{Replicas, TIMEOUT};
use crate::nameserver::NameServer;
use crate::storage::objects::{Depth, Health, ObjectStore};
use crate::storeserver::Peers;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::{object_to, range_from};
use dfs_proto::objects;
use dfs_proto::v1::{self, QuarantineAction, QuarantineRep, QuarantineReq, QuarantinedObject};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Most names in one request.
pub(super) const NAMES_MAX: usize = 1000;
/// Longest wait for a store to confirm its identity.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for a store to delete replicas.
const DELETE_TIMEOUT: Duration = Duration::from_secs(15);

/// The leader's client of the file stores. It applies their replies to the replica table.
pub(super) struct StoreClient {
    pub(super) server: Arc<NameServer>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) peers: Peers,
    /// A fencing token, higher than that of every previous leader.
    pub(super) leader: AtomicU64,
}

impl StoreClient {
    /// Identifies the process that registered under an address. `None` for a store of an earlier
    /// release.
    pub(super) fn target(&self, store: &str) -> Option<v1::StoreTarget> {
        let instance = self.replicas.registry().instance(store)?;
        Some(v1::StoreTarget { file_system_id: self.server.history.identity().id.0, instance })
    }

    /// Whether the process at an address is the one that registered under it. A store that
    /// restarts under a new address can still answer at the old one, and must not count twice.
    pub(super) async fn is_same_process(&self, store: &str) -> bool {
        let Some(target) = self.target(store) else { return true };
        self.runs_at(store, target.instance).await == Some(true)
    }

    /// Whether the process with this instance number is at an address; `None` after a timeout.
    pub(super) async fn runs_at(&self, store: &str, instance: u64) -> Option<bool> {
        let file_system_id = self.server.history.identity().id.0;
        let target = Some(v1::StoreTarget { file_system_id, instance });
        // A request without an action only checks the target.
        let request = QuarantineReq { target, ..QuarantineReq::default() };
        let probe = async {
            let mut client = self.peers.store(store)?;
            Box::pin(answer(TIMEOUT, client.quarantine(request))).await
        };
        tokio::time::timeout(PROBE_TIMEOUT, probe).await.ok().map(|reply| reply.is_ok())
    }

    /// Has a store delete replicas without leaving tombstones.
    pub(super) async fn drop_replicas(&self, store: &str, names: &[String]) -> Result<()> {
        let mut client = self.peers.store(store)?;
        for names in names.chunks(NAMES_MAX) {
            let request = v1::DeleteCopyReq {
                unused: names.to_vec(),
                leader: self.leader.load(Ordering::Acquire),
                target: self.target(store),
                ..v1::DeleteCopyReq::default()
            };
            let reply =
                self.replicas.reply_of(store, DELETE_TIMEOUT, client.delete(request)).await?;
            self.replicas.registry().record_deletion(store, reply.store);
            self.replicas.table.remove(store, names)?;
        }
        Ok(())
    }

    pub(super) async fn quarantine(
        &self,
        store: &str,
        action: QuarantineAction,
        objects: Vec<QuarantinedObject>,
        version: u64,
    ) -> Result<QuarantineRep> {
        let (target, leader) = (self.target(store), self.leader.load(Ordering::Acquire));
        let request = QuarantineReq { target, leader, action: action.into(), objects, version };
        let mut client = self.peers.store(store)?;
        self.replicas.reply_of(store, TIMEOUT, client.quarantine(request)).await
    }

    pub(super) async fn read_replica(
        &self,
        store: &str,
        object: ObjectName,
        len: u64,
    ) -> Result<Vec<u8>> {
        let path = ObjectStore::text(object);
        let (request, mut pieces) =
            (v1::ReadObjectReq { path, len, ..Default::default() }, Vec::new());
        let read = objects::read(self.peers.route(store)?, request, &mut pieces);
        self.replicas.unless_down(store, Box::pin(read)).await?;
        Ok(pieces.concat())
    }

    pub(super) async fn repair_replica(
        &self,
        store: &str,
        object: ObjectName,
        from: &str,
    ) -> Result<()> {
        match self.verify(store, &[object], Depth::Content, from).await?.pop().flatten() {
            Some(health) if !health.is_intact() => {
                Err(FsError::new(Code::BadChecksum, "the new replica is corrupt as well"))
            }
            _ => Ok(()),
        }
    }

    /// The health of each object's replica on one store; `None` where it holds none.
    pub(super) async fn verify(
        &self,
        store: &str,
        objects: &[ObjectName],
        depth: Depth,
        repair_from: &str,
    ) -> Result<Vec<Option<Health>>> {
        let request = v1::VerifyReq {
            objects: objects.iter().copied().map(object_to).collect(),
            data: depth == Depth::Content,
            repair_from: repair_from.into(),
        };
        let mut client = self.peers.store(store)?;
        match self.replicas.reply_of(store, TIMEOUT, client.verify(request)).await {
            Ok(reply) => Ok(reply.replicas.into_iter().map(health_from).collect()),
            // A store of an earlier release cannot verify on request: trust its report.
            Err(error) if error.code == Code::TooOld && depth == Depth::Footers => {
                objects.iter().map(|object| self.reported(store, *object)).collect()
            }
            Err(error) if error.code == Code::TooOld && repair_from.is_empty() => {
                Box::pin(self.verify_by_reading(store, objects)).await
            }
            Err(error) => Err(error),
        }
    }

    /// For a store without `Verify`: a replica is intact if the store can send all of it.
    async fn verify_by_reading(
        &self,
        store: &str,
        objects: &[ObjectName],
    ) -> Result<Vec<Option<Health>>> {
        let mut healths = Vec::new();
        for object in objects {
            let Some(health) = self.reported(store, *object)? else {
                healths.push(None);
                continue;
            };
            healths.push(match self.read_replica(store, *object, health.len).await {
                Ok(_) => Some(health),
                Err(error) if error.code == Code::NotFound => None,
                Err(error) if error.code == Code::BadChecksum => {
                    Some(Health { lost: Some(Health::UNREADABLE), ..health })
                }
                Err(error) => return Err(error),
            });
        }
        Ok(healths)
    }

    fn reported(&self, store: &str, object: ObjectName) -> Result<Option<Health>> {
        let copy = self.replicas.table.holders(&ObjectStore::text(object))?.remove(store);
        let copy = copy.filter(|copy| !copy.tombstone);
        Ok(copy.map(|copy| Health { len: copy.len, bad: Vec::new(), lost: None }))
    }

    /// Has a store forget files that its watermark would keep.
    pub(super) async fn expire_files(&self, store: &str, files: Vec<v1::Copy>) -> Result<()> {
        let request = v1::Watermark { expired: files.clone(), ..v1::Watermark::default() };
        self.send_watermark(store, request).await?;
        files.iter().try_for_each(|file| self.replicas.table.lost(store, file))
    }

    pub(super) async fn send_watermark(
        &self,
        store: &str,
        request: v1::Watermark,
    ) -> Result<v1::BumpVersionRep> {
        let (target, leader) = (self.target(store), self.leader.load(Ordering::Acquire));
        let watermark = Some(v1::Watermark { target, leader, ..request });
        let request = v1::BumpVersionReq { watermark, ..v1::BumpVersionReq::default() };
        let mut client = self.peers.store(store)?;
        self.replicas.reply_of(store, TIMEOUT, client.bump_version(request)).await
    }
}

fn health_from(state: v1::ReplicaState) -> Option<Health> {
    let v1::ReplicaState { held, len, corrupt, unreadable } = state;
    let known = Health::FAULTS.into_iter().find(|fault| *fault == unreadable);
    let lost = (!unreadable.is_empty()).then(|| known.unwrap_or(Health::UNREADABLE));
    let bad = corrupt.into_iter().map(|range| range_from(Some(range))).collect();
    held.then_some(Health { len, bad, lost })
}
