//! `FileStore.Verify`: checks replicas on request, and rewrites corrupt ones from another store.

use super::FileStore;
use super::names::Name;
use crate::storage::objects::{Depth, Health};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::{object_from, object_to, range_to};
use dfs_proto::v1::file_store_client::FileStoreClient;
use dfs_proto::v1::{ReplicaState, VerifyRep, VerifyReq};
use std::sync::Arc;
use std::time::Duration;

/// Most objects in one request.
pub const VERIFY_BATCH_MAX: usize = 256;
/// Longest time for another store to verify one replica.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);

impl FileStore {
    /// Reports the state of each requested replica, after any repair. Fails with `Invalid`, or with
    /// the error of a repair.
    pub async fn verify(self: &Arc<Self>, request: VerifyReq) -> Result<VerifyRep> {
        if request.objects.len() > VERIFY_BATCH_MAX {
            let text = format!("cannot verify more than {VERIFY_BATCH_MAX} objects in one request");
            return Err(FsError::new(Code::Invalid, text));
        }
        let objects = request.objects.into_iter().map(|object| object_from(Some(object)));
        let objects = objects.collect::<Result<Vec<_>>>()?;
        let depth = if request.data { Depth::Content } else { Depth::Footers };
        if !request.repair_from.is_empty() {
            for &object in &objects {
                let health = self.spawn_blocking(move |store| store.examine(object, depth)).await?;
                if health.is_some_and(|health| !health.is_intact()) {
                    // The writer replaces only a file that fails verification.
                    Box::pin(self.pull(Name::Object(object), &request.repair_from, 0)).await?;
                    let (name, from) = (Name::Object(object), &request.repair_from);
                    tracing::warn!(%name, from, "a corrupt replica was repaired");
                }
            }
        }
        let replicas = self.spawn_blocking(move |store| {
            objects.into_iter().map(|object| Ok(state(store.examine(object, depth)?))).collect()
        });
        Ok(VerifyRep { fail: None, replicas: replicas.await? })
    }

    /// Fails unless another store has an intact replica. Reading a corrupt one would make that
    /// store try to repair it from this one, without end.
    pub(super) async fn require_intact_at(&self, store: &str, object: ObjectName) -> Result<()> {
        let objects = vec![object_to(object)];
        let request = VerifyReq { objects, data: true, ..VerifyReq::default() };
        let mut client = FileStoreClient::new(self.peers.to(store)?);
        let is_intact = |state: &ReplicaState| {
            state.held && state.corrupt.is_empty() && state.unreadable.is_empty()
        };
        match Box::pin(answer(VERIFY_TIMEOUT, client.verify(request))).await {
            Ok(reply) if reply.replicas.iter().all(is_intact) => Ok(()),
            Ok(_) => {
                let text = format!("{store} has no intact replica of {}", Name::Object(object));
                Err(FsError::new(Code::BadChecksum, text))
            }
            // A store of an earlier release cannot tell.
            Err(error) if error.code == Code::TooOld => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The health of a replica; `None` if this store does not hold one.
    fn examine(&self, object: ObjectName, depth: Depth) -> Result<Option<Health>> {
        let is_held = || -> Result<bool> {
            Ok(self.copies.get(&Name::Object(object))?.is_some_and(|copy| !copy.tombstone))
        };
        if !is_held()? {
            return Ok(None);
        }
        let health = self.objects.examine(object, depth);
        // A replica that was dropped in the meantime is not corrupt.
        Ok((health.is_intact() || is_held()?).then_some(health))
    }
}

fn state(health: Option<Health>) -> ReplicaState {
    let Some(Health { len, bad, lost }) = health else { return ReplicaState::default() };
    ReplicaState {
        held: true,
        len,
        corrupt: bad.into_iter().map(range_to).collect(),
        unreadable: lost.unwrap_or_default().into(),
    }
}
