//! The sequence numbers of recent changes (PROTOCOL 3.3).

use super::Key;
use dfs_core::Seq;
use dfs_core::planted::{Fault, planted};
use std::collections::{HashMap, VecDeque};

/// Changes remembered one by one; older ones raise a common floor.
const REMEMBERED: usize = 8192;

/// The newest change of each key. Replies and invalidations use different streams, so this is
/// needed to recognize a reply that arrives after its invalidation.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    newest: HashMap<Key, Seq>,
    /// In order of arrival; a key that changed again has an outdated element here.
    order: VecDeque<(Key, Seq)>,
    floor: Seq,
}

impl RecentChanges {
    /// Records that `key` changed at `seq`, which invalidates replies up to that number.
    pub(super) fn raise(&mut self, key: Key, seq: Seq) {
        let newest = self.newest.entry(key.clone()).or_default();
        if *newest >= seq {
            return;
        }
        *newest = seq;
        self.order.push_back((key, seq));
        while self.order.len() > REMEMBERED {
            let (key, seq) = self.order.pop_front().expect("the queue is not empty");
            if self.newest.get(&key) == Some(&seq) {
                self.newest.remove(&key);
                self.floor = self.floor.max(seq);
            }
        }
    }

    /// Invalidates all replies up to `seq`.
    pub(super) fn raise_floor(&mut self, seq: Seq) {
        self.floor = self.floor.max(seq);
    }

    /// Whether a reply about `key` at `as_of` is still valid, given the invalidations received.
    pub(super) fn allows(&self, key: &Key, as_of: Seq) -> bool {
        planted(Fault::StaleAnswerKept)
            || as_of > self.floor && self.newest.get(key).is_none_or(|changed| as_of > *changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::Ino;

    #[test]
    fn reply_at_or_before_the_change_of_its_key_is_stale() {
        let mut recent = RecentChanges::default();
        recent.raise(Key::Attr(Ino(7)), Seq(10));
        recent.raise(Key::Attr(Ino(7)), Seq(4));
        assert!(!recent.allows(&Key::Attr(Ino(7)), Seq(10)));
        assert!(recent.allows(&Key::Attr(Ino(7)), Seq(11)));
        assert!(recent.allows(&Key::Attr(Ino(8)), Seq(1)));
        recent.raise_floor(Seq(5));
        assert!(!recent.allows(&Key::Attr(Ino(8)), Seq(5)));
    }

    #[test]
    fn overflow_raises_the_floor_and_forgets_nothing() {
        let mut recent = RecentChanges::default();
        let (count, forgotten) = (10 * REMEMBERED as u64, 9 * REMEMBERED as u64);
        for i in 1..=count {
            recent.raise(Key::Attr(Ino(i)), Seq(i));
        }
        assert!(recent.newest.len() <= REMEMBERED && recent.order.len() <= REMEMBERED);
        for i in 1..=count {
            assert!(!recent.allows(&Key::Attr(Ino(i)), Seq(i)), "{i}");
        }
        assert!(!recent.allows(&Key::Attr(Ino(u64::MAX)), Seq(forgotten)));
        assert!(recent.allows(&Key::Attr(Ino(u64::MAX)), Seq(forgotten + 1)));
    }
}
