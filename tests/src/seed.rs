//! Seeds for random number generators.

use rand::TryRng;
use rand::rngs::SysRng;

/// Returns an unpredictable number from the operating system.
pub fn fresh() -> u64 {
    SysRng.try_next_u64().expect("the system has random numbers")
}

/// The seed of a test: `DFS_SEED` to replay one, else a new one.
pub fn of_this_run() -> u64 {
    match std::env::var("DFS_SEED") {
        Ok(value) => value.parse().expect("DFS_SEED is a number"),
        Err(_) => fresh() % 1_000_000_000,
    }
}
