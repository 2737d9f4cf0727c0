//! File data: reads, uploads, the write path, compaction, snapshots and object references.
//!
//! An object is immutable. It is protected from garbage collection by its upload until a commit
//! refers to it, then by its reference count, and also by every reader that holds it.
//!
//! Every writer goes through `write`: it takes the lease, uploads objects and commits their
//! extents. `compact` later rewrites fragmented stripes. A reader gets the extents of exactly one
//! version from `content`. The garbage collector asks `references` what holds an object.

pub(crate) mod charge;
pub(crate) mod compact;
pub mod content;
pub(crate) mod guards;
pub(crate) mod interrupted;
pub mod packed;
pub mod references;
mod reservation;
pub(crate) mod snapshot;
pub mod stream;
pub(crate) mod uploads;
pub mod write;
