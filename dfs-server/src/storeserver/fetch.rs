//! Copies replicas from other stores, to replicate them or to repair corrupt ones.

use super::Peers;
use super::gossip::ClusterView;
use super::local::LocalReplicas;
use super::names::Name;
use super::receive::ReplicaWriter;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::object_to;
use dfs_proto::objects::ObjectReader;
use dfs_proto::v1::{self, ReplicaState, VerifyReq};
use std::sync::Arc;
use std::time::Duration;

/// Longest time for another store to verify one replica.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes local replicas from those of other stores.
pub(super) struct Fetcher {
    pub(super) local: Arc<LocalReplicas>,
    pub(super) view: Arc<ClusterView>,
    pub(super) peers: Peers,
}

impl Fetcher {
    /// Rewrites a corrupt object from another replica. Fails with `BadChecksum` if none is intact.
    pub(super) async fn repair_object(&self, object: ObjectName) -> Result<()> {
        let name = Name::Object(object);
        let mut last = FsError::new(Code::BadChecksum, format!("{name} is corrupt"));
        // If the name server cannot be asked, try all live stores.
        let found = self.local.reporter.find(object).await.unwrap_or_else(|_| self.view.alive());
        for store in found {
            if store == self.view.address {
                continue;
            }
            let pulled = match self.require_intact_at(&store, object).await {
                Ok(()) => self.pull(name.clone(), &store, 0).await,
                Err(error) => Err(error),
            };
            match pulled {
                Ok(_) => {
                    tracing::warn!(%name, from = store, "a corrupt replica was repaired");
                    // It may have been removed meanwhile.
                    let remove = move |local: &LocalReplicas| match local.holds(object)? {
                        true => Ok(()),
                        false => local.objects.remove(object).map(drop),
                    };
                    return self.local.spawn_blocking(remove).await;
                }
                Err(error) => last = FsError::new(Code::BadChecksum, error.message),
            }
        }
        Err(last)
    }

    /// Reads a replica from another store and writes it locally.
    pub(super) async fn pull(&self, name: Name, from: &str, version: u64) -> Result<v1::Copy> {
        let request =
            v1::ReadObjectReq { path: name.to_string(), replica: true, ..Default::default() };
        let mut reading = ObjectReader::start(self.peers.route(from)?, request).await?;
        let first = reading.next().await?;
        let header = reading
            .header
            .ok_or_else(|| FsError::new(Code::Io, format!("{from} sent no header for {name}")))?;
        let mut writer =
            ReplicaWriter::start(&self.local, name, header.len, header.version, version)?;
        let mut piece = first;
        while let Some(data) = piece {
            let crc = crc32c::crc32c(&data);
            if !writer.write(data, crc).await {
                break;
            }
            piece = reading.next().await?;
        }
        writer.finish().await
    }

    /// Fails unless another store has an intact replica. Reading a corrupt one would make that
    /// store try to repair it from this one, without end.
    async fn require_intact_at(&self, store: &str, object: ObjectName) -> Result<()> {
        let objects = vec![object_to(object)];
        let request = VerifyReq { objects, data: true, ..VerifyReq::default() };
        let mut client = self.peers.store(store)?;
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
}
