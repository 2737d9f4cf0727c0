//! Finds the files that processes still have open or mapped on detached mounts (proc(5)).

use crate::clock::since_boot;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::HashSet;
use std::fmt::Display;
use std::fs;
use std::time::{Duration, SystemTime};

/// Columns of `mountinfo`.
const MOUNT_ID: usize = 0;
const DEVICE: usize = 2;
/// The unit of the times in `stat` (`USER_HZ`).
const TICK_MS: u64 = 10;

/// A device number as `major:minor`, and an inode number.
pub(super) type FileId = (String, u64);

/// The IDs of all processes.
pub(super) fn processes() -> impl Iterator<Item = u32> {
    numbers_in("/proc".to_owned())
}

/// The device numbers in the mount table of this process.
pub(super) fn attached_devices() -> HashSet<String> {
    read("self", "mountinfo").map_or_else(HashSet::new, |table| column(&table, DEVICE))
}

/// Whether a process is running, and had started by that time.
pub(super) fn runs_since(pid: u32, time: SystemTime) -> bool {
    let age = || {
        // The name, field 2, may contain anything.
        let stat = read(pid, "stat")?;
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        let started = Duration::from_millis(fields.nth(18)?.parse::<u64>().ok()? * TICK_MS);
        since_boot().checked_sub(started)
    };
    // File times lag by up to one tick.
    age().is_some_and(|age| {
        age + Duration::from_millis(TICK_MS) >= time.elapsed().unwrap_or_default()
    })
}

/// The files of a process that are outside its mount table; `None` if it cannot be inspected.
pub(super) fn files_of(pid: u32) -> Option<HashSet<FileId>> {
    let (table, maps) = (read(pid, "mountinfo")?, read(pid, "maps")?);
    let (attached, devices) = (column(&table, MOUNT_ID), column(&table, DEVICE));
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
    let mapped = maps.lines().filter_map(mapped_file).filter(|it| !devices.contains(&*it.0));
    Some(numbers_in(format!("/proc/{pid}/fd")).filter_map(inspect).chain(mapped).collect())
}

fn read(process: impl Display, name: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(format!("/proc/{process}/{name}")).ok()?).into_owned())
}

fn column(table: &str, index: usize) -> HashSet<String> {
    table.lines().filter_map(|line| Some(line.split(' ').nth(index)?.to_owned())).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_that_started_later_is_not_the_recorded_one() {
        let (pid, now) = (std::process::id(), SystemTime::now());
        assert!(runs_since(pid, now));
        assert!(!runs_since(pid, now - since_boot()));
        assert!(!runs_since(0, now) && files_of(0).is_none());
    }
}
