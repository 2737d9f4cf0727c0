//! Covers a mount point with a dead mount while `bg` waits for the server. Otherwise programs would
//! write to the directory beneath, and the mount would later hide their files.
//!
//! A mount is dead once its process has exited, so a child process creates it.

use super::mounting;
use crate::exit::{Failure, Result};
use fuser::{Config, Filesystem, MountOption, Session};
use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The argument with which the child process is started.
const ARGUMENT: &str = "--mount-placeholder";
/// Interval between checks whether the placeholder is still mounted.
const POLL: Duration = Duration::from_millis(500);

/// A file system that never serves a request.
struct Nothing;

impl Filesystem for Nothing {}

/// Mounts the placeholder, unless a dead mount is there. [`mounting::replace_dead`] removes it.
pub(crate) fn cover(source: &str, mountpoint: &Path) -> Result<()> {
    if mounting::has_dead(mountpoint) {
        return Ok(());
    }
    let mut command = Command::new("/proc/self/exe");
    command.args([ARGUMENT, source]).arg(mountpoint).stdin(Stdio::null());
    let why = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim_end().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::mount(format!("cannot mount on {}: {why}", mountpoint.display())))
}

/// Returns when the placeholder has been unmounted.
pub(crate) async fn unmounted(mountpoint: &Path) {
    while mounting::has_dead(mountpoint) {
        tokio::time::sleep(POLL).await;
    }
}

/// Mounts the placeholder and exits, if this is the command line of the child process.
pub fn run_if_requested(arguments: &[OsString]) {
    let [_, first, source, mountpoint] = arguments else { return };
    if first != ARGUMENT {
        return;
    }
    let mut config = Config::default();
    config.mount_options = mounting::identity(&source.to_string_lossy());
    config.mount_options.push(MountOption::RO);
    match Session::new(Nothing, Path::new(mountpoint), &config) {
        // Dropping the session would unmount it.
        Ok(_session) => std::process::exit(0),
        Err(error) => {
            eprintln!("{}", mounting::explain(&error));
            std::process::exit(crate::exit::MOUNT.into());
        }
    }
}
