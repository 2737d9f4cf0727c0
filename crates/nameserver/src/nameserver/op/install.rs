//! Installing a new version of a file's content: the one place where stripes change.

use super::Txn;
use crate::storage::metadata::{Inode, Read, Stripe};
use dfs_core::attr::Attr;
use dfs_core::callback::Item;
use dfs_core::extent::{self, Extent, Source};
use dfs_core::limits::FILE_SIZE_MAX;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::collections::BTreeMap;

/// A change of content: truncate to `min_size`, apply `changes` in order, then resize to `size`.
pub(super) struct NewContent {
    /// The smallest size that the file had since the base version.
    pub min_size: u64,
    /// Size of the new version.
    pub size: u64,
    /// Data inside one stripe each; holes of any length.
    pub changes: Vec<Extent>,
}

impl NewContent {
    /// The offset below which a file of `old_size` bytes is unchanged.
    fn unchanged_below(&self, old_size: u64) -> u64 {
        let changed = self.changes.iter().map(|change| change.range.start).min();
        let same_size = self.size == old_size && self.min_size >= old_size;
        let end = if same_size { u64::MAX } else { old_size.min(self.min_size).min(self.size) };
        changed.unwrap_or(end).min(end)
    }

    /// The invalidation for a file whose current state is `row`.
    pub fn item(&self, row: &Inode) -> Item {
        Item::Data {
            ino: row.attr.ino,
            old_ver: row.attr.content_ver,
            unchanged_below: Some(self.unchanged_below(row.attr.size)),
        }
    }

    /// Writes the stripes and updates the version, size and blocks of `row`. The caller stores it.
    pub fn install(&self, txn: &mut Txn<'_>, row: &mut Inode) -> Result<()> {
        let Inode { attr: Attr { ino, size, .. }, unit, .. } = *row;
        let mut stripes = Stripes { ino, unit, size, touched: BTreeMap::new() };
        if self.min_size < row.attr.size {
            stripes.cut(txn, self.min_size)?;
        }
        for changes in self.changes.chunk_by(|one, next| is_one_step(one, next, row.unit)) {
            stripes.overlay(txn, changes)?;
        }
        if self.min_size == 0 {
            // Nothing old remains, so a file that has lost a stripe can be overwritten.
            row.attr.blocks = stripes.touched.values().map(|touched| touched.old_blocks).sum();
        }
        for (index, touched) in stripes.touched {
            row.attr.blocks += extent::blocks(&touched.stripe);
            row.attr.blocks -= touched.old_blocks;
            let record = (!touched.stripe.is_empty()).then_some(touched.stripe);
            txn.batch.stripes.insert((row.attr.ino, index), record);
        }
        row.attr.size = self.size;
        row.attr.content_ver = txn.numbers.new_ver(txn.batch);
        Ok(())
    }
}

/// `FileTooBig` if a file cannot end at `size`.
pub(super) fn demand_size(size: u64) -> Result<()> {
    require!(size <= FILE_SIZE_MAX, FileTooBig, "size of {size} bytes");
    Ok(())
}

/// Whether two changes can be applied together: they are in order and lie in one stripe, or they
/// are parts of one hole, which an older client cuts at every stripe boundary.
fn is_one_step(one: &Extent, next: &Extent, unit: u64) -> bool {
    let are_holes = one.source == Source::Hole && next.source == Source::Hole;
    let is_one_hole = are_holes && one.range.end == next.range.start;
    let share_stripe = one.range.start / unit == (next.range.end - 1) / unit;
    is_one_hole || share_stripe && one.range.end <= next.range.start
}

/// The stripes of a file that a change touches.
struct Stripes {
    ino: Ino,
    unit: u64,
    /// The size before the change. No stripe beyond it has a record.
    size: u64,
    touched: BTreeMap<u64, LoadedStripe>,
}

/// A stripe, and the blocks its record had.
#[derive(Default)]
struct LoadedStripe {
    old_blocks: u64,
    stripe: Stripe,
}

impl Stripes {
    /// Loads the stored stripes that overlap `range`, unless they are already loaded.
    fn load(&mut self, txn: &Txn<'_>, range: Range) -> Result<()> {
        let (first, last) = self.indexes(range);
        if first * self.unit >= self.size {
            return Ok(());
        }
        for (index, stripe) in txn.view().stripes(self.ino, first, last)? {
            let old_blocks = extent::blocks(&stripe);
            self.touched.entry(index).or_insert(LoadedStripe { old_blocks, stripe });
        }
        Ok(())
    }

    /// The first and last stripe that overlap `range`, limited to the maximum file size.
    fn indexes(&self, range: Range) -> (u64, u64) {
        (range.start / self.unit, (range.end - 1).min(FILE_SIZE_MAX) / self.unit)
    }

    /// Truncates the stripes to `size`.
    fn cut(&mut self, txn: &Txn<'_>, size: u64) -> Result<()> {
        self.load(txn, Range::new(size, u64::MAX))?;
        for touched in self.touched.values_mut() {
            touched.stripe = extent::cut(&touched.stripe, size);
        }
        Ok(())
    }

    /// Applies changes that are in order. A hole only touches stripes that have a record: it may
    /// span more stripes than could ever be visited.
    fn overlay(&mut self, txn: &Txn<'_>, changes: &[Extent]) -> Result<()> {
        let range = Range::new(changes[0].range.start, changes[changes.len() - 1].range.end);
        let (first, last) = self.indexes(range);
        if first != last || !self.touched.contains_key(&first) {
            self.load(txn, range)?;
        }
        for data in changes.iter().filter(|change| change.source != Source::Hole) {
            let (first, last) = self.indexes(data.range);
            assert_eq!(first, last, "data lies in one stripe");
            self.touched.entry(first).or_default();
        }
        for (index, touched) in self.touched.range_mut(first..=last) {
            let stripe = Range::of_len(index * self.unit, self.unit);
            let from = changes.partition_point(|change| change.range.end <= stripe.start);
            let to = changes.partition_point(|change| change.range.start < stripe.end);
            touched.stripe = extent::overlay(&touched.stripe, &changes[from..to]);
        }
        Ok(())
    }
}
