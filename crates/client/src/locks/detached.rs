//! Finds the files that processes still have open on detached mounts (proc(5)).

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::HashSet;
use std::fs;

/// A device number as `major:minor`, and an inode number.
pub(super) type FileId = (String, u64);

/// The IDs of all processes.
pub(super) fn processes() -> impl Iterator<Item = u32> {
    numbers_in("/proc".to_owned())
}

/// The open files of a process that are outside its mount table. None if it cannot be inspected.
pub(super) fn files_of(pid: u32) -> HashSet<FileId> {
    let Ok(table) = fs::read(format!("/proc/{pid}/mountinfo")) else { return HashSet::new() };
    let table = String::from_utf8_lossy(&table);
    let attached: HashSet<_> = table.lines().filter_map(|line| line.split(' ').next()).collect();
    let inspect = |fd| {
        let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{fd}")).ok()?;
        if attached.contains(info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim()) {
            return None;
        }
        // With this flag, the kernel needs no daemon.
        let path = format!("/proc/{pid}/fd/{fd}");
        let file = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
        Some((format!("{}:{}", file.stx_dev_major, file.stx_dev_minor), file.stx_ino))
    };
    numbers_in(format!("/proc/{pid}/fd")).filter_map(inspect).collect()
}

fn numbers_in(directory: String) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}
