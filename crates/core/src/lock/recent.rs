//! A bounded memory of what has recently happened to inodes.

use crate::{BootTime, Ino};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long an entry counts.
pub(super) const WINDOW: Duration = Duration::from_secs(10);

/// The most entries of one generation. Beyond twice that, the oldest ones are forgotten early.
const GENERATION_MAX: usize = 16_384;

/// The values that were set within the last [`WINDOW`].
#[derive(Debug)]
pub(super) struct Recent<V> {
    current: BTreeMap<Ino, (BootTime, V)>,
    previous: BTreeMap<Ino, (BootTime, V)>,
    current_since: BootTime,
}

impl<V> Default for Recent<V> {
    fn default() -> Recent<V> {
        let (current, previous, current_since) = Default::default();
        Recent { current, previous, current_since }
    }
}

impl<V: Copy> Recent<V> {
    pub(super) fn set(&mut self, now: BootTime, ino: Ino, value: V) {
        if now.since(self.current_since) >= WINDOW || self.current.len() >= GENERATION_MAX {
            self.previous = std::mem::take(&mut self.current);
            self.current_since = now;
        }
        self.current.insert(ino, (now, value));
    }

    pub(super) fn get(&self, now: BootTime, ino: Ino) -> Option<V> {
        let (at, value) = self.current.get(&ino).or_else(|| self.previous.get(&ino))?;
        (now.since(*at) < WINDOW).then_some(*value)
    }
}

#[test]
fn recent_entries_expire_and_are_bounded() {
    let (mut recent, start) = (Recent::default(), BootTime::default());
    recent.set(start + WINDOW / 2, Ino(1), 'a');
    recent.set(start + WINDOW, Ino(2), 'b');
    assert_eq!(recent.get(start + WINDOW, Ino(1)), Some('a'));
    assert_eq!(recent.get(start + WINDOW * 3 / 2, Ino(1)), None);
    (0..5 * GENERATION_MAX as u64).for_each(|ino| recent.set(start + WINDOW, Ino(ino), 'c'));
    assert!(recent.current.len() + recent.previous.len() <= 2 * GENERATION_MAX);
}
