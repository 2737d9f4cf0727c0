//! Invitations. With `DFS_E2E_SECURED=1`, the mounts of default servers log in and use TLS, instead
//! of the local socket.

use crate::{programs, shell};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

/// Returns whether all mounts of default servers log in.
pub fn are_all() -> bool {
    std::env::var_os("DFS_E2E_SECURED").is_some_and(|wish| wish == "1")
}

/// Runs an administrative `dfs-server` subcommand and returns its output.
pub fn administer(data: &Path, line: &str) -> String {
    let mut command = Command::new(programs::ours("dfs-server"));
    command.args(line.split_whitespace()).arg("--data").arg(data);
    let output = shell::output_within(LIMIT, command);
    assert!(output.status.success(), "{line}: {}", shell::describe(&output));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
