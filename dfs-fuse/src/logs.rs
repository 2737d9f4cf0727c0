//! Log setup.

use crate::compat::current_log_filter;
use crate::exit::{Failure, Result};
use std::path::Path;
use tracing_subscriber::EnvFilter;

/// The crates that a plain log level applies to.
const OURS: &[&str] = &["dfs_client", "dfs_core", "dfs_fuse", "dfs_logs"];

/// Appends the log to a file, or writes it to stderr for `-f`.
pub fn start(filter: EnvFilter, path: Option<&Path>) -> Result<()> {
    let named = || path.unwrap_or(Path::new("stderr")).display();
    dfs_logs::start(filter, path)
        .map_err(|e| Failure::system(format!("cannot open log file {}: {e}", named())))
}

/// Parses the value of `log=`. The error text is meant to follow the option's name.
pub fn filter(text: &str) -> std::result::Result<EnvFilter, String> {
    dfs_logs::filter(&current_log_filter(text), OURS)
}
