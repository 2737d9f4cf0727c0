//! Decides which points and entries of the trash end: by age, by budget, and on a full disk.

use super::prune::Plan;
use super::{Timeline, trash};
use crate::nameserver::catalog::Tables;
use crate::nameserver::committer::Edit;
use crate::storage::metadata::Batch;
use crate::storage::metadata::records::{self, Point, Removal, Scan, Stored, Table, Totals};
use dfs_core::history::retention::{self, BUDGET_GRACE, DAY};
use dfs_core::{Ino, Result};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

const SECOND: i64 = 1_000_000_000;
/// A point that was read is not thinned for this long. After a start, that holds for all views.
const IN_USE: Duration = Duration::from_secs(600);
/// Entries of the trash in one commit.
const PAGE: usize = 256;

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
    fn now(&self) -> i64 {
        records::nanos(self.state.clock.wall())
    }

    fn totals(&self) -> Totals {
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
        if now - self.state.catalog.tables().last_change > IN_USE.as_secs().cast_signed() * SECOND {
            self.seal().await?;
        }
        self.drop_where(|tables| {
            let is_thinned = |((id, point), (_, next)): ((u64, &Point), (u64, &Point))| {
                let [since, until, now] = [point.since, next.since, now].map(records::time);
                (!retention::is_retained(since, until, now) && !in_use.contains(&id)).then_some(id)
            };
            let thinned = tables.automatic().zip(tables.automatic().skip(1)).filter_map(is_thinned);
            let has_ended = |(_, point): &(&u64, &Point)| {
                let expires = point.snapshot.as_ref().map_or(0, |snapshot| snapshot.expires);
                !point.dropped && (!point.is_retained() || (1..now).contains(&expires))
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
        let page =
            self.state.read(|state| Scan::new(Table::Removal.key(&[])).page(&*state.store, PAGE));
        let (mut batch, mut totals) = Default::default();
        for (key, value) in page.await? {
            let removal = Removal::from_bytes(&value)?;
            if removal.time >= before || bytes <= 0 {
                break;
            }
            bytes -= removal.cost();
            trash::forget(records::number_in(&key, 0)?, &removal, (&mut batch, &mut totals));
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
            let plan = self.state.read(|state| {
                Plan::page(&*state.store, &state.catalog).map(|plan| (plan.batch, plan.totals))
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
    async fn drop_oldest(&self, before: i64) -> Result<bool> {
        self.drop_where(|tables| {
            let mut points = tables.automatic();
            let oldest =
                points.next().zip(points.next()).filter(|(_, (_, next))| next.since < before);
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
        let excess =
            || (self.totals().automatic + self.totals().trash).saturating_sub_unsigned(budget);
        while is_known && excess() > 0 {
            // The older of the two goes first.
            let oldest = self.state.catalog.tables().automatic().nth(1).map(|(_, next)| next.since);
            let trash_before = oldest.map_or(before, |ended| ended.min(before));
            if !self.shrink_trash(trash_before, excess()).await?
                && !self.drop_oldest(before).await?
            {
                break;
            }
            self.prune().await?;
        }
        if self.lacking()? == 0 || self.expendable() <= 0 {
            return Ok(());
        }
        // Garbage may already cover what is lacking.
        self.state.activity.reclaim_space().await;
        self.free(self.lacking()?).await.map(drop)
    }

    /// The bytes by which the space for writes is below the headroom.
    fn lacking(&self) -> Result<u64> {
        let space = self.state.objects.space()?;
        let usable = space.available.saturating_sub(self.state.settings.reserve_bytes);
        Ok(retention::headroom(space.total).saturating_sub(usable))
    }

    /// The estimated bytes of all history.
    pub fn expendable(&self) -> i64 {
        let Totals { automatic, snapshots, trash } = self.totals();
        automatic.saturating_add(snapshots).saturating_add(trash)
    }

    /// Gives up about `bytes`: automatic points first, then the trash, then the snapshots that
    /// precede restores. Returns whether anything was left.
    pub(super) async fn free(&self, bytes: u64) -> Result<bool> {
        if bytes == 0 || self.state.catalog.tables().settings.is_none() {
            return Ok(false);
        }
        self.thin().await?;
        let (was_pruned, mut is_any) = (self.prune().await?, false);
        let target = self.expendable().saturating_sub_unsigned(bytes);
        if self.totals().automatic > 0 {
            self.seal().await?;
        }
        let (began, undo) = (self.now(), |tables: &Tables| {
            Vec::from_iter(tables.snapshots().find(|(.., its)| its.expires != 0).map(|(id, ..)| id))
        });
        while self.expendable() > target
            && (self.drop_oldest(began).await?
                || self.shrink_trash(began, self.expendable() - target).await?
                || self.drop_where(undo).await?)
        {
            is_any = true;
            self.prune().await?;
        }
        if is_any {
            tracing::warn!(bytes, "history gave way because the disk is nearly full");
        }
        Ok(is_any || was_pruned)
    }
}
