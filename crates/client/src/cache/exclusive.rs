//! Detects whether another process has a cache file open or mapped.

use nix::libc;
use std::fs::File;
use std::os::fd::AsRawFd;

/// Whether this is the only open or mapping of the file, tested by taking and releasing a write
/// lease (fcntl(2), `F_SETLEASE`). False if the file system has no leases. A concurrent open waits
/// and sends this process a SIGIO, so the daemon blocks that signal in all threads.
#[allow(unsafe_code)]
pub fn is_exclusively_open(file: &File) -> bool {
    let lease = |kind: libc::c_int| {
        // SAFETY: the descriptor is open, and the call touches no memory of this process.
        let got = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) };
        got == 0
    };
    let exclusive = lease(libc::F_WRLCK);
    exclusive && lease(libc::F_UNLCK)
}
