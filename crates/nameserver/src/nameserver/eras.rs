//! The age of history, which no step of the wall clock changes (`docs/internals/design/history.md`).
//!
//! Records store the wall time that users saw. Their age is measured in *steady time*, which
//! advances only while a server runs. An era is a span of IDs with one offset between the two.

use crate::storage::metadata::records::Era;
use std::collections::BTreeMap;

const SECOND: i64 = 1_000_000_000;
/// Nanoseconds for which changes are saved under one automatic point.
pub const POINT_INTERVAL: i64 = SECOND;
/// A smaller deviation of the wall clock starts no era.
pub(super) const TOLERANCE: i64 = 5 * SECOND;
/// A clock that is this far behind all history has been reset, not corrected.
const IMPLAUSIBLE: i64 = 30 * 86_400 * SECOND;
/// The ID of the record that only saves the steady time, in `began`.
pub(super) const PROGRESS: u64 = 0;

/// The eras by their first ID. Before the first one, the offset is 0.
#[derive(Debug, Default)]
pub(super) struct Eras(pub(super) BTreeMap<u64, Era>);

impl Eras {
    /// The steady time of a wall time in the record with this ID.
    pub(super) fn steady(&self, id: u64, wall: i64) -> i64 {
        wall.saturating_add(self.0.range(..=id).next_back().map_or(0, |(_, era)| era.offset))
    }

    /// The same for the change that preceded a point, which may belong to an earlier era.
    pub(super) fn steady_change(&self, id: u64, wall: i64) -> i64 {
        let era = self.0.range(..=id).rev().find(|(_, era)| !follows(era, wall));
        wall.saturating_add(era.map_or(0, |(_, era)| era.offset))
    }

    /// The earliest wall time at which the state after a change was current. That precedes the
    /// change if the clock was set back before the next one.
    pub(super) fn current_since(&self, change: i64) -> i64 {
        let later = self.0.range(PROGRESS + 1..).filter(|(_, era)| follows(era, change));
        later.map(|(_, era)| era.began).fold(change, i64::min)
    }

    /// The latest steady time that is recorded.
    pub(super) fn reached(&self, last_change: i64) -> i64 {
        let starts = self.0.values().map(|era| era.began.saturating_add(era.offset));
        starts.fold(self.steady_change(u64::MAX, last_change), i64::max)
    }

    /// The time to record now, and the era that begins with it, if any. `oldest` is the wall time of
    /// the oldest history.
    pub(super) fn time_of_change(
        &self,
        (steady, wall): (i64, i64),
        oldest: i64,
        last_change: i64,
    ) -> (i64, Option<Era>) {
        let expected = steady.saturating_sub(self.steady(u64::MAX, 0));
        let is_stepped = wall.abs_diff(expected) > TOLERANCE.unsigned_abs();
        if is_stepped && wall >= oldest.saturating_sub(IMPLAUSIBLE) {
            let offset = steady.saturating_sub(wall);
            return (wall, Some(Era { began: wall, offset, previous_change: last_change }));
        }
        let now = if is_stepped { expected } else { wall };
        // Within an era, times increase.
        let is_same_era = self.0.values().next_back().is_none_or(|era| !follows(era, last_change));
        (if is_same_era || now == last_change { now.max(last_change + 1) } else { now }, None)
    }
}

/// Whether a change was the last one before an era. A start knows its time only approximately.
fn follows(era: &Era, change: i64) -> bool {
    era.previous_change.abs_diff(change) <= POINT_INTERVAL.unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400 * SECOND;
    const START: i64 = 20_000 * DAY;

    /// Changes at these wall times, ten seconds apart. Returns the recorded times by ID from 1.
    fn changes(eras: &mut Eras, walls: &[i64]) -> Vec<i64> {
        let mut times = Vec::new();
        for (id, wall) in (1..).zip(walls) {
            let (steady, last) = (START + id * 10 * SECOND, times.last().copied().unwrap_or(START));
            let (now, era) = eras.time_of_change((steady, *wall), START, last);
            eras.0.extend(era.map(|era| (id as u64, era)));
            times.push(now);
        }
        times
    }

    #[test]
    fn ages_do_not_depend_on_steps_of_the_clock() {
        let at = |step: i64, n: i64| START + step + n * 10 * SECOND;
        let walls = [at(0, 1), at(400 * DAY, 2), at(400 * DAY, 3), at(0, 4), at(-DAY, 5)];
        let mut eras = Eras::default();
        assert_eq!(changes(&mut eras, &walls), walls);
        for (id, wall) in (1..).zip(walls) {
            assert_eq!(eras.steady(id, wall), at(0, id as i64));
            assert_eq!(eras.steady_change(id + 1, wall), at(0, id as i64));
        }
        assert_eq!(eras.current_since(walls[2]), walls[3]);
        assert_eq!(eras.reached(walls[4]), at(0, 5));
    }

    #[test]
    fn clock_that_was_reset_to_1970_is_not_followed() {
        let mut eras = Eras::default();
        assert_eq!(changes(&mut eras, &[SECOND]), [START + 10 * SECOND]);
        assert!(eras.0.is_empty());
    }
}
