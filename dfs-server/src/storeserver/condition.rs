//! Finds out what a file store can still do. A process with a failed disk keeps sending heartbeats,
//! so they carry the result.

use super::local::LocalReplicas;
use crate::clock::{Clock, SystemClock};
use dfs_core::outcome::Verdict;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::{StoreCondition, StoreInfo};
use std::sync::Arc;
use std::time::Duration;

/// Another store is reported once it has not answered for this long.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);
/// An index that has refused a write is tried again after this time.
const INDEX_RETRY: Duration = Duration::from_secs(5);

/// The condition of a store, and its cause unless that is healthy.
pub(super) type Condition = (StoreCondition, String);

impl LocalReplicas {
    /// Records a write to the index. Its other errors are regular replies.
    pub(super) fn note_indexing(&self, written: &Result<()>) {
        let fault = written.as_ref().err().filter(|error| error.code == Code::Io);
        // A full disk is not a faulty one.
        let fault = fault.filter(|_| self.objects.room() != Ok(0));
        let result = fault.map_or(Ok(()), |error| Err(error.message.clone()));
        self.indexing.lock().record(SystemClock.now(), result);
    }

    pub(super) fn note_renewal(&self, error: Option<&FsError>) {
        let result = error.map_or(Ok(()), |error| Err(error.message.clone()));
        self.renewal.lock().record(SystemClock.now(), result);
    }

    /// The error of certificate renewal. A single one, as during a failover, does not count.
    fn certificate_error(&self) -> String {
        let outcome = self.renewal.lock();
        match outcome.verdict(SystemClock.now(), Duration::MAX) {
            Verdict::Failing { cause, .. } if outcome.failures() > 1 => cause,
            _ => String::new(),
        }
    }

    /// Tries a failed index again, because no new data arrives that would.
    fn retry_index(self: &Arc<Self>) {
        let (now, mut outcome) = (SystemClock.now(), self.indexing.lock());
        let is_recent = outcome.has_ended_since(now - INDEX_RETRY);
        if outcome.failures() == 0 || is_recent || outcome.running_for(now).is_some() {
            return;
        }
        outcome.begin(now);
        let me = self.clone();
        dfs_threads::spawn(async move {
            me.note_indexing(&me.spawn_blocking(|local| local.copies.probe_writing()).await);
        });
    }

    /// The result of the last check of the disk, and of the last write to the index.
    pub(super) fn condition(&self) -> Condition {
        match self.objects.disk_fault() {
            None => match self.indexing.lock().verdict(SystemClock.now(), Duration::MAX) {
                Verdict::Failing { cause, .. } => (StoreCondition::ReadOnly, cause),
                Verdict::Unknown | Verdict::Ok { .. } => Condition::default(),
            },
            Some(fault) if fault.is_readable => (StoreCondition::ReadOnly, fault.cause),
            Some(fault) => (StoreCondition::Failed, fault.cause),
        }
    }

    /// The usage and the condition of this store.
    pub(super) async fn heartbeat_info(self: &Arc<Self>) -> StoreInfo {
        self.retry_index();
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
        info.certificate_error = self.certificate_error();
        let unreachable = self.reporter.peers().replicator().unreachable_for(UNREACHABLE_AFTER);
        StoreInfo { condition: condition.0.into(), fault: condition.1, unreachable, ..info }
    }
}
