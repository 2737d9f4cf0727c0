//! The utab entry through which umount(8) finds the dfs helper. When root passes an absolute path
//! and libmount has no entry, umount(8) asks only the kernel, which reports the type "fuse".
//! Entries are maintained by running mount(8) and umount(8) with `--fake`.

use crate::process::mountinfo;
use std::path::Path;
use std::process::{Command, Stdio};

/// The libmount table of user-space mount options.
const UTAB: &str = "/run/mount/utab";
/// `_netdev` makes a service manager unmount before it stops the network.
const OPTIONS: &str = "helper=fuse.dfs,_netdev";

/// Adds the entry for a mount by root. Without it, umount(8) does not wait for the daemon.
pub fn add(source: &str, mountpoint: &Path) {
    if !nix::unistd::geteuid().is_root() || has_entry(mountpoint) {
        return;
    }
    let mut mount = Command::new("mount");
    mount.args(["-i", "-f", "-t", mountinfo::FSTYPE, "-o", OPTIONS, "--", source]);
    run(mount.arg(mountpoint));
}

/// Removes the entry of an ended mount, unless umount(8) already did.
pub fn remove(mountpoint: &Path) {
    let mounted = mountinfo::find(mountpoint).is_some_and(|m| m.fstype == mountinfo::FSTYPE);
    if !mounted && nix::unistd::geteuid().is_root() && has_entry(mountpoint) {
        run(Command::new("umount")
            .args(["-i", "--fake", "--no-canonicalize", "--"])
            .arg(mountpoint));
    }
}

fn has_entry(mountpoint: &Path) -> bool {
    let table = std::fs::read(UTAB).unwrap_or_default();
    let mut words = table.split(|byte| byte.is_ascii_whitespace());
    words.any(|word| {
        let target = word.strip_prefix(b"TARGET=");
        target.is_some_and(|target| Path::new(&mountinfo::unescape(target)) == mountpoint)
    })
}

fn run(command: &mut Command) {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match command.status() {
        Ok(status) if status.success() => {}
        Ok(status) => tracing::info!(?command, %status, "umount(8) may not wait for this mount"),
        Err(error) => tracing::info!(?command, %error, "umount(8) may not wait for this mount"),
    }
}
