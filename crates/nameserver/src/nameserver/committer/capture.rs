//! Saves the value that a row had at the latest point, when a batch first changes it
//! (`docs/internals/design/history.md`).

use super::counts::ReplacedStripes;
use super::diff::entry_at;
use super::numbers::Numbers;
use crate::nameserver::catalog::{Catalog, POINT_INTERVAL};
use crate::nameserver::removals::latest_removal;
use crate::nameserver::resolve::{self, PERSISTENT_LOCK_XATTR};
use crate::storage::metadata::past::{FINAL, PastRow, RowKey, Value};
use crate::storage::metadata::records::{OVERHEAD, Point, Snapshot, Stored, Table, Totals};
use crate::storage::metadata::{Batch, Overlay, Read, Stripe};
use dfs_core::extent::Source;
use dfs_core::planted::{Fault, planted};
use dfs_core::quota::Usage;
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// A new point begins when this many rows have been saved for one, which bounds the memory.
const SAVED_MAX: usize = 100_000;

/// The rows that need not be saved again.
#[derive(Default)]
pub(super) struct Capture {
    committed: SavedRows,
    /// What the batch that is being built adds.
    pending: SavedRows,
}

#[derive(Default)]
struct SavedRows {
    /// The point of these rows; 0 if there is none.
    point: u64,
    rows: HashSet<RowKey>,
    /// Inodes that were created after the point with numbers from before it.
    created: HashSet<Ino>,
}

/// The inputs of a capture.
pub(super) struct Sources<'a> {
    pub store: &'a dyn Read,
    pub catalog: &'a Catalog,
    pub numbers: &'a mut Numbers,
    /// No inode from this one on existed before the batch.
    pub first_new: Ino,
    /// The time of the batch, which is later than that of all earlier ones.
    pub now: i64,
}

impl Sources<'_> {
    /// Adds a point for the tree before the batch.
    pub fn add_point(&mut self, batch: &mut Batch, snapshot: Option<Snapshot>) -> (u64, Point) {
        let (id, tables) = (self.numbers.new_version(batch), self.catalog.tables());
        let point = Point {
            since: tables.last_change,
            taken: self.now,
            next_ino: self.first_new.0,
            automatic: snapshot.is_none() && tables.is_automatic(),
            snapshot,
            dropped: false,
        };
        batch.records.insert(Table::Point.key(&[id]), Some(point.to_bytes()));
        (id, point)
    }
}

/// Whether a batch does more to the tree than to free inodes.
pub(super) fn is_visible(batch: &Batch) -> bool {
    batch.inodes.values().any(Option::is_some)
}

/// The bytes of a stripe that the stripe `new`, which replaces it, does not retain.
fn retained_bytes(old: &Stripe, new: Option<&Stripe>) -> u64 {
    let object =
        |source: &Source| if let Source::Object(name, _) = source { Some(*name) } else { None };
    let kept: BTreeSet<_> =
        new.into_iter().flatten().filter_map(|new| object(&new.source)).collect();
    let lost =
        old.iter().filter(|old| object(&old.source).is_none_or(|name| !kept.contains(&name)));
    lost.map(|extent| extent.range.len()).sum()
}

impl Capture {
    /// Ends a batch.
    pub fn end(&mut self, is_committed: bool) {
        let pending = std::mem::take(&mut self.pending);
        if !is_committed || pending.point == 0 {
            return;
        }
        if pending.point != self.committed.point {
            self.committed = pending;
        } else {
            self.committed.rows.extend(pending.rows);
            self.committed.created.extend(pending.created);
        }
    }

    /// Adds the past rows of a batch to it, and returns their space.
    pub fn derive(
        &mut self,
        sources: &mut Sources<'_>,
        batch: &mut Batch,
        replaced: &ReplacedStripes,
    ) -> Result<Totals> {
        let mut totals = Totals::default();
        if batch.inodes.is_empty() || !sources.catalog.tables().is_capturing() {
            return Ok(totals);
        }
        if is_visible(batch) {
            let (id, point) = self.choose_point(sources, batch);
            self.pending.point = id;
            for (key, value) in self.old_values(sources.store, batch, replaced, &point)? {
                let data = match (&key, &value) {
                    (RowKey::Stripe(ino, index), Some(Value::Stripe(old))) => {
                        retained_bytes(old, batch.stripes[&(*ino, *index)].as_ref())
                    }
                    _ => 0,
                };
                let row = PastRow { key, point: id, value, bytes: OVERHEAD + data };
                totals.add_row(&point, row.bytes.cast_signed());
                batch.records.insert(row.key.at(id), Some(row.encode()));
                batch.records.insert(row.key.index_key(id), Some(Vec::new()));
                self.pending.rows.insert(row.key);
            }
        }
        let freed = batch.inodes.iter().filter(|(_, row)| row.is_none()).map(|(ino, _)| *ino);
        for ino in freed.collect::<Vec<_>>() {
            save_final(sources, batch, replaced, ino)?;
        }
        Ok(totals)
    }

    /// The point under which the batch saves rows. Only one whose saved rows are all known is
    /// continued, so no past row is ever overwritten.
    fn choose_point(&self, sources: &mut Sources<'_>, batch: &mut Batch) -> (u64, Point) {
        let tables = sources.catalog.tables();
        let is_open = |(_, point): &(&u64, &Point)| {
            !point.dropped && point.snapshot.is_none() && point.automatic == tables.is_automatic()
        };
        if let Some((&id, point)) = tables.points.last_key_value().filter(is_open) {
            let is_due =
                point.automatic && !(0..POINT_INTERVAL).contains(&(sources.now - point.taken));
            if id == self.committed.point && !is_due && self.committed.rows.len() < SAVED_MAX {
                return (id, point.clone());
            }
            if point.since == tables.last_change {
                // Nothing has changed since a reader asked for this point.
                let point = Point { taken: sources.now, ..point.clone() };
                batch.records.insert(Table::Point.key(&[id]), Some(point.to_bytes()));
                return (id, point);
            }
        }
        drop(tables);
        sources.add_point(batch, None)
    }

    /// Whether the row has no past row at the point yet, and belongs to an inode that existed.
    fn is_unsaved(&self, key: &RowKey, point: &Point) -> bool {
        let known = Some(&self.committed).filter(|saved| saved.point == self.pending.point);
        let is_saved = |saved: &SavedRows| {
            saved.rows.contains(key) && !planted(Fault::LastValueSaved)
                || saved.created.contains(&key.ino())
        };
        key.ino().0 < point.next_ino && !known.is_some_and(is_saved) && !is_saved(&self.pending)
    }

    /// The rows that must be saved, with their values before the batch.
    fn old_values(
        &mut self,
        store: &dyn Read,
        batch: &Batch,
        replaced: &ReplacedStripes,
        point: &Point,
    ) -> Result<Vec<(RowKey, Option<Value>)>> {
        let mut found = Vec::new();
        for (&ino, new) in &batch.inodes {
            if self.is_unsaved(&RowKey::Inode(ino), point) {
                let old = store.inode(ino)?;
                self.pending.created.extend(old.is_none().then_some(ino));
                // The row of a freed inode is saved as its final one.
                found.extend(new.is_some().then(|| (RowKey::Inode(ino), old.map(Value::Inode))));
            }
        }
        let is_freed = |ino| batch.inodes.get(&ino).is_some_and(Option::is_none);
        for &(dir, cookie) in batch.dentries.keys() {
            let key = RowKey::Name(dir, cookie);
            if self.is_unsaved(&key, point) {
                found.push((key, entry_at(store, dir, cookie)?.map(Value::Name)));
            }
        }
        let mut xattrs = BTreeMap::new();
        for (ino, name) in batch.xattrs.keys().filter(|(_, name)| name != PERSISTENT_LOCK_XATTR) {
            let key = RowKey::Xattr(*ino, name.clone());
            if self.is_unsaved(&key, point) && !is_freed(*ino) {
                if !xattrs.contains_key(ino) {
                    xattrs.insert(*ino, BTreeMap::from_iter(store.xattrs(*ino)?));
                }
                found.push((key, xattrs[ino].get(name).cloned().map(Value::Xattr)));
            }
        }
        for (&(ino, index), new) in &batch.stripes {
            let (key, old) = (RowKey::Stripe(ino, index), replaced.get(&(ino, index)));
            if old != new.as_ref() && self.is_unsaved(&key, point) && !is_freed(ino) {
                found.push((key, old.cloned().map(Value::Stripe)));
            }
        }
        Ok(found)
    }
}

/// Saves all rows that an inode had before the batch that frees it. They stay while it is in the
/// trash, and then move to the points that need them.
fn save_final(
    sources: &mut Sources<'_>,
    batch: &mut Batch,
    replaced: &ReplacedStripes,
    ino: Ino,
) -> Result<()> {
    let store = sources.store;
    let Some(row) = store.inode(ino)? else { return Ok(()) };
    let bytes = Usage::of(&row.attr).bytes.cast_unsigned();
    let xattrs =
        if row.attr.has_xattrs { resolve::visible_xattrs(store, ino)? } else { Vec::new() };
    let xattrs =
        xattrs.into_iter().map(|(name, value)| (RowKey::Xattr(ino, name), Value::Xattr(value)));
    let stripes = replaced.range((ino, 0)..=(ino, u64::MAX));
    let stripes =
        stripes.map(|((_, index), old)| (RowKey::Stripe(ino, *index), Value::Stripe(old.clone())));
    for (key, value) in
        [(RowKey::Inode(ino), Value::Inode(row))].into_iter().chain(xattrs).chain(stripes)
    {
        let data = if let Value::Stripe(old) = &value { retained_bytes(old, None) } else { 0 };
        let row = PastRow { key, point: FINAL, value: Some(value), bytes: OVERHEAD + data };
        batch.records.insert(row.key.at(FINAL), Some(row.encode()));
    }
    // The release of a file in the trash only corrects the size of its entry.
    if latest_removal(&Overlay { store, batch }, ino)?.is_none_or(|(_, it)| it.bytes != bytes) {
        let key = Table::Released.key(&[ino.0, sources.numbers.new_version(batch)]);
        batch.records.insert(key, Some(Vec::new()));
    }
    Ok(())
}
