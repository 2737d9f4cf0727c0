//! The harness for the end-to-end tests: self-cleaning servers and mounts, deadlines, seeds, RPC
//! counters and small workloads.
//!
//! A test runs inside [`world::run`], which provides a private directory, a seed and a watchdog.
//! The watchdog aborts the test's mounts on timeout, so a hung mount fails one test and not the
//! suite. The harness kills only processes that it started.

pub mod admin;
pub mod budget;
pub mod disk;
pub mod fusectl;
mod isolated;
pub mod load;
pub mod logs;
pub mod mapping;
pub mod mount;
pub mod network;
pub mod process;
pub mod programs;
pub mod raw_calls;
pub mod realtime;
pub mod register;
pub mod relay;
pub mod restarts;
pub mod secured;
pub mod seed;
pub mod server;
pub mod shell;
pub mod sizes;
pub mod sys;
pub mod system_overlay;
pub mod terminal;
pub mod test_user;
pub mod tree;
pub mod wait;
pub mod world;

pub use dfs_fixtures::{postgresql, zookeeper};
