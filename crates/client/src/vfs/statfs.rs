//! Totals of the file system.

use super::{StatFs, Vfs};
use crate::handover;
use dfs_core::access::Credentials;
use dfs_core::{BootTime, Code, Ino, Result};
use dfs_proto::v1;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::timeout;

/// Lifetime of cached totals.
const FRESH: Duration = Duration::from_secs(1);
/// Old totals are better than none when the server takes longer than this.
const STALE_AFTER: Duration = Duration::from_secs(1);
/// Inodes whose totals are cached.
const CACHED_MAX: usize = 64;

/// Totals, and the inodes that can still be created if a quota limits them.
type CachedTotals = (StatFs, Option<u64>);

/// The most recent totals with their inodes and times, oldest first.
#[derive(Debug, Default)]
pub(super) struct Totals(Mutex<Vec<(Ino, BootTime, CachedTotals)>>);

impl Totals {
    fn all(&self) -> MutexGuard<'_, Vec<(Ino, BootTime, CachedTotals)>> {
        self.0.lock().expect("a panic under this lock is a bug already reported")
    }

    /// The totals of this inode, or else the latest of any.
    fn last(&self, ino: Ino) -> Option<(Ino, BootTime, CachedTotals)> {
        let all = self.all();
        all.iter().find(|cached| cached.0 == ino).or(all.last()).copied()
    }

    fn put(&self, ino: Ino, at: BootTime, totals: CachedTotals) {
        let mut all = self.all();
        all.retain(|cached| cached.0 != ino);
        if all.len() == CACHED_MAX {
            all.remove(0);
        }
        all.push((ino, at, totals));
    }
}

impl Vfs {
    /// Like [`statfs_at`](Vfs::statfs_at), for the root of the mount.
    pub async fn statfs(&self) -> Result<StatFs> {
        Ok(self.statfs_at(self.root()).await?.0)
    }

    /// Totals under the quotas of an inode, at most a second old; older ones while the server is
    /// unreachable, so `df` never hangs. Also returns the inodes that a quota has left.
    ///
    /// umount(8) calls this before it detaches the mount, so it first sends the pending changes of
    /// all closed files to a reachable server.
    pub async fn statfs_at(&self, ino: Ino) -> Result<(StatFs, Option<u64>)> {
        if !self.serves_soon().await {
            let known = self.client.table().get(handover::Kind::Totals.only());
            return known.as_ref().map(totals_of).ok_or(Code::Io.into());
        }
        let now = self.client.clock.now();
        if !self.client.is_unreachable() {
            // Returning cached totals would not send the pending changes.
            let _ = timeout(STALE_AFTER, self.client.send_pending_changes()).await;
        }
        let Some((of, at, old)) = self.totals.last(ino) else {
            let known = || self.client.table().get(handover::Kind::Totals.only());
            return self.or_known(self.fetch_totals(ino), || known().as_ref().map(totals_of)).await;
        };
        if of == ino && now.since(at) < FRESH || self.client.session.lease_left().is_none() {
            return Ok(old);
        }
        Ok(match timeout(STALE_AFTER, self.fetch_totals(ino)).await {
            Ok(Ok(new)) => new,
            Ok(Err(_)) | Err(_) => old,
        })
    }

    async fn fetch_totals(&self, ino: Ino) -> Result<CachedTotals> {
        let request = v1::StatFsReq { ino: ino.0, ..v1::StatFsReq::default() };
        let reply = self.client.call(&Credentials::root(), request).await?;
        let totals = totals_of(&reply);
        self.totals.put(ino, self.client.clock.now(), totals);
        if ino == self.root() {
            self.client.table().put(handover::Kind::Totals.only(), || reply);
        }
        Ok(totals)
    }
}

fn totals_of(reply: &v1::StatFsRep) -> CachedTotals {
    let v1::StatFsRep { total_bytes, free_bytes, available_bytes, inodes, .. } = *reply;
    (StatFs { total_bytes, free_bytes, available_bytes, inodes }, reply.free_inodes)
}
