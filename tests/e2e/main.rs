//! End-to-end tests with real servers, daemons and kernel mounts. The harness is `dfs_tests`.

mod asked;
mod backup;
mod budgets;
mod cache;
mod cluster;
mod contention;
mod daemons;
mod data;
mod edges;
mod exercise;
mod garbage;
mod gone;
mod growth;
mod hosts;
mod install;
mod kills;
mod leases;
mod libraries;
mod locks;
mod mistakes;
mod names;
mod options;
mod permissions;
mod prefetch;
mod programs;
mod secured;
mod server;
mod sharing;
mod strict;
#[path = "../surface/mod.rs"]
mod surface;
mod sync;
mod test_script;
mod tokens;
mod transactions;
