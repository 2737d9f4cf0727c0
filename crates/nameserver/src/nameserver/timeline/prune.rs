//! Plans what becomes of past rows whose point is gone: each moves to the latest earlier point that
//! needs it, or is deleted.

mod evict;

use super::Queues;
use crate::nameserver::catalog::Catalog;
use crate::nameserver::old_paths::live_dir;
use crate::nameserver::removals::latest_removal;
use crate::nameserver::resolve::{all_entries, lineage};
use crate::storage::metadata::past::{At, FINAL, PastRow, RowKey, Value, is_stripe};
use crate::storage::metadata::records::{
    self, Point, Removal, Scan, Stored, Table, Totals, end_of,
};
use crate::storage::metadata::{Batch, Overlay, Read, Stripe};
use dfs_core::attr::{Attr, Kind};
use dfs_core::planted::{Fault, planted};
use dfs_core::quota::Usage;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Past rows in one commit, which other changes wait for.
const PAGE: usize = 256;
/// Bytes of moved rows that end a commit. It must fit on a disk that is nearly full.
const MOVED_MAX: usize = 128 << 10;

/// Which points keep the rows of a purged file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// Snapshots do.
    Snapshots,
    /// None does.
    Nothing,
}

fn is_directory(row: &PastRow) -> bool {
    matches!(&row.value, Some(Value::Inode(inode)) if inode.attr.kind == Kind::Directory)
}

/// Calls `each` for the past stripes that snapshots retain.
pub fn each_stripe_of_snapshots(store: &dyn Read, mut each: impl FnMut(Ino, Stripe)) -> Result<()> {
    let catalog = Catalog::load(store, Timestamp::default())?;
    Plan::each_past_row((store, &catalog), is_stripe, |plan, row, after| {
        if let (true, Some(Value::Stripe(extents))) = (plan.is_in_snapshot(&row, after)?, row.value)
        {
            each(row.key.ino(), extents);
        }
        Ok(())
    })
}

/// Calls `each` for all past stripes: those of snapshots, time travel and the trash.
pub fn each_past_stripe(store: &dyn Read, mut each: impl FnMut(Ino, Stripe)) -> Result<()> {
    past_rows().each(store, |key, value| {
        if is_stripe(&key)
            && let PastRow { key, value: Some(Value::Stripe(extents)), .. } =
                PastRow::decode(&key, &value)?
        {
            each(key.ino(), extents);
        }
        Ok(())
    })
}

fn past_rows() -> Scan {
    Scan::new(RowKey::prefix_of(Ino(0))[..1].to_vec())
}

/// The records of one commit. Its maker holds the catalog's `editing` lock until that.
pub(super) struct Plan<'a> {
    store: &'a dyn Read,
    points: BTreeMap<u64, Point>,
    pub batch: Batch,
    pub totals: Totals,
    /// The bytes of the rows that the batch moves.
    moved: usize,
    /// The ancestors of directories at points.
    lineages: HashMap<(u64, Ino), Vec<Ino>>,
    /// The attributes of the inode at hand, by the last point that they apply to.
    attrs: (Ino, BTreeMap<u64, Option<Attr>>),
    /// Automatic points count as dropped.
    spares_only_snapshots: bool,
    /// The files that are being purged. Snapshots before restores then count as dropped too.
    pub purged: BTreeSet<Ino>,
    /// By point, those of them that are in its snapshot.
    members: HashMap<u64, BTreeSet<Ino>>,
}

impl<'a> Plan<'a> {
    pub fn new(store: &'a dyn Read, catalog: &Catalog) -> Plan<'a> {
        let (batch, totals, lineages, purged, members) = Default::default();
        let (points, attrs) = (catalog.tables().points.clone(), (Ino(0), BTreeMap::new()));
        Plan {
            store,
            points,
            batch,
            totals,
            moved: 0,
            lineages,
            attrs,
            spares_only_snapshots: false,
            purged,
            members,
        }
    }

    /// If there are snapshots, calls `each` for the past rows whose key `is_wanted`. A row applies
    /// to the points up to its own that follow the third argument.
    pub fn each_past_row(
        (store, catalog): (&'a dyn Read, &Catalog),
        is_wanted: fn(&[u8]) -> bool,
        mut each: impl FnMut(&mut Plan<'a>, PastRow, u64) -> Result<()>,
    ) -> Result<()> {
        if catalog.tables().snapshots().next().is_none() {
            return Ok(());
        }
        let mut plan = Plan::for_snapshots(store, catalog);
        let mut previous: Option<(RowKey, u64)> = None;
        past_rows().each(store, |key, value| {
            if !is_wanted(&key) {
                return Ok(());
            }
            let row = PastRow::decode(&key, &value)?;
            let earlier = previous.replace((row.key.clone(), row.point));
            let after = earlier.filter(|(key, _)| *key == row.key).map_or(0, |(_, point)| point);
            each(&mut plan, row, after)
        })
    }

    /// A plan in which only snapshots retain rows.
    pub fn for_snapshots(store: &'a dyn Read, catalog: &Catalog) -> Plan<'a> {
        Plan { spares_only_snapshots: true, ..Plan::new(store, catalog) }
    }

    /// A plan in which only named snapshots retain rows.
    pub fn for_named_snapshots(store: &'a dyn Read, catalog: &Catalog) -> Plan<'a> {
        let mut plan = Plan::for_snapshots(store, catalog);
        plan.points.values_mut().for_each(|point| point.dropped |= !point.is_named());
        plan
    }

    /// Whether a snapshot retains a row that applies to the points that follow `after`.
    pub fn is_in_snapshot(&mut self, row: &PastRow, after: u64) -> Result<bool> {
        Ok(self.points.get(&row.point).is_some_and(|candidate| self.needs_rows(candidate))
            || self.target(row)?.is_some_and(|id| id > after))
    }

    /// Plans a page of the pending work. The batch stays empty if there is none.
    pub fn page(store: &'a dyn Read, catalog: &Catalog, queues: &Queues) -> Result<Plan<'a>> {
        // Read first, so that every point before the release of these inodes is known.
        let released = queues.released.page(store, Table::Released.key(&[]), PAGE / 2)?;
        let mut plan = Plan::new(store, catalog);
        for (key, _) in released {
            plan.release(Ino(records::number_in(&key, 0)?))?;
            plan.batch.records.insert(key, None);
            if plan.moved >= MOVED_MAX {
                return Ok(plan);
            }
        }
        let dropped = plan.points.iter().filter(|(_, point)| point.dropped).map(|(id, _)| *id);
        let mut room = PAGE;
        for id in dropped.collect::<Vec<_>>() {
            let page = queues.dropped.page(store, RowKey::index_prefix(id), room)?;
            for (index_key, _) in &page {
                let key = RowKey::of_index_key(index_key)?.at(id);
                match records::get(store, &key)? {
                    Some(value) => plan.settle(PastRow::decode(&key, &value)?)?,
                    None => drop(plan.batch.records.insert(index_key.clone(), None)),
                }
                if plan.moved >= MOVED_MAX {
                    return Ok(plan);
                }
            }
            if page.len() < room {
                plan.batch.records.insert(Table::Point.key(&[id]), None);
            }
            room = room.saturating_sub(page.len() + 1);
            if room == 0 {
                break;
            }
        }
        Ok(plan)
    }

    fn view(&self) -> Overlay<'_> {
        Overlay { store: self.store, batch: &self.batch }
    }

    /// The past rows of an inode at the points that `is_wanted`.
    fn rows_of(&self, prefix: Vec<u8>, is_wanted: impl Fn(u64) -> bool) -> Result<Vec<PastRow>> {
        let mut rows = Vec::new();
        Scan::new(prefix).each(&self.view(), |key, value| {
            rows.extend(Some(PastRow::decode(&key, &value)?).filter(|row| is_wanted(row.point)));
            Ok(())
        })?;
        Ok(rows)
    }

    /// Settles the final rows of an inode, unless it exists or is in the trash. Those of a directory
    /// stay as long as its past, which its last permissions protect.
    fn release(&mut self, ino: Ino) -> Result<()> {
        if let Some((id, removal)) = latest_removal(&self.view(), ino)? {
            return self.resize_removal(id, removal);
        }
        let rows = self.rows_of(RowKey::prefix_of(ino), |_| true)?;
        if rows.iter().any(|row| row.point != FINAL && is_directory(row)) {
            return Ok(());
        }
        if rows.iter().all(|row| is_directory(row) || !matches!(row.value, Some(Value::Inode(_)))) {
            self.batch.records.insert(Table::RemovedQuota.key(&[ino.0]), None);
        }
        if self.store.inode(ino)?.is_some() {
            return Ok(());
        }
        for row in rows {
            if row.point == FINAL || self.was_saved_without_name(&row)? {
                self.settle(row)?;
            }
        }
        Ok(())
    }

    /// Gives an entry of the trash the final size of its file, which may have changed while open.
    fn resize_removal(&mut self, id: u64, old: Removal) -> Result<()> {
        let last = At { store: self.store, point: FINAL }.inode(Ino(old.ino))?;
        let Some(last) = last.filter(|row| row.attr.nlink == 0) else { return Ok(()) };
        let new = Removal { bytes: Usage::of(&last.attr).bytes.cast_unsigned(), ..old.clone() };
        if new.bytes != old.bytes {
            self.totals.trash = self.totals.trash.wrapping_add(new.cost()).wrapping_sub(old.cost());
            self.batch.records.insert(Table::Removal.key(&[id]), Some(new.to_bytes()));
        }
        Ok(())
    }

    /// Whether a row has the content of a file that was only open at its point, which therefore
    /// does not need it. The rows of a dropped point are settled with that point.
    fn was_saved_without_name(&mut self, row: &PastRow) -> Result<bool> {
        if !matches!(row.key, RowKey::Stripe(..) | RowKey::Xattr(..))
            || self.points.get(&row.point).is_none_or(|point| point.dropped)
        {
            return Ok(false);
        }
        self.load_attrs(row.key.ino())?;
        let attr = self.attrs.1.range(row.point..).next().and_then(|(_, attr)| attr.as_ref());
        Ok(attr.is_some_and(|attr| attr.nlink == 0 && attr.kind == Kind::File))
    }

    /// Deletes the past rows of a file that has no name, except for what `keep` retains. Returns
    /// directories that it was in.
    pub fn purge(&mut self, ino: Ino, keep: Keep) -> Result<Vec<Ino>> {
        self.spares_only_snapshots = true;
        self.load_attrs(ino)?;
        let dirs = self.attrs.1.values().flatten().map(|attr| attr.parent).collect();
        let rows = self.rows_of(RowKey::prefix_of(ino), |_| true)?;
        if keep == Keep::Nothing {
            rows.iter().for_each(|row| self.delete(row));
            return Ok(dirs);
        }
        // Without their own rows, earlier points would show the file as a later snapshot has it.
        let latest = self.latest_snapshot_of(ino)?.unwrap_or(0);
        for row in rows.into_iter().filter(|row| row.point > latest) {
            self.settle(row)?;
        }
        Ok(dirs)
    }

    /// The latest snapshot that retains a file.
    fn latest_snapshot_of(&mut self, ino: Ino) -> Result<Option<u64>> {
        let snapshots =
            self.points.iter().rev().filter(|(_, candidate)| self.needs_rows(candidate));
        for id in Vec::from_iter(snapshots.map(|(id, _)| *id)) {
            if self.has_file(id, ino)? {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// Whether a snapshot retains a file.
    pub fn has_file(&mut self, id: u64, ino: Ino) -> Result<bool> {
        let point = self.points.get(&id).filter(|point| ino.0 < point.next_ino);
        let Some(scope) = point.map(Point::scope) else { return Ok(false) };
        self.load_attrs(ino)?;
        let attr = self.attrs.1.range(id..).next().and_then(|(_, attr)| attr.clone());
        let Some(attr) = attr.filter(|attr| attr.nlink > 0) else { return Ok(false) };
        self.is_retained_by(id, scope, &attr, &RowKey::Inode(ino))
    }

    fn needs_rows(&self, point: &Point) -> bool {
        let is_spared =
            if self.purged.is_empty() { point.snapshot.is_some() } else { point.is_named() };
        point.is_retained() && (is_spared || !self.spares_only_snapshots)
    }

    fn delete(&mut self, row: &PastRow) {
        self.batch.records.insert(row.key.at(row.point), None);
        if let Some(point) = self.points.get(&row.point) {
            self.batch.records.insert(row.key.index_key(row.point), None);
            self.totals.add_row(point, -row.bytes.cast_signed());
        }
    }

    /// Moves a row to the point that needs it, if there is one.
    fn settle(&mut self, row: PastRow) -> Result<()> {
        let target = self.target(&row)?;
        self.delete(&row);
        let Some(id) = target else {
            let ino = row.key.ino();
            if row.point != FINAL && is_directory(&row) && live_dir(self.store, ino)?.is_none() {
                self.batch
                    .records
                    .insert(Table::Released.key(&[ino.0, row.point]), Some(Vec::new()));
            }
            return Ok(());
        };
        // An earlier past row already applies to that point.
        if !self.view().records(&row.key.at(id), &row.key.at(row.point), 1)?.is_empty() {
            return Ok(());
        }
        let moved = PastRow { point: id, ..row };
        self.totals.add_row(&self.points[&id], moved.bytes.cast_signed());
        let value = moved.encode();
        self.moved += value.len();
        self.batch.records.insert(moved.key.at(id), Some(value));
        self.batch.records.insert(moved.key.index_key(id), Some(Vec::new()));
        Ok(())
    }

    fn load_attrs(&mut self, ino: Ino) -> Result<()> {
        if self.attrs.0 == ino {
            return Ok(());
        }
        let live = self.store.inode(ino)?.map(|row| row.attr);
        let mut attrs = BTreeMap::from([(FINAL, live)]);
        let prefix = RowKey::Inode(ino).prefix();
        for (key, value) in
            self.store.records(&prefix, &end_of(&prefix), self.points.len() + PAGE)?
        {
            let row = PastRow::decode(&key, &value)?;
            let attr =
                if let Some(Value::Inode(inode)) = row.value { Some(inode.attr) } else { None };
            attrs.insert(row.point, attr);
        }
        self.attrs = (ino, attrs);
        Ok(())
    }

    /// The latest retained point before a row's own at which its inode can be reached.
    fn target(&mut self, row: &PastRow) -> Result<Option<u64>> {
        let (ino, mut below) = (row.key.ino(), row.point);
        while let Some((&id, point)) =
            self.points.range(..below).rfind(|(_, candidate)| self.needs_rows(candidate))
        {
            if ino.0 >= point.next_ino {
                break;
            }
            let (scope, is_automatic) = (point.scope(), point.automatic);
            if matches!((&row.key, &row.value), (RowKey::Inode(_), None)) {
                // Without this row, the inode would seem to have existed.
                return Ok(Some(id));
            }
            self.load_attrs(ino)?;
            let at = if planted(Fault::PrunedByPresentLocation) { FINAL } else { id };
            let Some(attr) = self.attrs.1.range(at..).next().and_then(|(_, attr)| attr.clone())
            else {
                break;
            };
            if attr.nlink > 0
                && (is_automatic || self.is_retained_by(id, scope, &attr, &row.key)?)
            {
                return Ok(Some(id));
            }
            below = id;
        }
        Ok(None)
    }

    /// Whether a snapshot retains a row of an inode that had these attributes.
    fn is_retained_by(&mut self, id: u64, scope: Ino, attr: &Attr, key: &RowKey) -> Result<bool> {
        if attr.ino == scope {
            return Ok(true);
        }
        if attr.kind != Kind::Directory && attr.nlink > 1 {
            // Finding its other names takes a scan, which only a purge is worth.
            let is_sure = scope == Ino::ROOT || !self.purged.contains(&attr.ino);
            return Ok(is_sure || self.members(id, scope)?.contains(&attr.ino));
        }
        // The permissions of the ancestors decide who may read the snapshot.
        let is_above =
            !matches!(key, RowKey::Name(..)) && self.lineage(id, scope)?.contains(&attr.ino);
        Ok(is_above || self.lineage(id, attr.parent)?.contains(&scope))
    }

    fn members(&mut self, point: u64, scope: Ino) -> Result<&BTreeSet<Ino>> {
        if !self.members.contains_key(&point) {
            let (mut dirs, mut found) = (vec![scope], BTreeSet::new());
            while let Some(dir) = dirs.pop() {
                for entry in all_entries(&At { store: self.store, point }, dir)? {
                    dirs.extend((entry.kind == Kind::Directory).then_some(entry.ino));
                    found.extend(self.purged.get(&entry.ino));
                }
            }
            self.members.insert(point, found);
        }
        Ok(&self.members[&point])
    }

    fn lineage(&mut self, point: u64, dir: Ino) -> Result<&[Ino]> {
        if !self.lineages.contains_key(&(point, dir)) {
            self.lineages.insert((point, dir), lineage(&At { store: self.store, point }, dir)?);
        }
        Ok(&self.lineages[&(point, dir)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::{Durability, MemoryStore, MetaStore};
    use dfs_core::Seq;

    /// Prunes several pages of records with these keys, beside the dropped point 1. A scan from the
    /// start would find a late record at once, but would read every deleted one again.
    fn prunes_a_late_record_after_the_others(key: fn(u64) -> Vec<u8>) {
        let (store, queues, mut seqs) = (MemoryStore::new(), Queues::default(), (1..).map(Seq));
        let mut commit = |batch: &Batch| {
            store.commit(0, seqs.next().unwrap(), batch, Durability::Strict).unwrap();
        };
        let plan = || {
            let catalog = Catalog::load(&store, Timestamp::default()).unwrap();
            Plan::page(&store, &catalog, &queues).unwrap().batch
        };
        let (mut work, late, last) = (Batch::default(), key(2), key(4 * PAGE as u64));
        let point = Point { dropped: true, ..Point::default() };
        work.records.insert(Table::Point.key(&[1]), Some(point.to_bytes()));
        work.records.extend((3..=4 * PAGE as u64).map(|ino| (key(ino), Some(Vec::new()))));
        commit(&work);

        let mut first = plan();
        first.records.insert(late.clone(), Some(Vec::new()));
        commit(&first);
        assert!(!plan().records.contains_key(&late));
        for _ in 0..8 {
            commit(&plan());
        }
        for key in [late, last, Table::Point.key(&[1])] {
            assert_eq!(records::get(&store, &key).unwrap(), None);
        }
        assert!(plan().is_empty());
    }

    #[test]
    fn regression_released_inodes_continue_from_the_previous_page() {
        prunes_a_late_record_after_the_others(|ino| Table::Released.key(&[ino]));
    }

    #[test]
    fn regression_rows_of_a_dropped_point_continue_from_the_previous_page() {
        prunes_a_late_record_after_the_others(|ino| RowKey::Inode(Ino(ino)).index_key(1));
    }
}
