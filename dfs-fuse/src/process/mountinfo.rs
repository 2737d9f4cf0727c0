//! The table of mounts of a process (proc(5), `/proc/PID/mountinfo`).

pub use dfs_core::mountinfo::{FSTYPE, Mounted, unescape};

use dfs_core::mountinfo::parse;
use std::path::Path;

/// The mount on top at `mountpoint`, which must be canonical. `None` if nothing is mounted there or
/// the table cannot be read.
pub fn find(mountpoint: &Path) -> Option<Mounted> {
    find_of("self", mountpoint)
}

/// As [`find`], in the table of another process, which may live in other namespaces.
pub fn find_of(process: &str, mountpoint: &Path) -> Option<Mounted> {
    let table = std::fs::read(format!("/proc/{process}/mountinfo")).ok()?;
    find_in(&table, mountpoint)
}

fn find_in(table: &[u8], mountpoint: &Path) -> Option<Mounted> {
    parse(table).rfind(|mounted| mounted.mountpoint == mountpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_returns_the_topmost_mount_unescaped() {
        let table = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            40 22 0:40 / /mnt/a\\040b rw shared:7 - fuse.dfs host:1 rw,user_id=0\n\
            41 40 0:41 / /mnt/a\\040b ro master:1 shared:2 - fuse.dfs host:2/x ro,user_id=0\n\
            torn line";
        let top = find_in(table, Path::new("/mnt/a b")).unwrap();
        assert_eq!((top.device.as_str(), top.source.to_str()), ("0:41", Some("host:2/x")));
        assert_eq!((top.fstype.as_str(), top.super_options.as_str()), (FSTYPE, "ro,user_id=0"));
        assert_eq!(find_in(table, Path::new("/mnt")), None);
    }

    #[test]
    fn find_reads_the_table_of_this_system() {
        assert!(find(Path::new("/proc")).is_some_and(|m| m.fstype == "proc"));
    }
}
