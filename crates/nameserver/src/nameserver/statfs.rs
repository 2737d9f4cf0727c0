//! The totals that statvfs(3) reports.

use super::catalog::Quota;
use super::state::Claimant;
use super::{Caller, NameServer, resolve};
use dfs_core::attr::Kind;
use dfs_core::quota::Account;
use dfs_core::{Ino, Result};
use dfs_proto::v1::StatFsRep;
use std::time::Duration;

impl NameServer {
    /// Totals of the file system, or of the quota over the caller's root.
    pub fn statfs(&self, caller: &Caller) -> Result<StatFsRep> {
        self.statfs_at(caller, caller.who.reach.root)
    }

    /// Totals of the file system, or of the directory quotas over `ino` that have the least room.
    pub fn statfs_at(&self, caller: &Caller, ino: Ino) -> Result<StatFsRep> {
        self.statfs_with(caller, ino, 0)
    }

    /// The same, but `wanted` bytes count as available if history would give way to them.
    #[doc(hidden)]
    pub async fn statfs_for(&self, caller: &Caller, ino: Ino, wanted: u64) -> Result<StatFsRep> {
        let totals = self.statfs_with(caller, ino, wanted)?;
        if wanted == 0 {
            return Ok(totals);
        }
        let missing = || self.objects.space().map_or(0, |it| wanted.saturating_sub(it.available));
        let fits = wanted <= totals.available_bytes.min(totals.total_bytes)
            && self.state.may_change(caller).is_ok()
            && Box::pin(self.state.can_reclaim(
                Claimant::User(caller.who.uid),
                missing,
                Duration::ZERO,
            ))
            .await?;
        if fits { Ok(totals) } else { self.statfs_at(caller, ino) }
    }

    fn statfs_with(&self, caller: &Caller, ino: Ino, available_min: u64) -> Result<StatFsRep> {
        self.state.may_read(caller)?;
        self.objects.check_space_known()?;
        let mut space = self.objects.reported_space()?;
        space.available = space.available.max(available_min);
        let mut totals = StatFsRep {
            fail: None,
            total_bytes: space.total,
            free_bytes: space.free,
            available_bytes: space.available,
            inodes: self.store.inodes()?,
            free_inodes: None,
            file_bytes_max: None,
        };
        if let Some(bytes_max) = self.catalog.file_bytes_max(&*self.store, ino)? {
            totals.file_bytes_max = self.access.check_scope(caller, ino).ok().map(|()| bytes_max);
        }
        let quotas = self.quotas_over(caller, ino)?;
        let tightest = |of: fn(&Quota) -> (Option<u64>, i64)| {
            let limited = quotas
                .iter()
                .map(of)
                .filter_map(|(limit, used)| Some((limit?, used.max(0) as u64)));
            limited.map(|(limit, used)| (limit.saturating_sub(used), limit, used)).min()
        };
        if let Some((room, limit, _)) = tightest(|quota| (quota.limits.bytes, quota.usage.bytes)) {
            (totals.total_bytes, totals.free_bytes) = (limit, room);
            totals.available_bytes = room.min(space.available);
        }
        if let Some((room, _, used)) = tightest(|quota| (quota.limits.inodes, quota.usage.inodes)) {
            (totals.inodes, totals.free_inodes) = (used, Some(room));
        }
        Ok(totals)
    }

    fn quotas_over(&self, caller: &Caller, ino: Ino) -> Result<Vec<Quota>> {
        if self.catalog.tables().quotas.is_empty() {
            return Ok(Vec::new());
        }
        let row = self.store.inode(ino)?.filter(|_| self.access.check_scope(caller, ino).is_ok());
        let dir = row.map_or(caller.who.reach.root, |row| match row.attr.kind {
            Kind::Directory => ino,
            _ => row.attr.parent,
        });
        let dirs = resolve::lineage(&*self.store, dir)?;
        let tables = self.catalog.tables();
        Ok(dirs
            .iter()
            .filter_map(|dir| tables.quotas.get(&Account::Directory(*dir)))
            .copied()
            .collect())
    }
}
