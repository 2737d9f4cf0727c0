//! Logging for all dfs programs: filtering, suppression of repeated warnings, and output to stderr
//! or a file.

mod filter;
mod format;
mod repeats;
mod sink;

pub use filter::filter;
pub use format::Format;
pub use sink::{is_json_on_stderr, reopen, start, start_as};
