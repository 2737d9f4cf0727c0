//! Replica version numbers, which identify stale replicas (PROTOCOL 6.8). A replica gets a number
//! when it is written, and a newer one when it is found to be still needed (renewal). Replicas
//! below `minver` are removed.
//!
//! A number is used only after it is durably reserved, so no two leaders issue the same one. A
//! renewal uses a number drawn long before, so every write in progress has a newer one.

use crate::time::BootTime;
use std::time::Duration;

/// Numbers reserved at a time.
pub const BLOCK: u64 = 10;
/// Interval between renewals, provided that more than [`BLOCK`] numbers were used.
pub const TICK: Duration = Duration::from_secs(60);
/// Minimum age of the number that a renewal uses.
pub const AGE: Duration = Duration::from_secs(120);
/// How long mounts share one number for their objects. Each allocation brings the next renewal closer.
const SHARED: Duration = Duration::from_secs(10);

/// The result of [`Clock::allocate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocation {
    /// The drawn number.
    Number(u64),
    /// Durably reserve all numbers up to this one, call [`Clock::raised`] and draw again.
    Raise(u64),
}

/// The leader's source of replica version numbers.
#[derive(Clone, Debug)]
pub struct Clock {
    next: u64,
    /// The highest durably reserved number.
    max: u64,
    /// Numbers set aside for later renewals, with the time they were drawn.
    candidates: Vec<(BootTime, u64)>,
    /// What `next` was at the last renewal.
    renewed: u64,
    /// The number that mounts currently share, and when it was drawn.
    shared: Option<(BootTime, u64)>,
    /// Minimum age of the number that a renewal uses.
    age: Duration,
}

impl Clock {
    /// The clock of a new leader that found `maxver` reserved and has not raised it yet.
    pub fn lead(maxver: u64) -> Clock {
        let next = maxver + 1;
        Clock { next, max: maxver, candidates: Vec::new(), renewed: next, shared: None, age: AGE }
    }

    /// This clock for another interval than [`TICK`]. The minimum age changes in proportion.
    pub fn with_tick(self, tick: Duration) -> Clock {
        Clock { age: tick * (AGE.as_secs() / TICK.as_secs()) as u32, ..self }
    }

    /// The next number.
    pub fn allocate(&mut self) -> Allocation {
        if self.next > self.max {
            return Allocation::Raise(self.max.max(self.next - 1) + BLOCK);
        }
        self.next += 1;
        Allocation::Number(self.next - 1)
    }

    /// Records that all numbers up to `max` are durably reserved.
    pub fn raised(&mut self, max: u64) {
        self.max = self.max.max(max);
    }

    /// Advances past a number seen elsewhere. Returns true if the clock was behind, which means
    /// that the leader had lost its latest reservations.
    pub fn saw(&mut self, number: u64) -> bool {
        let is_behind = number >= self.next;
        if is_behind {
            self.next = number + 1;
            self.shared = None;
        }
        is_behind
    }

    /// The number for objects of mounts. On `None`, [share](Clock::share) a new one.
    pub fn shared(&self, now: BootTime) -> Option<u64> {
        self.shared
            .filter(|(next_number, _)| now.since(*next_number) < SHARED.min(self.age / 2))
            .map(|(_, number)| number)
    }

    /// Sets the number that mounts share.
    pub fn share(&mut self, now: BootTime, number: u64) {
        self.shared = Some((now, number));
    }

    /// Every [`TICK`]: keeps this number for a later renewal.
    pub fn keep(&mut self, now: BootTime, number: u64) {
        self.candidates.push((now, number));
    }

    /// The number that all copies in use are to get now, if it is time.
    pub fn renewal(&self, now: BootTime) -> Option<u64> {
        let old = self
            .candidates
            .iter()
            .rev()
            .find(|(next_number, _)| now.since(*next_number) >= self.age);
        old.filter(|_| self.next - self.renewed > BLOCK).map(|(_, number)| *number)
    }

    /// Records that all needed replicas have at least `number`, so older ones may be removed.
    pub fn renewed(&mut self, number: u64) {
        self.candidates.retain(|(_, candidate)| *candidate > number);
        self.renewed = self.next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_number(clock: &mut Clock, written: &mut u64) -> u64 {
        loop {
            match clock.allocate() {
                Allocation::Number(number) => return number,
                Allocation::Raise(max) => {
                    *written = max;
                    clock.raised(max);
                }
            }
        }
    }

    #[test]
    fn numbers_are_reserved_before_use_and_never_reused() {
        let (mut written, mut last) = (0, 0);
        // Each leader dies after a different number of draws, some between reserving and using.
        for draws in [1, 10, 0, 11, 25, 3] {
            let mut clock = Clock::lead(written);
            assert_eq!(clock.allocate(), Allocation::Raise(written + BLOCK));
            for _ in 0..draws {
                let number = next_number(&mut clock, &mut written);
                assert!(last < number && number <= written);
                last = number;
            }
        }
    }

    #[test]
    fn mounts_share_a_number_until_it_is_old_or_lost() {
        let at = |seconds| BootTime(Duration::from_secs(seconds));
        let mut clock = Clock::lead(3);
        assert_eq!(clock.shared(at(0)), None);
        clock.share(at(0), 4);
        assert_eq!((clock.shared(at(9)), clock.shared(at(10))), (Some(4), None));
        clock.saw(40);
        assert_eq!(clock.shared(at(9)), None);
    }

    #[test]
    fn clock_that_lost_numbers_continues_after_those_seen() {
        let mut clock = Clock::lead(3);
        assert!(!clock.saw(3) && clock.saw(40) && !clock.saw(40));
        assert_eq!(clock.allocate(), Allocation::Raise(40 + BLOCK));
        clock.raised(40 + BLOCK);
        assert_eq!(clock.allocate(), Allocation::Number(41));
    }

    #[test]
    fn copies_are_renewed_to_an_old_number_when_enough_are_used() {
        let (mut clock, mut written) = (Clock::lead(0), 0);
        let at = |seconds| BootTime(Duration::from_secs(seconds));
        let old = next_number(&mut clock, &mut written);
        clock.keep(at(0), old);
        let new = next_number(&mut clock, &mut written);
        clock.keep(at(60), new);
        assert_eq!(clock.renewal(at(120)), None, "few numbers were used");
        for _ in 0..9 {
            next_number(&mut clock, &mut written);
        }
        assert_eq!((clock.renewal(at(119)), clock.renewal(at(120))), (None, Some(old)));
        assert_eq!(clock.renewal(at(180)), Some(new));
        clock.renewed(old);
        assert_eq!(clock.renewal(at(180)), None);
        for _ in 0..11 {
            next_number(&mut clock, &mut written);
        }
        assert_eq!(clock.renewal(at(180)), Some(new));
    }
}
