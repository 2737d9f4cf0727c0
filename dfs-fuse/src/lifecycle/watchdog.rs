//! Aborting the kernel connection when the daemon is killed.
//!
//! A notification can wait uninterruptibly for a kernel lock that an unanswered request holds. If
//! the daemon is killed then, that thread keeps the connection open, and the request is never
//! aborted. So a small process waits for the end of a pipe and then aborts the connection through
//! the FUSE control file system.

use crate::process::{isolated, mountinfo};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;

/// Starts the watchdog of the mount that was just made on `mountpoint`.
pub fn start(mountpoint: &Path) -> io::Result<()> {
    let (reader, writer) = io::pipe()?;
    // Only a thread that a kill always ends may hold the writing end.
    let (kept, (report, isolated)) = (writer.as_raw_fd(), mpsc::channel());
    std::thread::Builder::new().name("dfs-watchdog".to_owned()).spawn(move || {
        let result = isolated::keep_only(Some(kept));
        if result.is_err() {
            return drop(report.send(result));
        }
        let _ = report.send(result);
        loop {
            std::thread::park();
        }
    })?;
    isolated.recv().map_err(io::Error::other)??;
    drop(writer);
    watch(mountpoint, reader)
}

/// Aborts the connection of the mount on `mountpoint` when `pipe` ends.
pub(crate) fn watch(mountpoint: &Path, pipe: io::PipeReader) -> io::Result<()> {
    let mounted = mountinfo::find(mountpoint).ok_or(io::ErrorKind::NotFound)?;
    let connection = mounted.device.strip_prefix("0:").ok_or(io::ErrorKind::InvalidData)?;
    // Opened now, because another mount may get the same number later.
    let path = format!("/sys/fs/fuse/connections/{connection}/abort");
    let abort = File::options().write(true).open(path)?;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "read -r line; echo 1", "dfs-watchdog"]).current_dir("/").env_clear();
    // It outlives this process, so nothing waits for it.
    command.stdin(pipe).stdout(abort).stderr(Stdio::null()).spawn().map(drop)
}
