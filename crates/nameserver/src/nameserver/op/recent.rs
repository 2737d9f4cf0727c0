//! When names and attributes last changed, for the conditions of transactions (PROTOCOL 7).
//!
//! Stored rows cannot tell that a name was removed, and a client chooses some `ctime` values. This
//! record can, but it is in memory and bounded, so it reports when it does not reach back far
//! enough.

use dfs_core::Ino;
use dfs_core::callback::Item;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard};

/// Keys in each of the two generations.
const GENERATION_KEYS: usize = 50_000;

/// Something that can change.
#[derive(Clone, Copy, Debug, Hash)]
pub enum Key<'a> {
    /// The attributes of an inode, or any name in it. File data has its own version.
    Inode(Ino),
    /// What one name in a directory refers to.
    Name(Ino, &'a Name),
}

/// The times of the latest changes.
#[derive(Debug, Default)]
pub struct RecentChanges(Mutex<Generations>);

/// Keys are stored as hashes. A collision can only report a change too many.
#[derive(Debug, Default)]
struct Generations {
    current: HashMap<u64, Timestamp>,
    previous: HashMap<u64, Timestamp>,
    /// No time in `previous` is later.
    rotated: Timestamp,
    /// Every later change is recorded.
    horizon: Timestamp,
    latest: Timestamp,
}

impl RecentChanges {
    /// An empty record of a name server that starts at `wall`.
    pub fn new(wall: Timestamp) -> RecentChanges {
        let (rotated, horizon, latest) = (wall, wall, wall);
        RecentChanges(Mutex::new(Generations { rotated, horizon, latest, ..Default::default() }))
    }

    /// A time that separates the changes recorded so far from all later ones.
    pub fn mark(&self, wall: Timestamp) -> Timestamp {
        self.lock().advance(wall)
    }

    /// Records a committed change. Its intents must still be held.
    pub fn record(&self, items: &[Item], wall: Timestamp) {
        let mut all = self.lock();
        let now = all.advance(wall);
        for item in items.iter().filter(|item| !matches!(item, Item::Data { .. })) {
            all.insert(Key::Inode(item.ino()), now);
            if let Item::DirNames { dir, names } = item {
                for name in names {
                    all.insert(Key::Name(*dir, name), now);
                }
            }
        }
    }

    /// Whether it has changed after a [`mark`](RecentChanges::mark); `None` if that is not known.
    pub fn changed(&self, key: Key<'_>, since: Timestamp) -> Option<bool> {
        let (all, key) = (self.lock(), hash(key));
        let last = all.current.get(&key).or_else(|| all.previous.get(&key));
        let changed = last.is_some_and(|time| *time > since);
        (changed || (all.horizon..=all.latest).contains(&since)).then_some(changed)
    }

    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Generations {
    /// The wall time, but later than all earlier results even if the clock was set back.
    fn advance(&mut self, wall: Timestamp) -> Timestamp {
        let Timestamp { seconds, nanos } = self.latest;
        let next = match nanos {
            999_999_999 => Timestamp { seconds: seconds + 1, nanos: 0 },
            _ => Timestamp { seconds, nanos: nanos + 1 },
        };
        self.latest = wall.max(next);
        self.latest
    }

    fn insert(&mut self, key: Key<'_>, now: Timestamp) {
        if self.current.len() >= GENERATION_KEYS {
            std::mem::swap(&mut self.current, &mut self.previous);
            self.current.clear();
            self.horizon = std::mem::replace(&mut self.rotated, now);
        }
        self.current.insert(hash(key), now);
    }
}

fn hash(key: Key<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 0 }
    }

    #[test]
    fn recent_change_is_seen_although_the_clock_went_back() {
        let recent = RecentChanges::new(at(10));
        recent.record(&[Item::Attr { ino: Ino(1) }], at(20));
        let since = recent.mark(at(20));
        recent.record(&[Item::Attr { ino: Ino(2) }], at(15));
        assert_eq!(recent.changed(Key::Inode(Ino(1)), since), Some(false));
        assert_eq!(recent.changed(Key::Inode(Ino(2)), since), Some(true));
        assert_eq!(recent.changed(Key::Inode(Ino(3)), at(9)), None, "before the start");
    }

    #[test]
    fn recent_change_that_was_evicted_is_unknown() {
        let recent = RecentChanges::new(at(10));
        let since = recent.mark(at(10));
        for ino in 0..=2 * GENERATION_KEYS as u64 {
            assert!(ino == 0 || recent.changed(Key::Inode(Ino(0)), since) == Some(true));
            recent.record(&[Item::Attr { ino: Ino(ino) }], at(11));
        }
        assert_eq!(recent.changed(Key::Inode(Ino(0)), since), None);
        assert_eq!(recent.changed(Key::Inode(Ino(0)), recent.mark(at(11))), Some(false));
    }
}
