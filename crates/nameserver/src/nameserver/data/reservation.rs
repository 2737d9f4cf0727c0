//! Counts the bytes that uploads have announced but not yet stored. Uploads that fit only one at a
//! time would otherwise displace history together, and then all fail.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The sum of all reservations.
#[derive(Default)]
pub(super) struct Reservations(AtomicU64);

/// The part of one upload. Dropping it releases the rest.
pub(super) struct Reservation<'a> {
    all: &'a Reservations,
    bytes: u64,
}

impl Reservations {
    pub(super) fn total(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Adds one, unless the total has grown beyond the one that the caller has `checked`.
    pub(super) fn add(&self, bytes: u64, checked: u64) -> Option<Reservation<'_>> {
        let bytes = bytes.min(u64::MAX - checked);
        self.0
            .fetch_update(Relaxed, Relaxed, |total| (total <= checked).then(|| total + bytes))
            .ok()?;
        Some(Reservation { all: self, bytes })
    }
}

impl Reservation<'_> {
    /// Releases up to this many bytes.
    pub(super) fn release(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.all.0.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.release(u64::MAX);
    }
}

#[test]
fn reservation_needs_a_current_check_and_releases_only_its_own_bytes() {
    let all = Reservations::default();
    let first = all.add(10, 0).unwrap();
    assert!(all.add(5, 0).is_none());
    let mut second = all.add(5, 10).unwrap();
    second.release(7);
    assert_eq!(all.total(), 10);
    drop((all.add(u64::MAX, 10).unwrap(), first, second));
    assert_eq!(all.total(), 0);
}
