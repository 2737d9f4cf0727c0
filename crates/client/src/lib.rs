//! One machine's side of dfs: session, metadata cache, leases, whole-file cache and POSIX calls.
//!
//! [`vfs::Vfs`] is what a FUSE driver, a command or a library calls. It decides nothing about
//! other clients itself: the rules are in `dfs-core`, the truth is at the server.

pub mod cache;
pub mod client;
pub mod clock;
pub mod config;
pub mod content;
pub mod interrupt;
mod invalidate;
pub mod kernel;
pub mod locks;
pub mod metadata;
pub mod metrics;
mod pending;
pub mod recovered;
pub mod rpc;
pub mod sending;
pub mod session;
pub mod transport;
pub mod types;
pub mod vfs;

/// New files that an earlier daemon left in this file, for those who try that with broken ones. Fails with `Io`.
#[doc(hidden)]
pub fn left_by_earlier(path: &std::path::Path) -> dfs_core::Result<Vec<dfs_proto::v1::CommitReq>> {
    pending::creates::Creates::default().keep_in(path)
}
