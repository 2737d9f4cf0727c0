//! Chance and time of the simulated machines, in place of those of this one: the same seed then leads to
//! the same order of everything, down to that of hash maps.
//!
//! Every library asks the C library for both, whose functions give way to those of a program.
#![allow(unsafe_code)]

use dfs_threads::Threads;
use nix::libc::{
    self, CLOCK_REALTIME, CLOCK_REALTIME_COARSE, SYS_clock_gettime, SYS_getrandom, c_int, c_uint,
    c_void, clockid_t, size_t, ssize_t, timespec,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Simulated machines were switched on at this time after 1970, a day ago.
const STARTED: Duration = Duration::from_secs(1_700_000_000);
const UP: Duration = Duration::from_secs(86_400);

/// What the next random bytes come from. 0: those of this machine.
static CHANCE: AtomicU64 = AtomicU64::new(0);
/// Simulated time in nanoseconds.
static NOW: AtomicU64 = AtomicU64::new(0);

/// All on one thread.
pub const THREADS: Threads = Threads::One(turn);

/// How long who was woken waits for its turn: mostly not at all.
pub fn turn() -> Duration {
    let [often, long, ..] = chance();
    if often < 200 { Duration::ZERO } else { Duration::from_micros(u64::from(long) * 100) }
}

/// From now on everything in this process is of the simulation with this seed.
pub fn simulate(seed: u64) {
    CHANCE.store(seed.wrapping_mul(2).wrapping_add(1), Ordering::Relaxed);
}

/// So much time has passed in the simulation.
pub fn set_time(elapsed: Duration) {
    NOW.store(elapsed.as_nanos() as u64, Ordering::Relaxed);
}

/// How much has passed.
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
/// As that of the C library: `buf` has room for `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buf: *mut c_void, len: size_t, flags: c_uint) -> ssize_t {
    if !is_simulated() {
        // SAFETY: the caller keeps to the same contract.
        return unsafe { libc::syscall(SYS_getrandom, buf, len, flags) } as ssize_t;
    }
    // SAFETY: the caller says so.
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
/// As that of the C library: `at` may be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, at: *mut timespec) -> c_int {
    if !is_simulated() {
        // SAFETY: the caller keeps to the same contract.
        return unsafe { libc::syscall(SYS_clock_gettime, clock, at) } as c_int;
    }
    let since = match clock {
        CLOCK_REALTIME | CLOCK_REALTIME_COARSE => STARTED + UP,
        _ => UP,
    };
    let now = since + time();
    // SAFETY: the caller says so.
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
    fn machine_has_its_own_time_and_chance_until_it_is_simulated() {
        assert!(SystemTime::now().elapsed().is_ok());
        let started = Instant::now();
        while started.elapsed().is_zero() {}
        let chance = || RandomState::new().hash_one(0);
        assert_ne!(chance(), chance());
    }
}
