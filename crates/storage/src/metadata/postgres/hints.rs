//! What a leader remembers of its commits, so that a long transaction does not slow them down.
//!
//! While an older transaction is open, as during `pg_dump`, PostgreSQL keeps every version of a
//! row, and a lookup by key visits all versions in its range. A lookup by physical address (`ctid`)
//! visits one. An address may be outdated, so each statement checks the key of the row that it
//! finds, and falls back to the index.

use super::table::{Table, Value};
use crate::metadata::Batch;
use dfs_core::SessionId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// At least this many of the latest addresses are known.
const GENERATION: usize = 4096;

/// Shortcuts for the next commit. It has the same result without them.
#[derive(Debug, Default)]
pub(super) struct Hints {
    pub addresses: RowAddresses,
    pub answers: AnswerFloors,
}

/// For each session, an operation below which all answers have been deleted.
#[derive(Debug, Default)]
pub(super) struct AnswerFloors(Mutex<HashMap<SessionId, u64>>);

/// The block and the item of one version of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowAddress(u32, u16);

/// The hash of a table's name and a row's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct KeyHash(u64);

/// The known addresses, in a newer and an older generation. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct RowAddresses(Arc<Mutex<[HashMap<KeyHash, RowAddress>; 2]>>);

impl AnswerFloors {
    pub(super) fn of(&self, sid: SessionId) -> u64 {
        self.0.lock().get(&sid).copied().unwrap_or(0)
    }

    /// Records a committed batch, or with `None` that the table may have changed in any way.
    pub(super) fn record(&self, committed: Option<&Batch>) {
        let mut floors = self.0.lock();
        let Some(batch) = committed else { return floors.clear() };
        for (sid, op) in batch.answers.keys() {
            floors.entry(*sid).and_modify(|floor| *floor = op.0.min(*floor));
        }
        floors.extend(batch.answers_done.iter().map(|(sid, first_kept)| (*sid, first_kept.0)));
        floors.retain(|sid, _| !batch.forget_sessions.contains(sid));
    }
}

impl RowAddress {
    /// An address beyond the end of every table.
    pub(super) const NONE: RowAddress = RowAddress(u32::MAX - 1, 1);

    /// Parses the text form of a `tid`.
    pub(super) fn parse(text: &str) -> RowAddress {
        let numbers = text.trim_matches(['(', ')']).split_once(',');
        let parsed = numbers.and_then(|(block, item)| block.parse().ok().zip(item.parse().ok()));
        parsed.map_or(RowAddress::NONE, |(block, item)| RowAddress(block, item))
    }
}

impl fmt::Display for RowAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({},{})", self.0, self.1)
    }
}

impl KeyHash {
    /// `row` begins with the columns of the key.
    pub(super) fn of(table: &Table, row: &[Value]) -> KeyHash {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        KeyHash(hasher.hash_one((table.name, &row[..table.key])))
    }
}

impl RowAddresses {
    /// The text forms of the addresses of these rows.
    pub(super) fn of(&self, keys: impl IntoIterator<Item = KeyHash>) -> Vec<String> {
        let known = self.0.lock();
        let find = |key| known.iter().find_map(|generation| generation.get(&key).copied());
        keys.into_iter().map(|key| find(key).unwrap_or(RowAddress::NONE).to_string()).collect()
    }

    /// Records what a commit has returned: for each row, its checksum, a space and its address.
    pub(super) fn record(&self, keys: &HashMap<i64, KeyHash>, returned: Vec<&str>) {
        let parse = |text: &str| {
            let (checksum, address) = text.split_once(' ')?;
            Some((*keys.get(&checksum.parse().ok()?)?, RowAddress::parse(address)))
        };
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= GENERATION {
            *older = std::mem::take(newer);
        }
        newer.extend(returned.into_iter().filter_map(parse));
    }
}
