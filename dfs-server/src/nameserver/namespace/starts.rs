//! The inode numbers at each start of a name server (PROTOCOL 6.8).
//!
//! No server can tell whether its disk was reverted, so every start skips the numbers that could
//! have been allocated since the previous one.

use crate::nameserver::committer::numbers::Numbers;
use crate::storage::metadata::number_names::INO_LIMIT;
use crate::storage::metadata::{Batch, Read};
use dfs_core::Result;
use dfs_core::time::Timestamp;

/// The name of the number of recorded starts.
const COUNT: &str = "starts";
/// The records of older starts are overwritten.
const KEPT: u64 = 256;
/// A skip grows by one number for each of these nanoseconds.
pub(super) const NANOS_PER_NUMBER: u64 = 64_000;
/// A skip that has reached this size varies with the clock, by up to [`GAP_SPREAD`]. More than
/// 1,000 of them still leave 32-bit numbers.
const GAP: u64 = 1 << 20;
const GAP_SPREAD: u64 = 1 << 22;
/// Nothing is skipped above this, because history needs numbers of at most 40 bits.
const LIMIT_MAX: u64 = 1 << 39;

struct Start {
    /// Its `Attached.first_version`, which is its time in nanoseconds.
    version: u64,
    /// Earlier starts have allocated only lower inode numbers.
    ino: u64,
}

fn names(index: u64) -> [String; 2] {
    ["version", "ino"].map(|field| format!("start.{}.{field}", index % KEPT))
}

fn newest_first(store: &dyn Read) -> Result<impl Iterator<Item = Result<Start>>> {
    let count = store.number(COUNT)?.unwrap_or(0);
    let read = |index| {
        let [version, ino] = names(index).map(|name| store.number(&name));
        Ok(version?.zip(ino?).map(|(version, ino)| Start { version, ino }))
    };
    Ok((count.saturating_sub(KEPT)..count).rev().map(read).map_while(Result::transpose))
}

/// Records this start in its first batch, and skips numbers.
pub(in crate::nameserver) fn record(
    store: &dyn Read,
    now: Timestamp,
    batch: &mut Batch,
) -> Result<()> {
    let numbers = Numbers::load(store, now)?;
    let ino = batch.numbers.get(INO_LIMIT).copied().unwrap_or(numbers.next_ino().0);
    if let Some(previous) = newest_first(store)?.next() {
        // A clock that was set back counts as a long time.
        let first = ino + gap((now.as_nanos() as u64).wrapping_sub(previous?.version));
        batch.numbers.extend(may_skip_to(first).then(|| (INO_LIMIT.into(), first)));
    }
    let index = store.number(COUNT)?.unwrap_or(0);
    let names = names(index).into_iter().map(Into::into);
    batch.numbers.extend(names.zip([numbers.next_version(), ino]));
    batch.numbers.insert(COUNT.into(), index + 1);
    Ok(())
}

fn gap(nanos: u64) -> u64 {
    let possible = nanos / NANOS_PER_NUMBER;
    possible.checked_sub(GAP).map_or(possible, |more| GAP + more % GAP_SPREAD)
}

/// Whether enough numbers remain above `first`. Warns if not.
pub(super) fn may_skip_to(first: u64) -> bool {
    if first > LIMIT_MAX {
        tracing::warn!(
            "too few inode numbers remain to skip any: unmount all clients before a restore"
        );
    }
    first <= LIMIT_MAX
}

/// The lowest inode number of each start after the one of `version`, newest first.
pub(super) fn first_inos_after(store: &dyn Read, version: u64) -> Result<Vec<u64>> {
    let is_later = |start: &Result<Start>| !matches!(start, Ok(it) if it.version <= version);
    let mut starts = newest_first(store)?;
    // The running one is later whatever its clock says.
    let later = starts.next().into_iter().chain(starts.take_while(is_later));
    later.map(|start| Ok(start?.ino)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::{Durability, MemoryStore, MetaStore};

    /// A store after starts at these seconds.
    fn started(times: impl IntoIterator<Item = i64>) -> MemoryStore {
        let store = MemoryStore::new();
        for seconds in times {
            let mut batch = Batch::default();
            record(&store, Timestamp { seconds, nanos: 0 }, &mut batch).unwrap();
            store.commit(0, dfs_core::Seq(1), &batch, Durability::Strict).unwrap();
        }
        store
    }

    #[test]
    fn skip_follows_the_time_since_the_previous_start_and_is_bounded() {
        let limit = |times: &[i64]| started(times.to_vec()).number(INO_LIMIT).unwrap();
        assert_eq!(limit(&[100]), None);
        assert_eq!(limit(&[100, 102]), Some(2 + 31_250));
        assert_eq!(limit(&[100, 101, 102]), limit(&[100, 102]));
        for next in [99, 1_000, 1_000_000_000] {
            assert!((GAP..GAP + GAP_SPREAD).contains(&limit(&[100, next]).unwrap()), "{next}");
        }
    }

    #[test]
    fn only_the_last_starts_are_kept() {
        let store = started(1..=300);
        let after = |seconds: u64| first_inos_after(&store, seconds * 1_000_000_000).unwrap();
        assert_eq!(after(298), [2 + 298 * 15_625, 2 + 297 * 15_625]);
        assert_eq!([after(0).len(), after(999).len()], [KEPT as usize, 1]);
    }
}
