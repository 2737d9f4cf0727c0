//! Runs each test in its own process and mount namespace.
//!
//! Closing a descriptor on a mount commits the file. A child process closes its copies of all the
//! parent's descriptors on exec, so a test must not spawn programs while another test in the same
//! process has files open. The namespace keeps tests that access every mount, as `df` does, away
//! from the mounts of other tests and of the machine.

use crate::shell::Running;
use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

/// Names the test that a process was started for.
const VARIABLE: &str = "DFS_E2E_TEST";

/// Returns the name of the test that this process was started for, if any.
pub(crate) fn name() -> Option<String> {
    std::env::var(VARIABLE).ok()
}

/// Returns the name of the test on this thread. A single-test runner uses the main thread, in which
/// case the name comes from the command line.
pub(crate) fn name_of_caller() -> String {
    let thread = std::thread::current();
    match thread.name() {
        Some(name) if name != "main" => name.to_owned(),
        _ => std::env::args().skip(1).find(|arg| !arg.starts_with('-')).expect("a test has a name"),
    }
}

/// Runs one test of this executable in a new process. Panics unless it passes within `limit`. That
/// process runs all worlds of the test, so further calls do nothing.
pub(crate) fn run(name: &str, limit: Duration) {
    static STARTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if !STARTED.lock().unwrap().insert(name.to_owned()) {
        return;
    }
    let program = std::env::current_exe().expect("no path of this program");
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "--"]).arg(program);
    command
        .args([name, "--exact", "--include-ignored", "--nocapture", "--test-threads=1"])
        .env(VARIABLE, name);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let status = Running::start(command).end_within(limit);
    assert!(status.success(), "{name} failed, see above: {status}");
}
