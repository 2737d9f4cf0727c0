//! Finds the processes that have a file open or mapped, also on a detached mount (proc(5)).

use crate::clock::since_boot;
use dfs_core::loss::{Descriptor, Process};
use rustix::fs::{AtFlags, CWD, OFlags, StatxFlags, statx};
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
pub(crate) fn processes() -> impl Iterator<Item = u32> {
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
        if attached.contains(field(&info, "mnt_id:")?) {
            return None;
        }
        open_file(pid, fd)
    };
    let mapped = maps.lines().filter_map(mapped_file).filter(|it| !devices.contains(&*it.0));
    Some(numbers_in(format!("/proc/{pid}/fd")).filter_map(inspect).chain(mapped).collect())
}

/// The process of a thread; `None` if that has exited, or is closing its files to do so.
pub(crate) fn process_of(thread: u32) -> Option<Process> {
    // Unlike `stat`, this file can be read while the process waits for this mount in execve(2).
    let status = read(Some(thread).filter(|id| *id != 0)?, "status")?;
    let number = |key| field(&status, key)?.parse::<u32>().ok();
    // The main thread may exit before the others.
    if number("FDSize:") == Some(0) && number("Threads:") <= Some(1) {
        return None;
    }
    Some(Process { id: number("Tgid:")?, parent: number("PPid:")? })
}

/// The number of the pseudoterminal from which the leader of a process's session reads.
pub(crate) fn terminal(pid: u32) -> Option<u32> {
    let status = read(pid, "status")?;
    // Nested PID namespaces add further numbers.
    let leader = field(&status, "NSsid:")?.split('\t').next()?;
    let input = fs::read_link(format!("/proc/{leader}/fd/0")).ok()?;
    input.to_str()?.strip_prefix("/dev/pts/")?.parse().ok()
}

/// How a process has an inode open, on the mount with this device number if that is known.
pub(crate) fn descriptor(pid: u32, device: Option<&str>, ino: u64) -> Descriptor {
    let mut found = Descriptor::None;
    if fs::read_dir(format!("/proc/{pid}/fd")).is_err() {
        return Descriptor::Hidden;
    }
    for fd in numbers_in(format!("/proc/{pid}/fd")) {
        let info = match fs::read_to_string(format!("/proc/{pid}/fdinfo/{fd}")) {
            Ok(info) => info,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(_) => return Descriptor::Hidden,
        };
        // Since Linux 5.14, this avoids a call to the file systems of the other files.
        let may_match = field(&info, "ino:").is_none_or(|number| number.parse() == Ok(ino));
        if may_match && open_file(pid, fd).is_some_and(|file| is_file(&file, device, ino)) {
            let flags = field(&info, "flags:").and_then(|it| u32::from_str_radix(it, 8).ok());
            if flags.is_some_and(|flags| flags & OFlags::CLOEXEC.bits() == 0) {
                return Descriptor::Inheritable;
            }
            found = Descriptor::Private;
        }
    }
    found
}

/// Whether a process has that inode mapped.
pub(crate) fn maps(pid: u32, device: Option<&str>, ino: u64) -> bool {
    let maps = read(pid, "maps").unwrap_or_default();
    maps.lines().filter_map(mapped_file).any(|file| is_file(&file, device, ino))
}

fn is_file(file: &FileId, device: Option<&str>, ino: u64) -> bool {
    file.1 == ino && device.is_none_or(|device| file.0 == device)
}

fn open_file(pid: u32, fd: u32) -> Option<FileId> {
    // With this flag, the kernel needs no daemon.
    let path = format!("/proc/{pid}/fd/{fd}");
    let file = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
    Some((format!("{}:{}", file.stx_dev_major, file.stx_dev_minor), file.stx_ino))
}

fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    Some(text.lines().find_map(|line| line.strip_prefix(key))?.trim())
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
    fn thread_belongs_to_its_process_and_descriptors_show_their_inheritance() {
        use std::os::unix::fs::MetadataExt;
        let (pid, file) = (std::process::id(), tempfile::tempfile().unwrap());
        let link = fs::read_link("/proc/thread-self").unwrap();
        let thread = link.file_name().unwrap().to_str().unwrap().parse().unwrap();
        let parent = std::os::unix::process::parent_id();
        assert_eq!((process_of(thread), process_of(0)), (Some(Process { id: pid, parent }), None));
        let ino = file.metadata().unwrap().ino();
        assert_eq!(descriptor(pid, None, ino), Descriptor::Private);
        assert_eq!(descriptor(pid, Some("0:0"), ino), Descriptor::None);
        let _inheritable = rustix::io::dup(&file).unwrap();
        assert_eq!(descriptor(pid, None, ino), Descriptor::Inheritable);
    }

    #[test]
    fn process_that_started_later_is_not_the_recorded_one() {
        let (pid, now) = (std::process::id(), SystemTime::now());
        assert!(runs_since(pid, now));
        assert!(!runs_since(pid, now - since_boot()));
        assert!(!runs_since(0, now) && files_of(0).is_none());
    }
}
