//! The dfs server: a name server, a file store, or both in one process.
//!
//! `dfs-core` makes the decisions, and this crate executes them. Each layer imports only those
//! above it in this table, `clock`, `request_memory`, `tasks` and `timers`. `tests/tidy` checks that.
//!
//! | Layer | Owns |
//! |---|---|
//! | [`storage`] | the data directory, the metadata and the objects (the crate `dfs-storage`) |
//! | [`nameserver`] | sessions, the namespace, cache coherence and locks (`dfs-nameserver`) |
//! | [`paths`] | file operations for clients without a mount (`dfs-nameserver`) |
//! | [`auth`] | TLS, the CA, members, capabilities and the audit log |
//! | [`storeserver`] | the file store role: chain writes, the replica index, gossip and scrubbing |
//! | [`coordination`] | leader election and the cluster's shared keys |
//! | [`identity`] | the check that metadata and objects belong to one file system |
//! | [`bucket`] | the ownership of a bucket, and the copy of the metadata in it |
//! | [`gc`] | garbage collection and the quarantine |
//! | [`cluster`] | the leader's view of the file stores: membership, replicas and repair |
//! | [`maintenance`] | backup, restore, fsck, health, migration and import |
//! | [`metrics`] | Prometheus metrics |
//! | [`api`] | gRPC and HTTP |
//! | [`app`] | arguments, startup, listeners and shutdown |

#[macro_use]
extern crate dfs_nameserver;

pub mod api;
pub mod app;
pub mod auth;
pub mod bucket;
pub mod cluster;
mod compat;
pub mod coordination;
pub mod gc;
pub mod identity;
pub mod maintenance;
pub mod metrics;
pub mod storeserver;

#[doc(hidden)]
pub use compat::*;
pub use dfs_nameserver::{clock, nameserver, paths, timers};
use dfs_nameserver::{outcomes, request_memory, tasks};
pub use dfs_storage as storage;
