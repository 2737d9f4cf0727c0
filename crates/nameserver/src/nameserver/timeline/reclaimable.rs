//! Measures the space that automatic history and the trash can free for a write. Their totals do
//! not tell, because they include data that a file or a named snapshot shares.

use super::holdings::{Owners, ROW_OVERHEAD};
use super::prune::Plan;
use crate::nameserver::state::{Claimant, Shortage, State};
use crate::storage::metadata::Read;
use crate::storage::metadata::past::{At, FINAL, PastRow, RowKey, Value};
use crate::storage::metadata::records::Scan;
use dfs_core::extent::{ObjectName, Source};
use dfs_core::limits::INLINE_MAX;
use dfs_core::quota::Usage;
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet};

/// Past rows in one read. Each can have 64 KiB of data, and every waiting upload reads its own.
const PAGE: usize = 32;

/// The bytes that the claimant's history can free, and that of the others beyond the `protected`
/// bytes. Reads past rows until it has found `enough`.
pub(super) fn measure(
    state: &State,
    shortage: Shortage,
    (claimant, protected): (Claimant, u64),
    enough: u64,
) -> Result<u64> {
    let counts_rows = shortage == Shortage::Metadata || state.objects.are_on_local_disk();
    let mut plan = match shortage {
        Shortage::Data => Plan::for_named_snapshots(&*state.store, &state.catalog),
        Shortage::Metadata => Plan::for_snapshots(&*state.store, &state.catalog),
    };
    let mut scan = Scan::new(RowKey::prefix_of(Ino(0))[..1].to_vec());
    let (mut previous, mut owners) = (None, Owners::new(&*state.store));
    let (mut own, mut all) = (Tally::default(), Tally::default());
    let total = |own: &Tally, all: &Tally| own.bytes.max(all.bytes.saturating_sub(protected));
    while total(&own, &all) < enough
        && let page @ [_, ..] = &scan.page(&*state.store, PAGE)?[..]
    {
        for (key, value) in page {
            let row = PastRow::decode(key, value)?;
            let is_own = owners.of(&row)?.map(Claimant::User) == Some(claimant);
            let earlier = previous.replace((row.key.clone(), row.point));
            let after = earlier.filter(|(key, _)| *key == row.key).map_or(0, |(_, point)| point);
            let stays_in_trash = shortage == Shortage::Metadata
                && row.point == FINAL
                && is_large(&*state.store, row.key.ino())?;
            if stays_in_trash || plan.is_in_snapshot(&row, after)? {
                continue;
            }
            for tally in [&mut all].into_iter().chain(is_own.then_some(&mut own)) {
                if counts_rows {
                    tally.bytes += value.len() as u64 + ROW_OVERHEAD;
                }
                if shortage == Shortage::Data {
                    tally.objects.add(&row);
                }
            }
        }
        for tally in [&mut own, &mut all] {
            tally.bytes += tally.objects.take_unshared(state)?;
        }
    }
    Ok(total(&own, &all))
}

/// Whether a live or removed file has more data than the metadata stores inline.
pub(super) fn is_large(store: &dyn Read, ino: Ino) -> Result<bool> {
    let last = At { store, point: FINAL }.inode(ino)?;
    Ok(last.is_some_and(|row| Usage::of(&row.attr).bytes.cast_unsigned() > INLINE_MAX))
}

/// The bytes that some rows can free.
#[derive(Default)]
struct Tally {
    bytes: u64,
    objects: SeenObjects,
}

/// The objects that expendable rows refer to.
#[derive(Default)]
struct SeenObjects {
    references: BTreeMap<ObjectName, i64>,
    changed: BTreeSet<ObjectName>,
}

impl SeenObjects {
    fn add(&mut self, row: &PastRow) {
        let Some(Value::Stripe(extents)) = &row.value else { return };
        for extent in extents.iter() {
            if let Source::Object(name, _) = extent.source {
                *self.references.entry(name).or_default() += 1;
                self.changed.insert(name);
            }
        }
    }

    /// Removes those whose references were all seen, and returns their stored bytes.
    fn take_unshared(&mut self, state: &State) -> Result<u64> {
        let (names, mut bytes) = (Vec::from_iter(std::mem::take(&mut self.changed)), 0);
        for (name, count) in names.iter().zip(state.store.counts(&names)?) {
            if count.is_none_or(|count| count.refs <= self.references[name]) {
                self.references.remove(name);
                bytes += match state.objects.bucket() {
                    Some(bucket) => bucket.size(*name)?,
                    None => state.objects.stored_len(*name)?.unwrap_or(0),
                };
            }
        }
        Ok(bytes)
    }
}
