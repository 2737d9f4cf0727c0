//! The state directory and its files: the journal, the log and the status report.

pub mod dir;
pub mod journal;
pub mod log;
pub mod report;
pub mod server;
