//! Resumes the session of a killed daemon, without a control stream.

use super::{MountId, establish};
use crate::clock::{Clock, SystemClock};
use crate::config::Config;
use crate::transport::session_client;
use dfs_core::Result;
use dfs_core::time::Timestamp;
use dfs_proto::v1;

/// A session that the server still has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resumed {
    pub(crate) sid: u64,
    pub(crate) server_time: Timestamp,
}

/// Renews the session of the daemon `mount`; `None` if it has ended. Errors: as for
/// [`Session::establish`](super::Session::establish).
pub(crate) async fn resume(config: &Config, mount: &MountId) -> Result<Option<Resumed>> {
    let granted =
        establish::first(&config.server, mount, &config.description, &SystemClock).await?;
    let super::Identity { sid, epoch } = granted.identity;
    if granted.term.is_zero() {
        // The server has restarted, and a killed daemon has nothing to reclaim.
        let caller = Some(v1::Caller { sid, epoch, ..v1::Caller::default() });
        let done = v1::ReclaimDoneReq { caller, leader_epoch: granted.leader_epoch };
        // After a failure, the next request is told to retry.
        let _ = session_client(&config.server)?.reclaim_done(done).await;
    }
    let server_time = super::time_of(SystemClock.steady_nanos(), granted.wall_offset_nanos);
    Ok(granted.is_resumed.then_some(Resumed { sid, server_time }))
}
