//! Resumes the session of a killed daemon, without a control stream.

use super::{MountId, establish};
use crate::clock::{Clock, SystemClock};
use crate::config::Config;
use crate::transport::session_client;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1;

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
