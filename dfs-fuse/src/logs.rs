//! Log setup.

use crate::exit::{Failure, Result};
use dfs_logs::Format;
use std::path::Path;
use tracing_subscriber::EnvFilter;

/// The crates that a plain log level applies to.
const OURS: &[&str] = &["dfs_client", "dfs_core", "dfs_fuse", "dfs_logs"];

/// Old paths of modules that log, and their current ones.
const MOVED: &[(&str, &str)] = &[
    ("dfs_client::content::commit::create", "dfs_client::content::commit::sender"),
    ("dfs_client::content::file::closed", "dfs_client::content::orphans"),
    ("dfs_client::content::read::advance", "dfs_client::content::read::revalidate"),
    ("dfs_client::content::write::early_upload", "dfs_client::content::commit::upload::early"),
    ("dfs_client::vfs::outside", "dfs_client::vfs::mount_point"),
    ("dfs_fuse::asked", "dfs_fuse::lifecycle::control"),
    ("dfs_fuse::control", "dfs_fuse::lifecycle::control"),
    ("dfs_fuse::daemon", "dfs_fuse::lifecycle::daemon"),
    ("dfs_fuse::ending", "dfs_fuse::lifecycle::shutdown"),
    ("dfs_fuse::mounting", "dfs_fuse::mount::mounting"),
    ("dfs_fuse::note", "dfs_fuse::mount::utab"),
    ("dfs_fuse::registry", "dfs_fuse::cache::registry"),
    ("dfs_fuse::shutdown", "dfs_fuse::lifecycle::shutdown"),
    ("dfs_fuse::signals", "dfs_fuse::lifecycle::signals"),
    ("dfs_fuse::utab", "dfs_fuse::mount::utab"),
    ("dfs_fuse::waitlist", "dfs_fuse::requests::waitlist"),
];

/// Appends the log to a file, or writes it to stderr for `-f`.
pub fn start(filter: EnvFilter, path: Option<&Path>) -> Result<()> {
    start_as(Format::Text, filter, path)
}

/// Like [`start`], in the given format.
pub fn start_as(format: Format, filter: EnvFilter, path: Option<&Path>) -> Result<()> {
    let named = || path.unwrap_or(Path::new("stderr")).display();
    dfs_logs::start_as(format, filter, path)
        .map_err(|e| Failure::system(format!("cannot open log file {}: {e}", named())))
}

/// Parses the value of `log=`. The error text is meant to follow the option's name.
pub fn filter(text: &str) -> std::result::Result<EnvFilter, String> {
    dfs_logs::filter(&current_log_filter(text), OURS)
}

/// A `log=` filter with current module paths in place of old ones.
fn current_log_filter(filter: &str) -> String {
    let current = |directive: &str| {
        let target = directive.split(['=', '[']).next().unwrap_or_default().trim();
        match MOVED.iter().find(|(old, _)| *old == target) {
            Some((old, new)) => directive.replacen(old, new, 1),
            None => directive.to_owned(),
        }
    };
    filter.split(',').map(current).collect::<Vec<_>>().join(",")
}

#[test]
fn log_filters_of_earlier_releases_select_the_same_code() {
    let old = "warn, dfs_fuse::asked=debug,dfs_fuse::note,dfs_fuse::notifier=off";
    let new = "warn, dfs_fuse::lifecycle::control=debug,dfs_fuse::mount::utab,\
               dfs_fuse::notifier=off";
    assert_eq!(current_log_filter(old), new);
    assert_eq!(current_log_filter("info"), "info");
}
