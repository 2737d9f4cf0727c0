//! Maintenance of stored data: checks, repairs, backups, restores and health reports.
//!
//! Checks and backups read one metadata snapshot and then the objects it refers to, through
//! [`storage`], so they work the same on a single server and in a cluster. Repairs never discard
//! data and run as ordinary mutations.

pub mod availability;
pub mod backup;
pub mod bucket;
pub mod check;
pub mod contents;
mod corrupt_objects;
pub mod extract;
pub mod health;
pub mod import;
pub(crate) mod last_run;
pub(crate) mod listing;
pub mod moving;
mod private_directory;
pub mod repair;
pub mod restore;
pub mod salvage;
mod staging;
pub mod storage;
