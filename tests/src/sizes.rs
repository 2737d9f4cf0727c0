//! How much each test does: quick by default, the full counts of the specification with `DFS_FULL=1`.

use std::time::Duration;

/// Whether the full counts are wanted.
pub fn full() -> bool {
    std::env::var_os("DFS_FULL").is_some_and(|value| value == "1")
}

fn pick<T>(quick: T, all: T) -> T {
    if full() { all } else { quick }
}

/// Scales a time limit, given for the quick size, to the current size.
pub fn limit(quick: Duration) -> Duration {
    quick * pick(1, 6)
}

/// Random changes of names and attributes whose effect on the other mount is checked.
pub fn name_operations() -> usize {
    pick(1_500, 20_000)
}

/// Random calls of several users, compared with ext4.
pub fn permission_calls() -> usize {
    pick(2_000, 50_000)
}

/// Random record locks, compared with ext4.
pub fn lock_calls() -> usize {
    pick(400, 10_000)
}

/// Files written with handles that bypass the page cache.
pub fn page_writer_runs() -> usize {
    pick(30, 400)
}

/// Files written on one mount and read on the other, in each direction.
pub fn handovers() -> usize {
    pick(600, 20_000)
}

/// Versions written under racing readers.
pub fn racing_versions() -> usize {
    pick(60, 1_000)
}

/// Lines that each of two mounts appends to one file.
pub fn appended_lines() -> usize {
    pick(400, 20_000)
}

/// Reads and writes of each mount in `mode=strict`.
pub fn strict_calls() -> usize {
    pick(800, 20_000)
}

/// How long the processes of two mounts contend for one directory.
pub fn contention() -> Duration {
    Duration::from_secs(pick(12, 60))
}

/// Contending processes per mount.
pub const CONTENDERS: usize = 8;

/// Kills of the server under load.
pub fn server_kills() -> usize {
    pick(3, 20)
}

/// Kills of the client's daemon with unsaved files.
pub fn client_kills() -> usize {
    pick(3, 20)
}

/// Kills of a daemon with `-o restart` under one workload. Every tenth is followed by an upgrade.
pub fn restarts() -> usize {
    pick(10, 200)
}

/// Cache limit of the cache tests in MiB: the smallest the mount accepts.
pub const CACHE_MIB: u64 = 64;

/// Connections that send garbage to the server.
pub fn garbage_connections() -> usize {
    pick(400, 5_000)
}

/// Connections that send nothing.
pub const IDLE_CONNECTIONS: usize = 1_000;

/// Entries of the big directory in the call budgets.
pub fn listed_entries() -> usize {
    pick(2_500, 10_000)
}

/// Operations on a file that mounts hand to each other.
pub fn exercised() -> usize {
    pick(2_500, 200_000)
}

/// Calls of a random program that is compared with a local disk.
pub fn model_calls() -> usize {
    pick(1_200, 12_000)
}

/// Kills of database writers, per journal mode.
pub fn writer_kills() -> usize {
    pick(3, 50)
}

/// Transactions of each of two mounts on one database.
pub fn transactions() -> usize {
    pick(20, 500)
}

/// Handovers of a WAL-mode database between mounts.
pub fn log_handovers() -> usize {
    pick(6, 100)
}

/// Commits that each of two mounts pushes to one repository.
pub fn pushes() -> usize {
    pick(6, 100)
}

/// Races of two mounts for one git reference.
pub fn reference_races() -> usize {
    pick(15, 500)
}

/// Kills of PostgreSQL under load, and of the dfs server.
pub fn postgres_kills() -> usize {
    pick(2, 15)
}

/// How long synced directories, a mount and the command change one tree.
pub fn syncing() -> Duration {
    Duration::from_secs(pick(40, 900))
}

/// An outage that outlasts all shortened timers; in the full size also the default ones.
pub fn long_outage() -> Duration {
    Duration::from_secs(pick(10, 150))
}

/// Entries in the largest directory.
pub fn names_of_one_folder() -> usize {
    pick(2_000, 1_000_000)
}

/// Maximum resident memory of a server or daemon with that directory, in MiB.
pub const MANY_NAMES_MIB: u64 = 512;

/// Links to one file. The quick size has no time for the maximum.
pub fn links_of_one_file() -> usize {
    pick(800, dfs_core::limits::LINK_MAX as usize)
}

/// How many times the size of a small disk is written and removed.
pub fn churned_disks() -> u64 {
    pick(2, 50)
}
