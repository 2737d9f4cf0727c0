//! Everything that a dfs server keeps on disk or in a database.
//!
//! `datadir` owns the data directory and its lock, `metadata` the namespace, `objects` the
//! immutable file data, and `identity` the record that ties them to one file system. This crate
//! makes no decisions about clients. Items that are hidden from the documentation are internal to
//! `dfs-server`, which exports this crate as `dfs_server::storage`.

pub mod datadir;
pub mod disk;
pub mod identity;
pub mod metadata;
pub mod objects;
#[doc(hidden)]
pub mod offline;
pub mod row_counts;
#[doc(hidden)]
pub mod tally;

/// When a commit may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// When it would survive a power loss.
    Strict,
    /// When it would survive a crash of this process. `flush` makes it survive a power loss.
    Relaxed,
}
