//! All lock types: leases, record locks and persistent locks, and one listing of them.
//!
//! Leases, tokens and record locks are in the state machines and end with their session. Timed
//! locks are leases of ephemeral sessions. Persistent locks are rows of the metadata store.
//! Taking one requires the file's write lease, and a write lease is granted only while no other
//! owner has one.
//!
//! A request is checked, queued in its table, and completed when the holders have released or
//! lapsed. Dropping its future cancels it. Several leases are taken in ascending inode order.

#[doc(hidden)]
pub mod leases;
#[doc(hidden)]
pub mod list;
pub(crate) mod persistent;
#[doc(hidden)]
pub mod record;
#[doc(hidden)]
pub mod request;
pub(crate) mod slots;
#[cfg(test)]
mod tests;

#[deprecated]
#[doc(hidden)]
pub use record::{RecordLockRequest as Wish, held_to};
