//! Finds out what a file store can still do. A process with a failed disk keeps sending heartbeats,
//! so they carry the result.

use super::local::LocalReplicas;
use dfs_proto::v1::{StoreCondition, StoreInfo};
use std::sync::Arc;
use std::time::Duration;

/// Another store is reported once it has not answered for this long.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// The condition of a store, and its cause unless that is healthy.
pub(super) type Condition = (StoreCondition, String);

impl LocalReplicas {
    /// The result of the last check of the disk.
    pub(super) fn condition(&self) -> Condition {
        match self.objects.disk_fault() {
            None => Condition::default(),
            Some(fault) if fault.is_readable => (StoreCondition::ReadOnly, fault.cause),
            Some(fault) => (StoreCondition::Failed, fault.cause),
        }
    }

    /// The usage and the condition of this store.
    pub(super) async fn heartbeat_info(self: &Arc<Self>) -> StoreInfo {
        let (mut info, mut condition) = (self.reporter.store().clone(), self.condition());
        info.measurement = self.reporter.next_measurement();
        // Before the index is read, so that a write that ends meanwhile is counted.
        let drain = self.drain.state();
        if condition.0 != StoreCondition::Failed {
            let counted = self.spawn_blocking(|local| {
                Ok((
                    local.copies.totals()?,
                    local.objects.room()?,
                    local.objects.quarantine_totals()?,
                ))
            });
            match counted.await {
                Ok((totals, free_bytes, quarantine)) => {
                    ((info.copies, info.stored_bytes), info.free_bytes) = (totals, free_bytes);
                    (info.quarantined, info.quarantined_bytes) =
                        (quarantine.objects, quarantine.bytes);
                }
                Err(error) => condition = (StoreCondition::Failed, error.message),
            }
        }
        if drain.is_draining {
            (info.draining, info.copies) = (true, info.copies + drain.writes);
        }
        // Two zeros would mean that the store does not measure its space.
        info.free_bytes = info.free_bytes.max(u64::from(info.stored_bytes == 0));
        (info.read_bytes, info.written_bytes) = self.objects.transferred();
        let unreachable = self.reporter.peers().replicator().unreachable_for(UNREACHABLE_AFTER);
        StoreInfo { condition: condition.0.into(), fault: condition.1, unreachable, ..info }
    }
}
