//! Totals of the file system.

use super::{StatFs, Vfs};
use dfs_core::access::Credentials;
use dfs_core::{BootTime, Result};
use dfs_proto::v1;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::timeout;

/// Lifetime of cached totals.
const FRESH: Duration = Duration::from_secs(1);
/// Old totals are better than none when the server takes longer than this.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// The most recent totals and their time.
#[derive(Debug, Default)]
pub(super) struct Totals(Mutex<Option<(BootTime, StatFs)>>);

impl Totals {
    fn last(&self) -> Option<(BootTime, StatFs)> {
        *self.0.lock().expect("a panic under this lock is a bug already reported")
    }

    fn put(&self, at: BootTime, totals: StatFs) {
        *self.0.lock().expect("a panic under this lock is a bug already reported") =
            Some((at, totals));
    }
}

impl Vfs {
    /// Totals, at most a second old; older ones while the server is unreachable, so `df` never
    /// hangs.
    ///
    /// umount(8) calls this before it detaches the mount, so it first sends the pending changes of
    /// all closed files to a reachable server.
    pub async fn statfs(&self) -> Result<StatFs> {
        let now = self.client.clock.now();
        if !self.client.is_away() {
            // Returning cached totals would not send the pending changes.
            let _ = timeout(STALE_AFTER, self.client.send_pending_changes()).await;
        }
        let Some((at, old)) = self.totals.last() else { return self.fetch_totals().await };
        if now.since(at) < FRESH || self.client.session.lease_left().is_none() {
            return Ok(old);
        }
        Ok(match timeout(STALE_AFTER, self.fetch_totals()).await {
            Ok(Ok(new)) => new,
            Ok(Err(_)) | Err(_) => old,
        })
    }

    async fn fetch_totals(&self) -> Result<StatFs> {
        let reply = self.client.call(&Credentials::root(), v1::StatFsReq::default()).await?;
        let totals = StatFs {
            total_bytes: reply.total_bytes,
            free_bytes: reply.free_bytes,
            available_bytes: reply.available_bytes,
            inodes: reply.inodes,
        };
        self.totals.put(self.client.clock.now(), totals);
        Ok(totals)
    }
}
