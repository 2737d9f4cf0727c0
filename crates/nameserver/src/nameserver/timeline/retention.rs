//! Decides which points and entries of the trash end: by age, by budget, and on a full disk.

use super::displacement::Displacement;
use super::holdings::survey;
use super::prune::Plan;
use super::{Timeline, trash};
use crate::nameserver::catalog::Tables;
use crate::nameserver::committer::Edit;
use crate::nameserver::eras::{PROGRESS, TOLERANCE};
use crate::nameserver::state::{Attempt, Claimant, Shortage};
use crate::storage::metadata::Batch;
use crate::storage::metadata::records::{self, Era, Point, Removal, Stored, Table, Totals};
use dfs_core::history::retention::{self, BUDGET_GRACE, DAY};
use dfs_core::{Ino, Result};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

const SECOND: i64 = 1_000_000_000;
/// A point that was read is not thinned for this long. After a start, that holds for all views.
const IN_USE: Duration = Duration::from_secs(600);
/// Nanoseconds between two records of the steady time.
const PROGRESS_EVERY: i64 = 3600 * SECOND;
/// While the disk has room, the metadata store keeps fewer free bytes than this for itself.
const METADATA_SLACK: u64 = 64 << 20;
/// Entries of the trash in one commit.
const PAGE: usize = 256;
/// The pause after a survey for the budget is this many times as long as the survey.
const PAUSE_FACTOR: u32 = 20;
/// At least this part of history gives way at a time, because choosing it reads all history.
const LEAST_PART: i64 = 64;

/// Marks points as dropped, and ends their views.
pub(super) fn drop_points(tables: &Tables, ids: impl Iterator<Item = u64>, batch: &mut Batch) {
    for id in ids {
        let Some(point) = tables.points.get(&id) else { continue };
        let dropped = Point { dropped: true, ..point.clone() };
        batch.records.insert(Table::Point.key(&[id]), Some(dropped.to_bytes()));
        let views = tables.view_numbers.range((id, Ino(0))..(id + 1, Ino(0)));
        batch.records.extend(views.map(|(_, number)| (Table::View.key(&[*number]), None)));
    }
}

impl Timeline {
    /// The steady time. All times in this module are steady ones.
    fn now(&self) -> i64 {
        self.state.catalog.steady(&*self.state.clock)
    }

    /// Saves the steady time while history waits to expire, so that a restart loses little of it,
    /// and after a step of the clock.
    pub(super) async fn save_progress(&self) -> Result<()> {
        let (now, is_stepped) =
            (self.now(), self.state.catalog.time_of_change(&*self.state.clock).1);
        let is_due = {
            let tables = self.state.catalog.tables();
            let expires = tables.automatic().nth(1).is_some()
                || tables.totals.trash != 0
                || tables.snapshots().any(|(.., snapshot)| snapshot.expires != 0);
            expires && now - tables.eras.reached(tables.last_change) >= PROGRESS_EVERY
        };
        let mut batch = Batch::default();
        if is_due || is_stepped.is_some() {
            let progress = Era { began: now, ..Era::default() };
            batch.records.insert(Table::Era.key(&[PROGRESS]), Some(progress.to_bytes()));
        }
        self.write(batch, Totals::default()).await
    }

    pub(super) fn totals(&self) -> Totals {
        self.state.catalog.tables().totals
    }

    /// The bytes that automatic history and the trash may use. Fails as the object store does.
    pub fn budget(&self) -> Result<u64> {
        let total = self.state.objects.space()?.total;
        let capacity = self.capacity.fetch_max(total, Ordering::Relaxed).max(total);
        Ok(match self.state.catalog.tables().settings.map_or(0, |settings| settings.budget) {
            0 => retention::default_budget(capacity),
            set => set,
        })
    }

    /// Drops the points that `choose` selects. Returns whether there were any.
    pub(super) async fn drop_where(
        &self,
        choose: impl FnOnce(&Tables) -> Vec<u64>,
    ) -> Result<bool> {
        let _editing = self.state.catalog.editing.lock().await;
        let mut batch = Batch::default();
        {
            let tables = self.state.catalog.tables();
            drop_points(&tables, choose(&tables).into_iter(), &mut batch);
        }
        let is_any = !batch.is_empty();
        self.write(batch, Totals::default()).await.map(|()| is_any)
    }

    /// Adds a point after the last change, so that the latest point holds no past rows.
    pub(super) async fn seal(&self) -> Result<()> {
        let _editing = self.state.catalog.editing.lock().await;
        let is_needed = {
            let tables = self.state.catalog.tables();
            tables.is_automatic() && tables.is_dirty()
        };
        if is_needed {
            self.state.edit(Edit::Point(None)).await?;
        }
        Ok(())
    }

    fn in_use(&self) -> BTreeSet<u64> {
        let (now, mut used) =
            (self.state.clock.now(), self.used.lock().expect("no panic under this lock"));
        used.extend(self.state.catalog.take_used().into_iter().map(|id| (id, now)));
        used.retain(|_, at| now.since(*at) < IN_USE);
        let mut ids: BTreeSet<u64> = used.keys().copied().collect();
        if now.since(self.started) < IN_USE {
            ids.extend(self.state.catalog.tables().views.values().map(|view| view.point));
        }
        ids
    }

    /// Drops the points that are too old for their spacing, and those that only collected rows.
    pub(super) async fn thin(&self) -> Result<()> {
        let (now, in_use) = (self.now(), self.in_use());
        let last_change = {
            let tables = self.state.catalog.tables();
            tables.eras.steady_change(u64::MAX, tables.last_change)
        };
        if now - last_change > IN_USE.as_secs().cast_signed() * SECOND {
            self.seal().await?;
        }
        self.drop_where(|tables| {
            let is_thinned = |(own @ (id, _), next): ((u64, &Point), (u64, &Point))| {
                let (since, until) = (tables.steady_since(own), tables.steady_since(next));
                // Across eras, the times of close points can be out of order.
                let until = if own.1.since == next.1.since { until } else { until.max(since + 1) };
                let [since, until, now] = [since, until, now].map(records::time);
                (!retention::is_retained(since, until, now) && !in_use.contains(&id)).then_some(id)
            };
            let thinned = tables.automatic().zip(tables.automatic().skip(1)).filter_map(is_thinned);
            let has_ended = |(id, point): &(&u64, &Point)| {
                let expires = point.snapshot.as_ref().map_or(0, |snapshot| snapshot.expires);
                let has_expired = expires != 0 && tables.eras.steady(**id, expires) < now;
                !point.dropped && (!point.is_retained() || has_expired)
            };
            thinned.chain(tables.points.iter().filter(has_ended).map(|(id, _)| *id)).collect()
        })
        .await
        .map(drop)
    }

    /// Removes the oldest entries of the trash that precede `before`, until `bytes` are freed.
    /// Returns whether there were any.
    async fn shrink_trash(&self, before: i64, mut bytes: i64) -> Result<bool> {
        if self.totals().trash == 0 {
            return Ok(false);
        }
        let _editing = self.state.catalog.editing.lock().await;
        let (queues, prefix) = (self.queues.clone(), Table::Removal.key(&[]));
        let page = self.state.read(move |state| queues.trash.page(&*state.store, prefix, PAGE));
        let (mut batch, mut totals) = Default::default();
        for (key, value) in page.await? {
            let (id, removal) = (records::number_in(&key, 0)?, Removal::from_bytes(&value)?);
            if self.state.catalog.tables().eras.steady(id, removal.time) >= before || bytes <= 0 {
                break;
            }
            bytes -= removal.cost();
            trash::forget(id, &removal, &mut batch, &mut totals);
        }
        let is_any = !Batch::is_empty(&batch);
        self.write(batch, totals).await.map(|()| is_any)
    }

    /// Removes the entries of the trash that are too old.
    pub(super) async fn expire(&self) -> Result<()> {
        let Some(settings) = self.state.catalog.tables().settings else { return Ok(()) };
        let age = (i64::from(settings.trash_days) * DAY).saturating_mul(SECOND);
        let before = if settings.automatic { self.now().saturating_sub(age) } else { i64::MAX };
        while self.shrink_trash(before, i64::MAX).await? {}
        Ok(())
    }

    /// Settles the rows of dropped points and released inodes. Returns whether there were any.
    pub(super) async fn prune(&self) -> Result<bool> {
        let mut is_any = false;
        loop {
            let _editing = self.state.catalog.editing.lock().await;
            let queues = self.queues.clone();
            let plan = self.state.read(move |state| {
                let plan = Plan::page(&*state.store, &state.catalog, &queues)?;
                Ok((plan.batch, plan.totals))
            });
            let (batch, totals) = plan.await?;
            if batch.is_empty() {
                return Ok(is_any);
            }
            is_any = true;
            self.write(batch, totals).await?;
        }
    }

    /// Drops the oldest automatic point, if its state had ended by `before`.
    pub(super) async fn drop_oldest(&self, before: i64) -> Result<bool> {
        self.drop_where(|tables| {
            let mut points = tables.automatic();
            let oldest = points
                .next()
                .zip(points.next())
                .filter(|(_, next)| tables.steady_since(*next) < before);
            Vec::from_iter(oldest.map(|((id, _), _)| id))
        })
        .await
    }

    /// Keeps the budget, and leaves room on the disk.
    pub(super) async fn keep_budget(&self) -> Result<()> {
        let (budget, before) = (self.budget()?, self.now() - BUDGET_GRACE * SECOND);
        // File stores need time to register.
        let is_known = self.state.clock.now().since(self.started) >= IN_USE
            || self.state.catalog.settings()?.budget != 0;
        if is_known && self.excess_over(budget) > 0 {
            Box::pin(self.expire_excess(budget, before)).await?;
        }
        self.state.shrink_metadata(METADATA_SLACK).await;
        self.keep_headroom(Shortage::Data).await?;
        self.keep_headroom(Shortage::Metadata).await
    }

    fn excess_over(&self, budget: u64) -> i64 {
        (self.totals().automatic + self.totals().trash).saturating_sub_unsigned(budget)
    }

    /// Deletes the oldest history that precedes `before` until the rest fits the budget. A user who
    /// exceeds the budget alone does not count against the others.
    async fn expire_excess(&self, budget: u64, before: i64) -> Result<()> {
        let began = self.state.clock.now();
        if began < *self.next_survey.lock().expect("no panic under this lock") {
            return Ok(());
        }
        let holdings = self.state.read(|state| survey(state, Shortage::Data)).await?;
        let now = self.state.clock.now();
        *self.next_survey.lock().expect("no panic under this lock") =
            now + now.since(began) * PAUSE_FACTOR;
        let displacement = Displacement { timeline: self, shortage: Shortage::Data, before };
        let spared = displacement.limit_large_users(holdings, budget).await?;
        let excess = || self.excess_over(budget.saturating_add(spared));
        while excess() > 0 {
            // The older of the two goes first.
            let oldest = {
                let tables = self.state.catalog.tables();
                tables.automatic().nth(1).map(|next| tables.steady_since(next))
            };
            let trash_before = oldest.map_or(before, |ended| ended.min(before));
            if !self.shrink_trash(trash_before, excess()).await?
                && !self.drop_oldest(before).await?
            {
                break;
            }
            self.prune().await?;
        }
        Ok(())
    }

    async fn keep_headroom(&self, shortage: Shortage) -> Result<()> {
        let (state, deficit) = (&self.state, self.headroom_deficit(shortage)?);
        if self.expendable() <= 0
            || deficit == 0
            || shortage == Shortage::Metadata
                && !state.history_covers(shortage, Claimant::Unknown, deficit).await?
        {
            return Ok(());
        }
        let missing = || self.headroom_deficit(shortage).ok().filter(|bytes| *bytes > 0);
        let freed = match Box::pin(state.give_way(shortage, Claimant::Unknown, None, missing)).await
        {
            Ok(Attempt::GaveWay) => Box::pin(state.reclaim_unused(shortage)).await.map(drop),
            other => other.map(drop),
        };
        // The rest of the maintenance goes on, and `dfs health` reports what stops the collector.
        freed.unwrap_or_else(|error| tracing::debug!(%error, "cannot free space"));
        Ok(())
    }

    /// The bytes by which the space for writes is known to be below the headroom.
    fn headroom_deficit(&self, shortage: Shortage) -> Result<u64> {
        let (state, objects) = (&self.state, &self.state.objects);
        Ok(match shortage {
            Shortage::Data if objects.is_space_partial() => 0,
            Shortage::Data => {
                let space = objects.space()?;
                retention::headroom(space.total).saturating_sub(state.usable(&space))
            }
            Shortage::Metadata if objects.are_on_local_disk() => 0,
            Shortage::Metadata => retention::headroom(objects.statfs()?.total)
                .saturating_sub(objects.room_for_metadata()?),
        })
    }

    /// The estimated bytes of all history.
    pub fn expendable(&self) -> i64 {
        let Totals { automatic, snapshots, trash } = self.totals();
        automatic.saturating_add(snapshots).saturating_add(trash)
    }

    /// The bytes of other users' history that do not give way to a claimant.
    pub(super) fn protected_bytes(&self, shortage: Shortage, claimant: Claimant) -> Result<u64> {
        match (claimant, shortage) {
            (Claimant::MetadataCopy, _) => Ok(0),
            (_, Shortage::Data) => self.budget(),
            // The budget can exceed this disk.
            (_, Shortage::Metadata) => {
                Ok(retention::default_budget(self.state.objects.statfs()?.total))
            }
        }
    }

    /// Gives up about `bytes`: what exceeds the budget, beginning with the user who has most, and
    /// then the claimant's history. Returns whether anything was left.
    pub(super) async fn free(
        &self,
        bytes: u64,
        shortage: Shortage,
        claimant: Claimant,
    ) -> Result<bool> {
        if bytes == 0 || self.state.catalog.tables().settings.is_none() {
            return Ok(false);
        }
        let Totals { automatic, trash, .. } = self.totals();
        let used = automatic.saturating_add(trash);
        let bytes = bytes.max((used / LEAST_PART).max(0).cast_unsigned());
        let target = self.expendable().saturating_sub_unsigned(bytes);
        self.thin().await?;
        let (was_pruned, protected) =
            (self.prune().await?, self.protected_bytes(shortage, claimant)?);
        if claimant == Claimant::Unknown && used.saturating_sub_unsigned(protected) <= 0 {
            return Ok(was_pruned);
        }
        if self.totals().automatic > 0 {
            self.seal().await?;
        }
        let displacement =
            Displacement { timeline: self, shortage, before: self.now() + TOLERANCE };
        let is_any = self.expendable() > target
            && Box::pin(displacement.free(target, claimant, protected)).await?;
        if is_any {
            let trash_bytes = (trash - self.totals().trash).max(0);
            tracing::warn!(
                bytes,
                trash_bytes,
                "history gave way because the storage is nearly full"
            );
        }
        // A concurrent call may have done the work.
        Ok(is_any || was_pruned || self.expendable() <= target)
    }
}
