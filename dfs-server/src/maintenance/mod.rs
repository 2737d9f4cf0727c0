//! Maintenance of stored data: checks, repairs, backups and health reports.

pub mod availability;
pub mod backup;
pub mod check;
pub mod contents;
pub mod health;
pub mod import;
pub mod moving;
pub mod repair;
pub mod restore;
pub mod salvage;
pub mod storage;
