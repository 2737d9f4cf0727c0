//! Finds file systems that are mounted inside a mount, which the kernel does not report.

use dfs_core::mountinfo::parse;
use std::collections::HashSet;
use std::fs;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::PathBuf;

/// The `MAJOR:MINOR` number of the mount behind a `/dev/fuse` descriptor. Needs Linux 6.16.
pub(crate) fn device_of(connection: BorrowedFd<'_>) -> Option<String> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", connection.as_raw_fd())).ok()?;
    let minor = info.lines().find_map(|line| line.strip_prefix("fuse_connection:"))?;
    Some(format!("0:{}", minor.trim()))
}

/// Whether anything is mounted inside a device, in the mount namespace of a visible process.
pub(crate) fn exist(device: &str) -> bool {
    let own = PathBuf::from("/proc/self");
    let mut searched = HashSet::new();
    std::iter::once(own).chain(super::directories()).any(|process| {
        let namespace = fs::read_link(process.join("ns/mnt")).ok();
        let Some(namespace) = namespace.filter(|it| !searched.contains(it)) else { return false };
        let Ok(table) = fs::read(process.join("mountinfo")) else { return false };
        searched.insert(namespace);
        is_listed(&table, device)
    })
}

fn is_listed(table: &[u8], device: &str) -> bool {
    let mounts = Vec::from_iter(parse(table));
    let outer: HashSet<_> =
        mounts.iter().filter(|it| it.device == device).map(|it| it.id).collect();
    mounts.iter().any(|mount| outer.contains(&mount.parent))
}

#[test]
fn only_children_of_the_device_count_also_under_a_bind_mount() {
    let table = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
        39 22 0:39 / /mnt/hidden rw - tmpfs none rw\n\
        40 22 0:40 / /mnt rw - fuse.dfs host:/ rw\n\
        41 22 0:40 /project /work rw - fuse.dfs host:/ rw\n";
    assert!(!is_listed(table.as_bytes(), "0:40"));
    let table = format!("{table}42 41 0:42 / /work/build rw - tmpfs none rw\n");
    assert!(is_listed(table.as_bytes(), "0:40"));
}
