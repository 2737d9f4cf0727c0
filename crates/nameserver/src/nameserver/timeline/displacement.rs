//! Deletes history user by user, so that one user's write or deletion spares the others.

use super::Timeline;
use super::holdings::{Holding, Holdings, survey};
use super::prune::Plan;
use super::reclaimable::is_large;
use crate::nameserver::state::{Claimant, Shortage};
use crate::storage::metadata::records::{self, Removal, Scan, Stored, Table};
use dfs_core::attr::Kind;
use dfs_core::{Ino, Result};
use std::collections::BTreeSet;

/// Files whose versions are deleted in one commit.
const FILES_PER_COMMIT: usize = 32;

/// One round of deletions. Its targets are values of [`Timeline::expendable`].
pub(super) struct Displacement<'a> {
    pub timeline: &'a Timeline,
    pub shortage: Shortage,
    /// Only history that precedes this steady time is deleted.
    pub before: i64,
}

impl Displacement<'_> {
    /// Reduces history to `target`: first that of other users, at most to `protected` bytes, and
    /// then the claimant's. Returns whether it has deleted anything.
    pub async fn free(&self, target: i64, claimant: Claimant, protected: u64) -> Result<bool> {
        let (timeline, shortage) = (self.timeline, self.shortage);
        let Holdings { mut users, bytes: mut rest } =
            timeline.state.read(move |state| survey(state, shortage)).await?;
        let is_claimant = |holding: &Holding| claimant == Claimant::User(holding.uid);
        users.sort_by_key(is_claimant);
        rest =
            rest.saturating_sub(users.iter().find(|it| is_claimant(it)).map_or(0, |it| it.bytes));
        let (is_alone, mut is_any) = (users.len() == 1, false);
        for holding in users {
            let mut floor = target;
            if !is_claimant(&holding) {
                floor = self.target(rest, protected);
                // What this user cannot give up, such as an open file, does not count against the
                // next.
                rest = rest.saturating_sub(holding.bytes);
            }
            is_any |= self.free_holding(holding, is_alone, target.max(floor)).await?;
        }
        if shortage == Shortage::Data {
            // The versions that follow a snapshot of their file end only with their points.
            rest = rest.max(timeline.totals().automatic.max(0).cast_unsigned());
        }
        Ok(self.drop_points(target.max(self.target(rest, protected))).await? || is_any)
    }

    /// Takes the excess over the budget from the users who exceed it alone, if others have history
    /// too. Returns the bytes that those users keep because they are too recent.
    pub async fn limit_large_users(&self, holdings: Holdings, budget: u64) -> Result<u64> {
        let (is_shared, mut rest, mut spared) = (holdings.users.len() > 1, holdings.bytes, 0u64);
        for holding in holdings.users.into_iter().filter(|it| is_shared && it.bytes > budget) {
            let (bytes, at_first) = (holding.bytes, self.timeline.expendable());
            let target = self.target(rest.saturating_sub(spared), budget);
            self.free_holding(holding, false, target).await?;
            let freed = (at_first - self.timeline.expendable()).max(0).cast_unsigned();
            rest = rest.saturating_sub(freed);
            spared += bytes.saturating_sub(freed);
        }
        Ok(spared)
    }

    /// The target at which a part of history has shrunk from `bytes` to `limit`.
    fn target(&self, bytes: u64, limit: u64) -> i64 {
        self.timeline.expendable().saturating_sub_unsigned(bytes.saturating_sub(limit))
    }

    fn excess(&self, target: i64) -> i64 {
        self.timeline.expendable().saturating_sub(target)
    }

    /// Reduces history to `target` at the expense of one user: versions first, then the trash.
    async fn free_holding(&self, holding: Holding, is_alone: bool, target: i64) -> Result<bool> {
        let mut files = Vec::from_iter(holding.files);
        files.sort_by_key(|(_, oldest)| *oldest);
        let (mut files, mut is_any) =
            (Vec::from_iter(files.into_iter().map(|(ino, _)| ino)), false);
        loop {
            // A whole point ends without leaving an incomplete tree.
            is_any |= is_alone && self.drop_points(target).await?;
            is_any |= self.evict(&files, target).await?;
            let wanted @ 1.. = self.excess(target) else { return Ok(is_any) };
            let Some(removed) = self.free_trash(holding.uid, wanted).await? else {
                return Ok(is_any);
            };
            // The points at which these files had names now retain them.
            (files, is_any) = (removed, true);
            self.timeline.prune().await?;
        }
    }

    /// Drops the oldest points down to `target`. Returns whether there were any.
    async fn drop_points(&self, target: i64) -> Result<bool> {
        let mut is_any = false;
        while self.excess(target) > 0 && self.timeline.drop_oldest(self.before).await? {
            is_any = true;
            self.timeline.prune().await?;
        }
        Ok(is_any)
    }

    /// The first automatic point that is too recent. The latest one still collects rows.
    fn first_recent_point(&self) -> u64 {
        let tables = self.timeline.state.catalog.tables();
        let pairs = tables.automatic().zip(tables.automatic().skip(1));
        let old = pairs.take_while(|(_, next)| tables.steady_since(*next) < self.before);
        old.last().map_or(0, |(_, (next, _))| next)
    }

    /// Deletes versions of these files down to `target`. Returns whether there were any.
    async fn evict(&self, files: &[Ino], target: i64) -> Result<bool> {
        let (state, mut is_any) = (&self.timeline.state, false);
        for page in files.chunks(FILES_PER_COMMIT).map(<[Ino]>::to_vec) {
            let wanted @ 1.. = self.excess(target) else { break };
            let _editing = state.catalog.editing.lock().await;
            let end = self.first_recent_point();
            let plan = state.read(move |state| {
                // Without the index, as on a full disk, finding names is slow but correct.
                let _ = state.store.index_names();
                let mut plan = Plan::for_snapshots(&*state.store, &state.catalog);
                for ino in page {
                    let rest @ 1.. = wanted.saturating_add(plan.totals.automatic) else { break };
                    plan.evict(ino, end, rest.cast_unsigned())?;
                }
                Ok((plan.batch, plan.totals))
            });
            let (batch, totals) = plan.await?;
            is_any |= !batch.is_empty();
            self.timeline.write(batch, totals).await?;
        }
        Ok(is_any)
    }

    /// Removes about `bytes` of the oldest entries of one owner, but none that would not relieve the
    /// shortage, such as a file that a mount holds. Returns their files; `None` if none was left.
    async fn free_trash(&self, owner: u32, mut bytes: i64) -> Result<Option<Vec<Ino>>> {
        let Displacement { timeline, shortage, before } = *self;
        let held = timeline.state.lock().hub.held_orphans();
        let selection = timeline.state.read(move |state| {
            let stays = |ino| -> Result<bool> {
                Ok(held.contains(&ino)
                    || shortage == Shortage::Metadata && is_large(&*state.store, ino)?)
            };
            let (mut ids, mut files) = (BTreeSet::new(), BTreeSet::new());
            let mut scan = Scan::new(Table::Removal.key(&[]));
            while bytes > 0
                && let page @ [_, ..] = &scan.page(&*state.store, records::PAGE)?[..]
            {
                for (key, value) in page {
                    let (id, removal) = (records::number_in(key, 0)?, Removal::from_bytes(value)?);
                    let is_earlier = state.catalog.tables().eras.steady(id, removal.time) < before;
                    let is_wanted = bytes > 0 && is_earlier && removal.owner == owner;
                    if is_wanted && !stays(Ino(removal.ino))? {
                        ids.insert(id);
                        // A directory stays while a remaining file needs it.
                        if removal.inode_kind() != Kind::Directory {
                            bytes -= removal.cost();
                            files.insert(Ino(removal.ino));
                        }
                    }
                }
            }
            Ok((ids, files))
        });
        let (ids, files) = selection.await?;
        let files = Vec::from_iter(files);
        // A concurrent write may remove the same files, which does not mean that none is left.
        Ok((timeline.forget(ids).await? > 0 || !files.is_empty()).then_some(files))
    }
}
