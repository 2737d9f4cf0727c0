//! The inode numbers and content versions at each start of a name server (PROTOCOL 6.8).
//!
//! No server can tell whether its disk was reverted, so every start skips the numbers that could
//! have been allocated since the previous one.

use super::numbers::{CONTENT_END, Numbers};
use crate::storage::metadata::number_names::{INO_LIMIT, VER_LIMIT};
use crate::storage::metadata::{Batch, MetaStore, Read};
use dfs_core::range::Range;
use dfs_core::seq::Sequencer;
use dfs_core::time::Timestamp;
use dfs_core::{Result, Seq};

/// The name of the number of recorded starts.
const COUNT: &str = "starts";
/// The name of the time of the last start, in nanoseconds.
const TIME: &str = "start_time";
/// Clients are told the IDs of this many starts.
const ANNOUNCED: usize = 64;
/// A skip grows by one number for each of these nanoseconds.
const NANOS_PER_NUMBER: u64 = 64_000;
/// A skip that has reached this size has a random part below [`GAP_SPREAD`]. More than 1,000 of
/// them still leave 32-bit numbers.
const GAP: u64 = 1 << 20;
const GAP_SPREAD: u64 = 1 << 22;
/// Nothing is skipped above this, because history needs numbers of at most 40 bits.
const LIMIT_MAX: u64 = 1 << 39;

/// The record of one start.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    index: u64,
    /// Random, because the clock may be reverted with the disk.
    pub id: u64,
    /// Earlier starts have allocated only lower inode numbers.
    pub ino: u64,
    /// Its first commit.
    pub seq: Seq,
    /// The last commit before it.
    pub after: Seq,
}

impl Start {
    /// Whether a release that records no starts has served between `previous` and this start.
    pub fn is_upgrade_after(&self, previous: &Start) -> bool {
        self.after.epoch() != previous.seq.epoch()
    }

    /// The content versions between the last one that the metadata had and those of this start.
    pub fn skipped_versions(&self, store: &dyn Read) -> Result<Option<Range>> {
        let [from, to] = skip_names(self.index).map(|name| store.number(&name));
        Ok(from?.zip(to?).map(|(from, to)| Range::new(from, to)).filter(|it| !it.is_empty()))
    }
}

/// What a running server keeps of the records.
pub(crate) struct RecentStarts {
    pub own: Start,
    /// Newest first.
    pub ids: Vec<u64>,
}

impl RecentStarts {
    pub fn load(store: &dyn Read) -> Result<RecentStarts> {
        let Some(own) = newest_first(store)?.next().transpose()? else {
            fail!(Io, "the metadata lacks the record of this start");
        };
        let id = |index| store.number(&names(index)[0]).transpose();
        let ids = indexes(store)?.take(ANNOUNCED).map_while(id).collect::<Result<_>>()?;
        Ok(RecentStarts { own, ids })
    }
}

fn names(index: u64) -> [String; 4] {
    ["id", "ino", "seq", "after"].map(|field| format!("start.{index}.{field}"))
}

fn skip_names(index: u64) -> [String; 2] {
    ["skip_from", "skip_to"].map(|field| format!("start.{index}.{field}"))
}

fn indexes(store: &dyn Read) -> Result<impl Iterator<Item = u64>> {
    Ok((0..store.number(COUNT)?.unwrap_or(0)).rev())
}

/// Reads the starts on demand.
pub(crate) fn newest_first(store: &dyn Read) -> Result<impl Iterator<Item = Result<Start>>> {
    let read = |index| {
        let [id, ino, seq, after] = names(index).map(|name| store.number(&name));
        let fields = id?.zip(ino?).zip(seq?.map(Seq).zip(after?.map(Seq)));
        Ok(fields.map(|((id, ino), (seq, after))| Start { index, id, ino, seq, after }))
    };
    Ok(indexes(store)?.map(read).map_while(Result::transpose))
}

/// The counter of a new start. Its sessions differ from those of a lost one with the same epoch.
pub(crate) fn sequencer(epoch: u16) -> Sequencer {
    Sequencer::of_start(epoch, rand::random())
}

/// Records this start in its first batch `seq`, after `takeover::record`, and skips numbers.
pub(crate) fn record(
    store: &dyn MetaStore,
    now: Timestamp,
    seq: Seq,
    batch: &mut Batch,
) -> Result<()> {
    let (time, stored) = (now.as_nanos() as u64, Numbers::load(store, now)?.next_ino());
    let (id, ino) = (rand::random(), batch.numbers.get(INO_LIMIT).copied().unwrap_or(stored.0));
    if let Some(previous) = store.number(TIME)? {
        // A clock that was set back counts as a long time.
        let possible = time.wrapping_sub(previous) / NANOS_PER_NUMBER;
        let first = ino + if possible < GAP { possible } else { GAP + id % GAP_SPREAD };
        batch.numbers.extend(may_skip_to(first).then(|| (INO_LIMIT.into(), first)));
    }
    let end_of_previous_epoch = Seq::start_of(seq.epoch()).0.saturating_sub(1);
    let after = store.last_seq()?.map_or(end_of_previous_epoch, |last| last.0);
    let index = store.number(COUNT)?.unwrap_or(0);
    batch.numbers.extend(names(index).into_iter().map(Into::into).zip([id, ino, seq.0, after]));
    batch.numbers.extend([(COUNT.into(), index + 1), (TIME.into(), time)]);
    record_skipped_versions(store, index, now, batch)
}

fn record_skipped_versions(
    store: &dyn Read,
    index: u64,
    now: Timestamp,
    batch: &mut Batch,
) -> Result<()> {
    let number =
        |name| store.number(name).map(|stored| batch.numbers.get(name).copied().or(stored));
    let from = number(CONTENT_END)?.or(number(VER_LIMIT)?).unwrap_or(1);
    let to = Numbers::load(store, now)?.next_version().max(from);
    batch.numbers.extend(skip_names(index).into_iter().map(Into::into).zip([from, to]));
    // With the limit, no later start uses them either, even if the clock is set back.
    batch.numbers.extend([CONTENT_END, VER_LIMIT].map(|name| (name.into(), to)));
    Ok(())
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
    use crate::nameserver::op::Allocate;
    use crate::storage::metadata::{Durability, MemoryStore};

    /// A store after starts at these seconds.
    fn started(times: impl IntoIterator<Item = i64>) -> MemoryStore {
        let store = MemoryStore::new();
        for seconds in times {
            let mut batch = Batch::default();
            record(&store, Timestamp { seconds, nanos: 0 }, Seq(1), &mut batch).unwrap();
            store.commit(0, Seq(1), &batch, Durability::Strict).unwrap();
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
            assert!(
                (GAP..GAP + GAP_SPREAD).contains(&(limit(&[100, next]).unwrap() - 2)),
                "{next}"
            );
        }
    }

    #[test]
    fn skipped_versions_begin_after_the_last_content_and_are_never_empty() {
        let skips = |store: &MemoryStore| {
            let starts = newest_first(store).unwrap().map(Result::unwrap);
            Vec::from_iter(starts.map(|start| start.skipped_versions(store).unwrap()))
        };
        let (store, second) = (started([2, 1]), 1_000_000_000);
        assert_eq!(skips(&store), [None, Some(Range::new(1, 2 * second))]);
        let commit = |batch| store.commit(0, Seq(1), &batch, Durability::Strict).unwrap();
        for (seconds, is_upgrade) in [(3, false), (4, true)] {
            let [mut write, mut start] = Default::default();
            let mut numbers = Numbers::load(&store, Timestamp::default()).unwrap();
            let last = numbers.new_ver(&mut write);
            if !is_upgrade {
                numbers.add_content_end(&mut write);
            }
            commit(write);
            if is_upgrade {
                Numbers::skip_unrecorded(&store, &mut start).unwrap();
            }
            record(&store, Timestamp { seconds, nanos: 0 }, Seq(1), &mut start).unwrap();
            commit(start);
            let from = last + if is_upgrade { 17 * 4096 } else { 1 };
            assert_eq!(skips(&store)[0], Some(Range::new(from, seconds as u64 * second)));
        }
    }

    #[test]
    fn all_starts_are_kept_and_the_last_are_announced() {
        let store = started(1..=100);
        let all = Vec::from_iter(newest_first(&store).unwrap().map(|start| start.unwrap().id));
        assert_eq!(all.len(), 100);
        assert_eq!(RecentStarts::load(&store).unwrap().ids, all[..ANNOUNCED]);
    }

    #[test]
    fn starts_at_the_same_time_differ() {
        let stores = [(); 3].map(|()| started([100, 1_000]));
        let [a, b, _] = stores.each_ref().map(|store| RecentStarts::load(store).unwrap().own.id);
        assert_ne!(a, b);
        let [a, b, c] = stores.map(|store| store.number(INO_LIMIT).unwrap());
        assert!(a != b || b != c);
    }
}
