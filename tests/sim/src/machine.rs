//! Simulated randomness and time, so that a seed determines the order of everything, including hash
//! map iteration.
//!
//! Every library gets both from the C library, whose functions this program overrides.
#![allow(unsafe_code)]

use dfs_threads::Threads;
use nix::libc::{
    self, CLOCK_REALTIME, CLOCK_REALTIME_COARSE, SYS_clock_gettime, SYS_getrandom, c_int, c_uint,
    c_void, clockid_t, size_t, ssize_t, timespec,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The boot time of simulated machines since 1970, and their uptime when the simulation starts.
const STARTED: Duration = Duration::from_secs(1_700_000_000);
const UP: Duration = Duration::from_secs(86_400);

/// The state of the random generator. 0 selects the real one.
static CHANCE: AtomicU64 = AtomicU64::new(0);
/// Simulated time in nanoseconds.
static NOW: AtomicU64 = AtomicU64::new(0);

/// Seconds by which the wall clocks were set back.
static SET_BACK: AtomicU64 = AtomicU64::new(0);

/// Runs all work on one thread.
pub const THREADS: Threads = Threads::One(turn);

/// The scheduling delay of a woken task, which is usually zero.
pub fn turn() -> Duration {
    let [often, long, ..] = chance();
    if often < 200 { Duration::ZERO } else { Duration::from_micros(u64::from(long) * 100) }
}

/// Switches this process to simulated time and randomness with this seed.
pub fn simulate(seed: u64) {
    CHANCE.store(seed.wrapping_mul(2).wrapping_add(1), Ordering::Relaxed);
}

/// Sets the elapsed simulated time.
pub fn set_time(elapsed: Duration) {
    NOW.store(elapsed.as_nanos() as u64, Ordering::Relaxed);
}

/// Sets the wall clocks of all machines back.
pub fn set_clocks_back(by: Duration) {
    SET_BACK.fetch_add(by.as_secs(), Ordering::Relaxed);
}

/// The elapsed simulated time.
pub fn time() -> Duration {
    Duration::from_nanos(NOW.load(Ordering::Relaxed))
}

/// Whether this process is a simulation.
pub fn is_simulated() -> bool {
    CHANCE.load(Ordering::Relaxed) != 0
}

/// Eight random bytes (splitmix64).
pub fn chance() -> [u8; 8] {
    let state = CHANCE.fetch_add(0x9e37_79b9_7f4a_7c16, Ordering::Relaxed);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)).to_le_bytes()
}

/// See getrandom(2).
///
/// # Safety
///
/// As for the C library function: `buf` must have room for `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buf: *mut c_void, len: size_t, flags: c_uint) -> ssize_t {
    if !is_simulated() {
        // SAFETY: the caller upholds the same contract.
        return unsafe { libc::syscall(SYS_getrandom, buf, len, flags) } as ssize_t;
    }
    // SAFETY: the caller guarantees that `buf` has room for `len` bytes.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buf.cast::<u8>(), len) };
    for piece in bytes.chunks_mut(8) {
        piece.copy_from_slice(&chance()[..piece.len()]);
    }
    len as ssize_t
}

/// See clock_gettime(2).
///
/// # Safety
///
/// As for the C library function: `at` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, at: *mut timespec) -> c_int {
    if !is_simulated() {
        // SAFETY: the caller upholds the same contract.
        return unsafe { libc::syscall(SYS_clock_gettime, clock, at) } as c_int;
    }
    let since = match clock {
        CLOCK_REALTIME | CLOCK_REALTIME_COARSE => {
            STARTED + UP - Duration::from_secs(SET_BACK.load(Ordering::Relaxed))
        }
        _ => UP,
    };
    let now = since + time();
    // SAFETY: the caller guarantees that `at` is writable.
    unsafe {
        *at =
            timespec { tv_sec: now.as_secs() as libc::time_t, tv_nsec: now.subsec_nanos().into() };
    }
    0
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};
    use std::time::{Instant, SystemTime};

    #[test]
    fn time_and_randomness_are_real_until_the_simulation_starts() {
        assert!(SystemTime::now().elapsed().is_ok());
        let started = Instant::now();
        while started.elapsed().is_zero() {}
        let chance = || RandomState::new().hash_one(0);
        assert_ne!(chance(), chance());
    }
}
