//! Finds the files that processes still have open or mapped on detached mounts (proc(5)).

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::HashSet;
use std::fs;

/// A device number as `major:minor`, and an inode number.
pub(super) type FileId = (String, u64);

/// The IDs of all processes.
pub(super) fn processes() -> impl Iterator<Item = u32> {
    numbers_in("/proc".to_owned())
}

/// The files of a process that are outside its mount table. None if it cannot be inspected.
pub(super) fn files_of(pid: u32) -> HashSet<FileId> {
    let read = |name| {
        Some(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{name}")).ok()?).into_owned())
    };
    let Some(table) = read("mountinfo") else { return HashSet::new() };
    let column =
        |n| table.lines().filter_map(|line| line.split(' ').nth(n)).collect::<HashSet<_>>();
    let (attached, devices) = (column(0), column(2));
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
    let maps = read("maps").unwrap_or_default();
    let mapped = maps.lines().filter_map(mapped_file).filter(|it| !devices.contains(&*it.0));
    numbers_in(format!("/proc/{pid}/fd")).filter_map(inspect).chain(mapped).collect()
}

/// Parses a line such as `7f00-7f10 rw-s 00000000 00:2a 17 /file`.
fn mapped_file(line: &str) -> Option<FileId> {
    let mut fields = line.split(' ').skip(3);
    let (major, minor) = fields.next()?.split_once(':')?;
    let [major, minor] = [major, minor].map(|it| u32::from_str_radix(it, 16).ok());
    Some((format!("{}:{}", major?, minor?), fields.next()?.parse().ok()?))
}

fn numbers_in(directory: String) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}
