//! Logging for all dfs programs: filtering, suppression of repeated warnings, and output to stderr
//! or a file.

mod filter;
mod repeats;
mod sink;

pub use filter::filter;
pub use sink::{reopen, start};
