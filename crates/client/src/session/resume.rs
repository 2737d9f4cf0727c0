//! Resumes the session of a killed daemon: briefly and without a control stream, or for good on a
//! mount that outlives its daemon.

use super::{MountId, establish};
use crate::clock::{Clock, SystemClock};
use crate::config::Config;
use crate::handover::Kind;
use crate::transport::session_client;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1;
use std::time::Duration;

/// A session that the server still has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResumedSession {
    pub(crate) sid: u64,
    pub(crate) server_time: Timestamp,
}

impl super::Session {
    /// The ID of the file system when the session was first opened; 0 if unknown.
    pub(crate) fn file_system(&self) -> u64 {
        self.file_system
    }

    pub(crate) fn verifier(&self) -> [u8; 16] {
        self.mount.verifier
    }

    /// Waits for a valid lease, and describes the session.
    pub(crate) async fn when_live(&self) -> Result<ResumedSession> {
        self.gate_until(None).await?;
        Ok(ResumedSession { sid: self.identity().sid, server_time: self.server_time() })
    }

    /// Continues where a killed daemon has stopped. Returns false if its session has ended.
    pub(crate) fn continue_from(&self, entry: &SessionEntry, first_op: u64) -> bool {
        let mut state = self.state();
        if state.identity.sid != entry.sid {
            return false;
        }
        (state.leader_epoch, state.reclaimed_epoch) = (entry.leader_epoch, entry.reclaimed_epoch);
        // A server in its grace period names no term.
        state.term = state.term.max(Duration::from_millis(entry.term_ms));
        self.ops.follow_predecessor(first_op);
        true
    }

    /// Updates the entry for a successor. Call it after the losses of a change were reported.
    pub(crate) fn save(&self) {
        self.table.put(Kind::Session.only(), || {
            let state = self.state();
            SessionEntry {
                uuid: self.mount.uuid.into(),
                verifier: self.mount.verifier.into(),
                file_system: self.file_system,
                sid: state.identity.sid,
                leader_epoch: state.leader_epoch,
                reclaimed_epoch: state.reclaimed_epoch,
                term_ms: state.term.as_millis() as u64,
            }
        });
    }
}

/// The session in the handover table.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SessionEntry {
    #[prost(bytes = "vec", tag = "1")]
    uuid: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    verifier: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub(crate) file_system: u64,
    #[prost(uint64, tag = "4")]
    sid: u64,
    #[prost(uint32, tag = "5")]
    leader_epoch: u32,
    #[prost(uint32, tag = "6")]
    reclaimed_epoch: u32,
    #[prost(uint64, tag = "7")]
    pub(crate) term_ms: u64,
}

impl SessionEntry {
    pub(crate) fn mount(&self) -> MountId {
        let id = |bytes: &[u8]| bytes.try_into().unwrap_or_default();
        MountId { uuid: id(&self.uuid), verifier: id(&self.verifier) }
    }
}

/// Renews the session of the daemon `mount`; `None` if it has ended. Errors: as for
/// [`Session::establish`](super::Session::establish); `Busy` unless the server has `file_system`.
pub(crate) async fn resume(
    config: &Config,
    mount: &MountId,
    file_system: u64,
) -> Result<Option<ResumedSession>> {
    let granted =
        establish::first(&config.server, mount, &config.description, &SystemClock).await?;
    if file_system != 0 && granted.file_system != 0 && granted.file_system != file_system {
        let (cache, found) = (config.cache_dir.display(), granted.file_system);
        let text = format!(
            "the cache {cache} has unconfirmed changes for the file system {file_system:016x}, but \
             the server has {found:016x}: mount the former first, or choose another cache; to \
             discard the changes, remove {cache}/operations"
        );
        return Err(FsError::new(Code::Busy, text));
    }
    let super::Identity { sid, epoch } = granted.identity;
    if granted.term.is_zero() {
        // The server has restarted, and a killed daemon has nothing to reclaim.
        let caller = Some(v1::Caller { sid, epoch, ..v1::Caller::default() });
        let done = v1::ReclaimDoneReq { caller, leader_epoch: granted.leader_epoch };
        // After a failure, the next request is told to retry.
        let _ = session_client(&config.server)?.reclaim_done(done).await;
    }
    let server_time = super::time_of(SystemClock.steady_nanos(), granted.wall_offset_nanos);
    Ok(granted.is_resumed.then_some(ResumedSession { sid, server_time }))
}
