//! The settings with which commands wait for a server.

use crate::failure::{Failure, Result};
use dfs_client::config::Address;
use dfs_client::transport::WaitingConnector;
use std::io::{IsTerminal, Write};
use std::time::Duration;

/// Replaces the default waits, in seconds.
const VARIABLE: &str = "DFS_SERVER_WAIT";

/// A connector that waits for `server` through a restart or a failover. Fails if
/// `$DFS_SERVER_WAIT` is invalid.
pub fn waiting_connector(server: Address) -> Result<WaitingConnector> {
    let limit = std::env::var_os(VARIABLE).map(|value| {
        let seconds = value.to_str().and_then(|text| text.parse::<u32>().ok());
        let invalid = || format!("${VARIABLE} is not a number of seconds: '{}'", value.display());
        seconds.map(|it| Duration::from_secs(it.into())).ok_or_else(|| Failure::usage(invalid()))
    });
    Ok(WaitingConnector::new(server, limit.transpose()?, |notice| {
        if std::io::stderr().is_terminal() {
            // There is nowhere to report a failure to write to stderr.
            let _ = writeln!(std::io::stderr(), "dfs: {notice}");
        }
    }))
}
