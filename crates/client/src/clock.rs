//! The client's time source, which tests can replace.

use dfs_core::BootTime;
use dfs_core::time::Timestamp;
use nix::time::{ClockId, clock_gettime};
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A source of time.
pub trait Clock: Send + Sync {
    /// Time for leases: counts while the machine sleeps or is paused, and is never set back (PROTOCOL 1,
    /// "Time").
    fn now(&self) -> BootTime;
    /// Wall time, for file times only.
    fn wall(&self) -> Timestamp;
    /// Nanoseconds of a clock that a step of the wall clock does not affect. The estimate of the
    /// server's clock advances with it.
    fn steady_nanos(&self) -> i128 {
        self.now().0.as_nanos() as i128
    }
}

/// The machine's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

/// Detects pauses of a virtual machine. Its boot-time clock stops during a pause, but its wall
/// clock is stepped forward when it resumes.
#[derive(Debug)]
struct Pauses {
    /// Wall time minus boot time at the last reading, and the sum of its jumps, in nanoseconds.
    apart: AtomicI64,
    paused: AtomicI64,
}

/// Minimum jump that counts as a pause. A smaller one is a clock correction.
const LEAP: i64 = 1_000_000_000;

static PAUSES: Pauses = Pauses::new();

impl Pauses {
    const fn new() -> Pauses {
        Pauses { apart: AtomicI64::new(i64::MAX), paused: AtomicI64::new(0) }
    }

    /// How long the machine was paused so far.
    fn until(&self, boot: Duration, wall: Duration) -> Duration {
        let apart = wall.as_nanos() as i64 - boot.as_nanos() as i64;
        let before = self.apart.swap(apart, Ordering::Relaxed);
        let leap = apart.saturating_sub(before);
        if leap >= LEAP {
            self.paused.fetch_add(leap, Ordering::Relaxed);
        }
        Duration::from_nanos(self.paused.load(Ordering::Relaxed) as u64)
    }
}

impl Clock for SystemClock {
    fn now(&self) -> BootTime {
        let now = since_boot();
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        BootTime(now + PAUSES.until(now, wall))
    }

    fn wall(&self) -> Timestamp {
        // A clock set before 1970 is a broken machine; file times then start at 1970.
        Timestamp::from_unix(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn steady_nanos(&self) -> i128 {
        since_boot().as_nanos() as i128
    }
}

pub(crate) fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has a boot-time clock").into()
}

/// A clock that advances only when told to.
#[derive(Debug)]
pub struct ManualClock(Mutex<Duration>);

impl ManualClock {
    /// A clock at `start` after boot, and as long after 1970.
    pub fn new(start: Duration) -> ManualClock {
        ManualClock(Mutex::new(start))
    }

    /// Moves both clocks forward.
    pub fn advance(&self, by: Duration) {
        *self.0.lock().expect("clock lock") += by;
    }
}

impl Clock for ManualClock {
    fn now(&self) -> BootTime {
        BootTime(*self.0.lock().expect("clock lock"))
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_unix(*self.0.lock().expect("clock lock"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clock_moves_forward() {
        let clock = SystemClock;
        let first = clock.now();
        assert!(clock.now() >= first);
        assert!(clock.wall().seconds > 1_600_000_000);
    }

    #[test]
    fn regression_vm_pause_is_detected_from_a_wall_clock_jump() {
        let pauses = Pauses::new();
        let paused = |boot: u64, wall: u64| {
            let since_1970 = Duration::from_millis(1_000_000 + wall);
            pauses.until(Duration::from_millis(boot), since_1970).as_millis()
        };
        assert_eq!(paused(0, 0), 0, "nothing to compare with");
        assert_eq!(paused(5_000, 5_100), 0, "corrected");
        assert_eq!(paused(6_000, 66_100), 60_000);
        assert_eq!(paused(7_000, 7_000), 60_000, "set back");
        assert_eq!(paused(8_000, 10_000), 62_000);
    }

    #[test]
    fn manual_clock_advances_on_request() {
        let clock = ManualClock::new(Duration::from_secs(5));
        clock.advance(Duration::from_secs(2));
        assert_eq!(clock.now(), BootTime(Duration::from_secs(7)));
        assert_eq!(clock.wall().seconds, 7);
    }
}
