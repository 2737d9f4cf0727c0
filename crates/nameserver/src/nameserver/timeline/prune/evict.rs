//! Plans the deletion of one file's versions, while their points stay for the other files. The file
//! is then missing at those points, like a purged one.

use super::{Keep, Plan};
use crate::nameserver::removals::latest_removal;
use crate::storage::metadata::past::{PastRow, RowKey, Value};
use crate::storage::metadata::records::{OVERHEAD, end_of};
use dfs_core::{Ino, Result};
use std::collections::BTreeMap;

impl Plan<'_> {
    /// Deletes the oldest versions of a file before the point `end`, until they free about `wanted`
    /// bytes. The trash and all snapshots keep what they have.
    pub fn evict(&mut self, ino: Ino, end: u64, wanted: u64) -> Result<()> {
        if self.store.inode(ino)?.is_none() && latest_removal(self.store, ino)?.is_none() {
            return self.purge(ino, Keep::Snapshots).map(drop);
        }
        let end = end.min(self.first_snapshot_of(ino)?.unwrap_or(end));
        let rows = self.rows_of(RowKey::prefix_of(ino), |point| point < end)?;
        let Some(last) = self.last_evicted_point(&rows, wanted) else { return Ok(()) };
        rows.iter().filter(|row| row.point <= last).for_each(|row| self.delete(row));
        // Without this row, the points would show a later version.
        self.insert(RowKey::Inode(ino), last, None);
        // Only a past entry is checked for its inode, and reported by a restore.
        for entry in self.store.names_of(ino)? {
            let key = RowKey::Name(entry.dir, entry.cookie);
            if self.store.records(&key.at(last), &end_of(&key.prefix()), 1)?.is_empty() {
                self.insert(key, last, Some(Value::Name(entry)));
            }
        }
        Ok(())
    }

    /// The first snapshot of a file, which can need all later rows.
    fn first_snapshot_of(&mut self, ino: Ino) -> Result<Option<u64>> {
        let snapshots = self.points.iter().filter(|(_, it)| it.snapshot.is_some() && !it.dropped);
        for id in Vec::from_iter(snapshots.map(|(id, _)| *id)) {
            if self.has_file(id, ino)? {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// The automatic point up to which the rows have the `wanted` bytes of data, or all of it.
    fn last_evicted_point(&self, rows: &[PastRow], mut wanted: u64) -> Option<u64> {
        let mut data = BTreeMap::<u64, u64>::new();
        for row in rows.iter().filter(|row| matches!(row.value, Some(Value::Stripe(_)))) {
            if self.points.get(&row.point).is_some_and(|it| it.automatic && !it.dropped) {
                *data.entry(row.point).or_default() += row.bytes;
            }
        }
        let is_enough = |(_, bytes): &(&u64, &u64)| {
            wanted = wanted.saturating_sub(**bytes);
            wanted == 0
        };
        data.iter().find(is_enough).or(data.last_key_value()).map(|(point, _)| *point)
    }

    fn insert(&mut self, key: RowKey, point: u64, value: Option<Value>) {
        let row = PastRow { key, point, value, bytes: OVERHEAD };
        self.totals.add_row(&self.points[&point], OVERHEAD.cast_signed());
        self.batch.records.insert(row.key.at(point), Some(row.encode()));
        self.batch.records.insert(row.key.index_key(point), Some(Vec::new()));
    }
}
