//! The bottom layer: everything that a server keeps on disk or in a database.
//!
//! `datadir` owns the data directory and its lock, `metadata` the namespace, `objects` the immutable
//! file data, and `identity` the record that ties them to one file system. This layer makes no
//! decisions about clients and imports no other layer.

pub mod datadir;
pub mod disk;
pub mod identity;
pub mod metadata;
pub mod objects;
pub(crate) mod offline;
pub mod row_counts;
pub(crate) mod tally;

/// When a commit may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// When it would survive a power loss.
    Strict,
    /// When it would survive a crash of this process. `flush` makes it survive a power loss.
    Relaxed,
}
