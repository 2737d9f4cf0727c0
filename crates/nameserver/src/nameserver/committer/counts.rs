//! Derives the reference counts of a batch from its stripe rows, so that counts and stripes commit
//! together and no operation can forget them.

use crate::storage::metadata::past::{self, PastRow, Value};
use crate::storage::metadata::{Batch, MetaStore, Stripe, records};
use dfs_core::extent::ObjectName;
use dfs_core::refcount::{Changes, RefCount};
use dfs_core::{Ino, Result};
use std::collections::BTreeMap;

/// Changed stripes at most this far apart are read with one query.
const GAP_MAX: u64 = 16;

/// Stripes by inode and index.
pub(super) type ReplacedStripes = BTreeMap<(Ino, u64), Stripe>;

/// A change of reference counts that the garbage collector requests.
#[derive(Debug)]
pub enum CountEdit {
    /// The uploads of these objects have ended: those without a reference become garbage.
    Abandon(Vec<ObjectName>),
    /// These objects were deleted: removes them from the garbage queue.
    Forget(Vec<ObjectName>),
    /// Adds the differences that a recount found.
    Correct(Vec<(ObjectName, i64)>),
}

/// Adds the counts that follow from the stripes of `batch`, and then those of `edits`.
pub(super) fn derive<'a>(
    store: &dyn MetaStore,
    batch: &mut Batch,
    replaced: &ReplacedStripes,
    edits: impl Iterator<Item = &'a CountEdit>,
    now_s: i64,
) -> Result<()> {
    let changes = stripe_changes(store, batch, replaced)?.into_nonzero();
    update(store, batch, &changes, |old, change| Some(RefCount::changed(old, change, now_s)))?;
    let unchanged = |names: &[ObjectName]| Vec::from_iter(names.iter().map(|name| (*name, 0)));
    for edit in edits {
        match edit {
            CountEdit::Abandon(names) => update(store, batch, &unchanged(names), |old, _| {
                old.or(Some(RefCount::changed(None, 0, now_s)))
            })?,
            CountEdit::Forget(names) => update(store, batch, &unchanged(names), |old, _| {
                old.filter(|count| !count.is_garbage())
            })?,
            CountEdit::Correct(changes) => update(store, batch, changes, RefCount::corrected)?,
        }
    }
    Ok(())
}

/// Replaces the count of each object with `new(old count, change)`.
fn update(
    store: &dyn MetaStore,
    batch: &mut Batch,
    changes: &[(ObjectName, i64)],
    new: impl Fn(Option<RefCount>, i64) -> Option<RefCount>,
) -> Result<()> {
    if changes.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = changes.iter().map(|(name, _)| *name).collect();
    for ((name, change), stored) in changes.iter().zip(store.counts(&names)?) {
        let old = batch.counts.get(name).copied().unwrap_or(stored);
        let new = new(old, *change);
        if new != old {
            batch.counts.insert(*name, new);
        }
    }
    Ok(())
}

/// The stored stripes that a batch replaces or deletes.
pub(super) fn replaced_stripes(store: &dyn MetaStore, batch: &Batch) -> Result<ReplacedStripes> {
    let mut replaced = ReplacedStripes::new();
    let keys: Vec<(Ino, u64)> = batch.stripes.keys().copied().collect();
    for run in keys.chunk_by(|a, b| a.0 == b.0 && b.1 - a.1 <= GAP_MAX) {
        let ((ino, first), (_, last)) = (run[0], run[run.len() - 1]);
        let old =
            store.stripes(ino, first, last)?.into_iter().map(|(index, old)| ((ino, index), old));
        replaced.extend(old.filter(|(key, _)| batch.stripes.contains_key(key)));
    }
    Ok(replaced)
}

/// The references that the batch adds, minus those of the rows that it replaces. A past stripe is
/// only ever added or deleted.
fn stripe_changes(
    store: &dyn MetaStore,
    batch: &Batch,
    replaced: &ReplacedStripes,
) -> Result<Changes> {
    let mut changes = Changes::default();
    batch.stripes.values().flatten().for_each(|stripe| changes.add_extents(stripe, 1));
    replaced.values().for_each(|old| changes.add_extents(old, -1));
    for (key, value) in batch.records.iter().filter(|(key, _)| past::is_stripe(key)) {
        let deleted = if value.is_none() { records::get(store, key)? } else { None };
        let Some(row) = value.as_ref().or(deleted.as_ref()) else { continue };
        if let Some(Value::Stripe(stripe)) = PastRow::decode(key, row)?.value {
            changes.add_extents(&stripe, if value.is_some() { 1 } else { -1 });
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::{Durability, MemoryStore, Reference};
    use dfs_core::Seq;
    use dfs_core::extent::{Extent, Source};
    use dfs_core::range::Range;
    use proptest::prelude::*;

    fn name(born: u64) -> ObjectName {
        ObjectName { ino: Ino(9), born, n: 0 }
    }

    /// Replaces stripes with ones that refer to these objects.
    fn commit(store: &MemoryStore, stripes: &[(u64, u64, Vec<u64>)], edits: &[CountEdit]) {
        let mut batch = Batch::default();
        for (ino, index, objects) in stripes {
            let extent = |(born, at): (&u64, u64)| Extent {
                range: Range::of_len(at, 1),
                source: Source::Object(name(*born), 0),
            };
            let stripe: Vec<_> = objects.iter().zip(0..).map(extent).collect();
            batch.stripes.insert((Ino(*ino), *index), (!stripe.is_empty()).then_some(stripe));
        }
        let replaced = replaced_stripes(store, &batch).unwrap();
        derive(store, &mut batch, &replaced, edits.iter(), 77).unwrap();
        store.commit(0, Seq(1), &batch, Durability::Strict).unwrap();
    }

    fn garbage(store: &MemoryStore) -> Vec<u64> {
        store.garbage(None, 99).unwrap().into_iter().map(|(name, _)| name.born).collect()
    }

    proptest! {
        #[test]
        fn counts_equal_a_recount_after_every_batch(batches in prop::collection::vec(
            prop::collection::vec((1..4u64, 0..40u64, prop::collection::vec(0..6u64, 0..4)), 0..8),
            1..12,
        )) {
            let store = MemoryStore::new();
            for stripes in batches {
                commit(&store, &stripes, &[]);
                let mut differences = Changes::default();
                store.each_reference(&mut |reference| match reference {
                    Reference::Extent(name) => differences.add(name, 1),
                    Reference::Count(name, count) => differences.add(name, -count.refs),
                }).unwrap();
                prop_assert_eq!(differences.into_nonzero(), []);
            }
        }
    }

    #[test]
    fn shared_object_becomes_garbage_with_its_last_reference() {
        let store = MemoryStore::new();
        commit(&store, &[(1, 0, vec![5]), (2, 0, vec![5])], &[]);
        commit(&store, &[(1, 0, vec![])], &[]);
        assert_eq!(garbage(&store), [0; 0]);
        commit(&store, &[(2, 0, vec![6])], &[]);
        assert_eq!(garbage(&store), [5]);
    }

    #[test]
    fn edits_leave_objects_alone_that_the_same_batch_refers_to() {
        let store = MemoryStore::new();
        let both = || vec![name(5), name(6)];
        commit(&store, &[(1, 0, vec![5])], &[CountEdit::Abandon(both())]);
        assert_eq!(garbage(&store), [6]);
        commit(&store, &[], &[CountEdit::Forget(both())]);
        let used = RefCount { refs: 1, released_s: 0 };
        assert_eq!(store.counts(&both()), Ok(vec![Some(used), None]));
    }
}
