//! The namespace: reads and changes of names and attributes, and access to inodes by number.
//!
//! Every change passes through `mutate` and executes exactly once (I10). An inode number from a
//! client is used only after `access` has checked it.
//!
//! A read (`reads`) checks the session and the access, registers a promise, and then reads the
//! store. A change takes its intents, is checked by its operation, by `lock_check` and by
//! `late_changes`, invalidates other clients, and is queued for the committer. `history` records
//! the position of the metadata, so that a rollback is detected.

mod abandoned;
pub(crate) mod access;
pub(crate) mod browse;
pub(crate) mod delegate;
pub(crate) mod dry_runs;
pub mod history;
mod late_changes;
mod late_data;
pub(crate) mod late_journals;
pub(crate) mod lock_check;
pub(crate) mod lookups;
pub(super) mod lost_numbers;
pub(crate) mod mutate;
pub(crate) mod preallocation;
mod quota_rules;
pub(crate) mod reads;
pub(crate) mod replaced;
pub(crate) mod reservations;
pub(crate) mod returning_clients;
#[cfg(test)]
mod tests;
