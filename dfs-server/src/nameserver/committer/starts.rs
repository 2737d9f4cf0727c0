//! The inode numbers at each start of a name server (PROTOCOL 6.8).
//!
//! No server can tell whether its disk was reverted, so every start skips the numbers that could
//! have been allocated since the previous one.

use super::numbers::Numbers;
use crate::storage::metadata::number_names::{INO_LIMIT, UPGRADE_EPOCH};
use crate::storage::metadata::{Batch, Read};
use dfs_core::Result;
use dfs_core::time::Timestamp;

/// The name of the number of recorded starts.
const COUNT: &str = "starts";
/// The name of the time of the last start, in nanoseconds.
const TIME: &str = "start_time";
/// The records of older starts are overwritten.
const KEPT: u64 = 64;
/// A skip grows by one number for each of these nanoseconds.
pub(crate) const NANOS_PER_NUMBER: u64 = 64_000;
/// A skip that has reached this size varies with the clock, by up to [`GAP_SPREAD`]. More than
/// 1,000 of them still leave 32-bit numbers.
const GAP: u64 = 1 << 20;
const GAP_SPREAD: u64 = 1 << 22;
/// Nothing is skipped above this, because history needs numbers of at most 40 bits.
const LIMIT_MAX: u64 = 1 << 39;

/// The record of one start.
pub(crate) struct Start {
    /// Random, because the clock may be reverted with the disk.
    pub id: u64,
    /// Earlier starts have allocated only lower inode numbers.
    pub ino: u64,
}

fn names(index: u64) -> [String; 2] {
    ["id", "ino"].map(|field| format!("start.{}.{field}", index % KEPT))
}

/// Reads the last starts.
pub(crate) fn newest_first(store: &dyn Read) -> Result<impl Iterator<Item = Result<Start>>> {
    let count = store.number(COUNT)?.unwrap_or(0);
    let read = |index| {
        let [id, ino] = names(index).map(|name| store.number(&name));
        Ok(id?.zip(ino?).map(|(id, ino)| Start { id, ino }))
    };
    Ok((count.saturating_sub(KEPT)..count).rev().map(read).map_while(Result::transpose))
}

/// Records this start in its first batch, after `takeover::record`, and skips numbers.
pub(crate) fn record(store: &dyn Read, now: Timestamp, batch: &mut Batch) -> Result<()> {
    let (time, stored) = (now.as_nanos() as u64, Numbers::load(store, now)?.next_ino());
    let ino = batch.numbers.get(INO_LIMIT).copied().unwrap_or(stored.0);
    if let Some(previous) = store.number(TIME)? {
        // A clock that was set back counts as a long time.
        let first = ino + gap(time.wrapping_sub(previous));
        batch.numbers.extend(may_skip_to(first).then(|| (INO_LIMIT.into(), first)));
    }
    // The clients of an earlier release know no start, but have missed none before this one.
    let is_upgrade = batch.numbers.contains_key(UPGRADE_EPOCH);
    let index = store.number(COUNT)?.filter(|_| !is_upgrade).unwrap_or(0);
    batch.numbers.extend(names(index).into_iter().map(Into::into).zip([rand::random(), ino]));
    batch.numbers.extend([(COUNT.into(), index + 1), (TIME.into(), time)]);
    Ok(())
}

fn gap(nanos: u64) -> u64 {
    let possible = nanos / NANOS_PER_NUMBER;
    possible.checked_sub(GAP).map_or(possible, |more| GAP + more % GAP_SPREAD)
}

/// Whether enough numbers remain above `first`. Warns if not.
pub(crate) fn may_skip_to(first: u64) -> bool {
    if first > LIMIT_MAX {
        tracing::warn!(
            "too few inode numbers remain to skip any: unmount all clients before a restore"
        );
    }
    first <= LIMIT_MAX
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
    fn only_the_last_starts_since_an_earlier_release_are_kept() {
        let store = started(1..=100);
        let skips = |start: Result<Start>| start.unwrap().ino / 15_625;
        let kept = || Vec::from_iter(newest_first(&store).unwrap().map(skips));
        assert_eq!(kept(), Vec::from_iter((35..99).rev()));
        let mut batch = Batch { numbers: [(UPGRADE_EPOCH.into(), 1)].into(), ..Batch::default() };
        record(&store, Timestamp { seconds: 200, nanos: 0 }, &mut batch).unwrap();
        store.commit(0, dfs_core::Seq(1), &batch, Durability::Strict).unwrap();
        assert_eq!(kept(), [99]);
    }

    #[test]
    fn starts_at_the_same_time_differ() {
        let id = || newest_first(&started([100])).unwrap().next().unwrap().unwrap().id;
        assert_ne!(id(), id());
    }
}
