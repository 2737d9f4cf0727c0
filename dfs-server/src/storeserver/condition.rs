//! Finds out what a file store can still do. A process with a failed disk keeps sending heartbeats,
//! so they carry the result.

use super::FileStore;
use crate::storage::objects::HUNG_AFTER;
use crate::timers::timers;
use dfs_proto::v1::{StoreCondition, StoreInfo};
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Another store is reported once it has not answered for this long.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// The condition of a store, and its cause unless that is healthy.
pub(super) type Condition = (StoreCondition, String);

impl FileStore {
    /// The result of the last check of the disk.
    pub(super) fn condition(&self) -> Condition {
        self.condition.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The usage and the condition of this store.
    pub(super) async fn heartbeat_info(self: &Arc<Self>) -> StoreInfo {
        let (mut info, mut condition) = (self.reporter.store().clone(), self.condition());
        if condition.0 != StoreCondition::Failed {
            let counted = self.spawn_blocking(|its| {
                Ok((its.copies.totals()?, its.objects.room()?, its.objects.quarantine_totals()?))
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
        // Two zeros would mean that the store does not measure its space.
        info.free_bytes = info.free_bytes.max(u64::from(info.stored_bytes == 0));
        (info.read_bytes, info.written_bytes) = self.objects.transferred();
        let unreachable = self.peers.replicator().unreachable_for(UNREACHABLE_AFTER);
        StoreInfo { condition: condition.0.into(), fault: condition.1, unreachable, ..info }
    }

    /// Checks the disk until the process ends. A name server notices the failure of its own disk.
    pub(super) async fn keep_checking_disk(self: &Arc<Self>) {
        while !self.is_embedded() {
            let mut check = pin!(self.spawn_blocking(|store| Ok(store.check_disk())));
            let checked = match timeout(HUNG_AFTER, &mut check).await {
                Ok(checked) => checked,
                Err(_) => {
                    self.set_condition((StoreCondition::Failed, "its disk hangs".into()));
                    check.await
                }
            };
            checked.into_iter().for_each(|condition| self.set_condition(condition));
            sleep(timers().disk_check()).await;
        }
    }

    fn check_disk(&self) -> Condition {
        let Err(error) = self.objects.probe_writing() else { return Condition::default() };
        match self.objects.probe_reading() {
            Ok(()) => (StoreCondition::ReadOnly, error.message),
            Err(error) => (StoreCondition::Failed, error.message),
        }
    }

    fn set_condition(&self, new: Condition) {
        let mut condition = self.condition.lock().unwrap_or_else(PoisonError::into_inner);
        match new.0 {
            same if same == condition.0 => {}
            StoreCondition::Healthy => tracing::info!("the disk works again"),
            _ => tracing::error!(cause = new.1, "the disk of this file store has failed"),
        }
        *condition = new;
    }
}
