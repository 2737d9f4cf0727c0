//! The numbers of stored copies, which tell old ones (PROTOCOL 6.8): each copy has the number of the time when
//! it was written, or when somebody last found that it is still needed. What lies below `minver` goes.
//!
//! No number is used before it is written down as used, so that no two leaders give out the same. And a number
//! that old copies are to be left behind by was drawn long before: whoever writes an object has a newer one.

use crate::time::BootTime;
use std::time::Duration;

/// So many numbers are written down as used at a time.
pub const BLOCK: u64 = 10;
/// Copies are renewed so often, if more than [`BLOCK`] numbers were used since.
pub const TICK: Duration = Duration::from_secs(60);
/// They are renewed to a number that was drawn so long ago.
pub const AGE: Duration = Duration::from_secs(120);
/// Objects of mounts have the same number for so long: each that is drawn brings the next renewal nearer.
const SHARED: Duration = Duration::from_secs(10);

/// What a clock says when it is asked for a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Draw {
    /// It is this one.
    Number(u64),
    /// First write down that all up to this one are used, say so, and ask again.
    Raise(u64),
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Clock {
    next: u64,
    /// All up to this one are written down.
    max: u64,
    /// Numbers that nothing has, and when they were drawn.
    candidates: Vec<(BootTime, u64)>,
    /// What `next` was at the last renewal.
    renewed: u64,
    /// The number that mounts have now, and when it was drawn.
    shared: Option<(BootTime, u64)>,
}

impl Clock {
    /// That of a new leader, which finds `maxver` written down and has yet to raise it.
    pub fn lead(maxver: u64) -> Clock {
        let next = maxver + 1;
        Clock { next, max: maxver, candidates: Vec::new(), renewed: next, shared: None }
    }

    /// The next number.
    pub fn draw(&mut self) -> Draw {
        if self.next > self.max {
            return Draw::Raise(self.max.max(self.next - 1) + BLOCK);
        }
        self.next += 1;
        Draw::Number(self.next - 1)
    }

    /// It is written down that all up to `max` are used.
    pub fn raised(&mut self, max: u64) {
        self.max = self.max.max(max);
    }

    /// Somebody knows a number. Whether it is one that this clock has yet to come to: its leader had lost the last ones.
    pub fn saw(&mut self, number: u64) -> bool {
        let is_behind = number >= self.next;
        if is_behind {
            self.next = number + 1;
            self.shared = None;
        }
        is_behind
    }

    /// The number for objects of mounts; none: [share](Clock::share) another one.
    pub fn shared(&self, now: BootTime) -> Option<u64> {
        self.shared.filter(|(drawn, _)| now.since(*drawn) < SHARED).map(|(_, number)| number)
    }

    /// Mounts have this number from now on.
    pub fn share(&mut self, now: BootTime, number: u64) {
        self.shared = Some((now, number));
    }

    /// Every [`TICK`]: keeps this number for a later renewal.
    pub fn keep(&mut self, now: BootTime, number: u64) {
        self.candidates.push((now, number));
    }

    /// The number that all copies in use are to get now, if it is time.
    pub fn renewal(&self, now: BootTime) -> Option<u64> {
        let old = self.candidates.iter().rev().find(|(drawn, _)| now.since(*drawn) >= AGE);
        old.filter(|_| self.next - self.renewed > BLOCK).map(|(_, number)| *number)
    }

    /// All copies in use have this number, and older ones go.
    pub fn renewed(&mut self, number: u64) {
        self.candidates.retain(|(_, candidate)| *candidate > number);
        self.renewed = self.next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(clock: &mut Clock, written: &mut u64) -> u64 {
        loop {
            match clock.draw() {
                Draw::Number(number) => return number,
                Draw::Raise(max) => {
                    *written = max;
                    clock.raised(max);
                }
            }
        }
    }

    #[test]
    fn no_number_is_used_before_it_is_written_down_nor_twice() {
        let (mut written, mut last) = (0, 0);
        // Each leader dies after another number of draws, at times between writing and using.
        for draws in [1, 10, 0, 11, 25, 3] {
            let mut clock = Clock::lead(written);
            assert_eq!(clock.draw(), Draw::Raise(written + BLOCK));
            for _ in 0..draws {
                let number = drawn(&mut clock, &mut written);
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
    fn clock_that_has_lost_numbers_goes_on_behind_those_of_others() {
        let mut clock = Clock::lead(3);
        assert!(!clock.saw(3) && clock.saw(40) && !clock.saw(40));
        assert_eq!(clock.draw(), Draw::Raise(40 + BLOCK));
        clock.raised(40 + BLOCK);
        assert_eq!(clock.draw(), Draw::Number(41));
    }

    #[test]
    fn copies_are_renewed_to_an_old_number_when_enough_are_used() {
        let (mut clock, mut written) = (Clock::lead(0), 0);
        let at = |seconds| BootTime(Duration::from_secs(seconds));
        let old = drawn(&mut clock, &mut written);
        clock.keep(at(0), old);
        let new = drawn(&mut clock, &mut written);
        clock.keep(at(60), new);
        assert_eq!(clock.renewal(at(120)), None, "few numbers were used");
        for _ in 0..9 {
            drawn(&mut clock, &mut written);
        }
        assert_eq!((clock.renewal(at(119)), clock.renewal(at(120))), (None, Some(old)));
        assert_eq!(clock.renewal(at(180)), Some(new));
        clock.renewed(old);
        assert_eq!(clock.renewal(at(180)), None);
        for _ in 0..11 {
            drawn(&mut clock, &mut written);
        }
        assert_eq!(clock.renewal(at(180)), Some(new));
    }
}
