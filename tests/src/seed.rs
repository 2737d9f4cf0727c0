//! Seeds for random number generators.

use rand::TryRng;
use rand::rngs::SysRng;

const DEFAULT: u64 = 1;

/// Returns an unpredictable number from the operating system.
pub fn fresh() -> u64 {
    SysRng.try_next_u64().expect("the system has random numbers")
}

/// The seed of a test: `DFS_SEED`, or else a fixed one.
pub fn of_this_run() -> u64 {
    match std::env::var("DFS_SEED") {
        Ok(value) => value.parse().expect("DFS_SEED is a number"),
        Err(_) => DEFAULT,
    }
}
