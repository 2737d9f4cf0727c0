//! The dfs client: session, metadata cache, leases, whole-file cache and POSIX operations.
//!
//! The FUSE driver, the commands and the libraries call [`vfs::Vfs`]. It serves metadata from
//! [`metadata`] and file data from [`content`], which stores it in [`cache`]. Misses and changes go
//! to the server through [`rpc`], and [`session`] keeps the lease alive and receives invalidations.
//! The cache is a whole-file cache, but it fills and evicts large files by ranges.
//!
//! Cached metadata is used only under a valid lease and callback promise. The coherence rules are
//! in `dfs-core`, and the server is authoritative.

#[macro_use]
mod compat;

pub mod account;
pub mod backoff;
pub mod cache;
pub mod client;
pub mod clock;
pub mod config;
pub mod content;
pub mod direct_send;
mod early_deadline;
pub mod handover;
pub mod interrupt;
mod invalidate;
pub mod kernel;
pub mod locks;
pub mod metadata;
pub mod metrics;
mod pending;
pub mod recovered;
pub mod rpc;
pub mod session;
pub mod transport;
mod turnover;
pub mod types;
pub mod vfs;
mod wait;

deprecated_names!(root);

/// Reads the deferred creates of an earlier release, for tests with corrupt input. Fails with `Io`.
#[doc(hidden)]
pub fn left_by_earlier(path: &std::path::Path) -> dfs_core::Result<Vec<dfs_proto::v1::CommitReq>> {
    pending::compat::read_deferred(path)
}
