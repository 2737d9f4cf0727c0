//! Selects the stripes of a file to upload early, before the commit that will refer to them
//! (PROTOCOL 4.2 "Uploads ahead").
//!
//! Only a long run of sequential writes is expected to leave its stripes unchanged. A run that
//! starts inside uploaded data indicates repeated overwrites, so early uploads stop until the next
//! commit.

use crate::limits::EARLY_UPLOAD_STRIPES;
use crate::range::Range;

/// Tracks the write pattern of one file.
#[derive(Clone, Debug)]
pub struct EarlyUploads {
    /// The current run of sequential writes.
    run: Range,
    /// Stripes of the run before this offset were already taken or are incomplete.
    next: u64,
    /// No stripe past this offset was taken since the last commit.
    taken: u64,
    /// Number of uploads in flight.
    running: usize,
    stopped: bool,
}

impl Default for EarlyUploads {
    fn default() -> EarlyUploads {
        EarlyUploads { run: Range::new(0, 0), next: 0, taken: 0, running: 0, stopped: false }
    }
}

impl EarlyUploads {
    /// Records a write. `unit` is the stripe unit.
    pub fn wrote(&mut self, range: Range, unit: u64) {
        if range.start == self.run.end {
            self.run.end = range.end;
            return;
        }
        self.stopped |= range.start < self.taken;
        self.run = range;
        self.next = range.start.checked_next_multiple_of(unit).unwrap_or(u64::MAX);
    }

    /// The next stripe to upload, if there is one; `ended` must follow.
    pub fn take(&mut self, unit: u64) -> Option<Range> {
        let stripe = Range::of_len(self.next, unit);
        let whole = stripe.len() == unit && stripe.end <= self.run.end;
        let long = self.run.len() / EARLY_UPLOAD_STRIPES >= unit;
        if self.stopped || !long || !whole {
            return None;
        }
        self.running += 1;
        self.next = stripe.end;
        self.taken = self.taken.max(stripe.end);
        Some(stripe)
    }

    /// Returns the stripe taken last, because its upload cannot start now.
    pub fn put_back(&mut self, stripe: Range) {
        self.next = stripe.start;
        self.ended();
    }

    /// Records the end of an upload.
    pub fn ended(&mut self) {
        assert!(self.running > 0, "an upload ended that was never begun");
        self.running -= 1;
    }

    /// Whether no upload is in flight.
    pub fn is_idle(&self) -> bool {
        self.running == 0
    }

    /// Stops early uploads until the next commit.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// Records a commit of all writes so far. A partly committed stripe is never uploaded early.
    pub fn committed(&mut self, unit: u64) {
        let behind = self.run.end.checked_next_multiple_of(unit).unwrap_or(u64::MAX);
        self.next = self.next.max(behind);
        (self.taken, self.stopped) = (0, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: u64 = 4 << 20;
    const MIB: u64 = 1 << 20;

    /// Writes 1 MiB at a time from `from` to `to`. Returns the stripes taken; uploads end
    /// immediately.
    fn write(ahead: &mut EarlyUploads, from: u64, to: u64) -> Vec<u64> {
        let mut taken = Vec::new();
        for at in from..to {
            ahead.wrote(Range::of_len(at * MIB, MIB), UNIT);
            while let Some(stripe) = ahead.take(UNIT) {
                assert_eq!(stripe.len(), UNIT);
                taken.push(stripe.start / UNIT);
                ahead.ended();
            }
        }
        taken
    }

    #[test]
    fn ahead_takes_every_whole_stripe_of_a_long_run_once() {
        let mut ahead = EarlyUploads::default();
        assert_eq!(write(&mut ahead, 0, 7), []);
        assert_eq!(write(&mut ahead, 7, 21), [0, 1, 2, 3, 4]);
        // A run that begins inside a stripe leaves that one to the commit.
        assert_eq!(write(&mut ahead, 41, 53), [11, 12]);
    }

    #[test]
    fn ahead_takes_nothing_of_scattered_or_repeated_writes() {
        let mut ahead = EarlyUploads::default();
        for at in (0..4000).rev() {
            assert_eq!(write(&mut ahead, at * 2, at * 2 + 1), []);
        }
        assert_eq!(write(&mut ahead, 0, 16), [0, 1, 2, 3]);
        assert_eq!(write(&mut ahead, 0, 16), []);
        assert_eq!(write(&mut ahead, 16, 32), []);
        ahead.wrote(Range::of_len(32 * MIB, MIB), UNIT);
        ahead.committed(UNIT);
        assert_eq!(write(&mut ahead, 33, 44), [9, 10]);
        ahead.stop();
        assert_eq!(write(&mut ahead, 44, 80), []);
    }

    #[test]
    fn ahead_is_bounded() {
        let mut ahead = EarlyUploads::default();
        ahead.wrote(Range::new(0, 100 * UNIT), UNIT);
        assert_eq!(std::iter::from_fn(|| ahead.take(UNIT)).count(), 100);
        // The highest offset is not part of a complete stripe.
        ahead.wrote(Range::new(u64::MAX - 4 * UNIT, u64::MAX), UNIT);
        ahead.ended();
        assert!(std::iter::from_fn(|| ahead.take(UNIT)).all(|stripe| stripe.len() == UNIT));
    }
}
