//! Reference counts of objects. An object whose count is zero is in the garbage queue.

use crate::extent::{Extent, ObjectName, Source};
use std::collections::BTreeMap;
use std::time::Duration;

/// The metadata row of an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RefCount {
    /// The number of extents that refer to the object. It can be negative only while the counts of
    /// metadata from an earlier release are still being computed.
    pub refs: i64,
    /// When the count became zero, in seconds since 1970; 0 while it is not zero.
    pub released_s: i64,
}

impl RefCount {
    /// The row after its count has changed by `change`.
    pub fn changed(old: Option<RefCount>, change: i64, now_s: i64) -> RefCount {
        let refs = old.unwrap_or_default().refs.saturating_add(change);
        RefCount { refs, released_s: if refs == 0 { now_s } else { 0 } }
    }

    /// The row after a recount found it wrong by `difference`. A correction is not evidence that a
    /// transaction dropped the last reference, so it removes the row instead of queueing garbage.
    pub fn corrected(old: Option<RefCount>, difference: i64) -> Option<RefCount> {
        Some(RefCount::changed(old, difference, 0)).filter(|count| !count.is_garbage())
    }

    /// Whether the object is in the garbage queue.
    pub fn is_garbage(&self) -> bool {
        self.refs == 0
    }

    /// How much longer garbage must wait if it is kept for `delay`.
    pub fn remaining(&self, delay: Duration, now_s: i64) -> Duration {
        let waited = u64::try_from(now_s.saturating_sub(self.released_s)).unwrap_or(0);
        delay.saturating_sub(Duration::from_secs(waited))
    }
}

/// Changes of reference counts, by object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes(BTreeMap<ObjectName, i64>);

impl Changes {
    /// Changes the count of one object.
    pub fn add(&mut self, name: ObjectName, change: i64) {
        *self.0.entry(name).or_default() += change;
    }

    /// Changes the count of each object once for every extent that refers to it.
    pub fn add_extents(&mut self, extents: &[Extent], change: i64) {
        for extent in extents {
            if let Source::Object(name, _) = extent.source {
                self.add(name, change);
            }
        }
    }

    /// The objects whose count changes.
    pub fn into_nonzero(self) -> Vec<(ObjectName, i64)> {
        self.0.into_iter().filter(|(_, change)| *change != 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_dropped_reference_queues_garbage_and_a_new_one_takes_it_out() {
        let used = RefCount::changed(None, 2, 50);
        assert_eq!(used, RefCount { refs: 2, released_s: 0 });
        let garbage = RefCount::changed(Some(used), -2, 60);
        assert_eq!(garbage, RefCount { refs: 0, released_s: 60 });
        assert!(!RefCount::changed(Some(garbage), 1, 70).is_garbage());
    }

    #[test]
    fn correction_never_queues_garbage() {
        let count = |refs| Some(RefCount { refs, released_s: 0 });
        assert_eq!(RefCount::corrected(count(1), -1), None);
        assert_eq!(RefCount::corrected(count(-1), 3), count(2));
    }

    #[test]
    fn garbage_waits_for_its_delay_even_if_the_clock_goes_back() {
        let (garbage, minute) = (RefCount { refs: 0, released_s: 100 }, Duration::from_secs(60));
        assert_eq!(garbage.remaining(minute, 130), minute / 2);
        assert_eq!(garbage.remaining(minute, 160), Duration::ZERO);
        assert_eq!(garbage.remaining(minute, 5), minute);
        assert_eq!(garbage.remaining(Duration::ZERO, 5), Duration::ZERO);
    }
}
