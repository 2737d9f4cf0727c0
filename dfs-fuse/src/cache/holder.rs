//! The process that holds a cache: reads its status from the lock file, and checks whether it still
//! serves a mount.

pub use dfs_core::holder::Holder;

use crate::process::mountinfo;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

/// `PF_EXITING` of the kernel's task flags, field 9 of `/proc/PID/stat`.
const EXITING: u64 = 0x4;
/// SIGKILL in a mask of pending signals, field 31 of `/proc/PID/stat`.
const KILLED: u64 = 1 << 8;

/// Whether the daemon serves a mount and is not exiting. The mount table shows an unmount, and the
/// process table a kill, before the daemon notices.
pub fn is_serving(holder: &Holder) -> bool {
    let Some(mountpoint) = &holder.mountpoint else { return false };
    let mounted = mountinfo::find_of(&holder.pid.to_string(), mountpoint);
    mounted.is_some_and(|m| m.fstype == mountinfo::FSTYPE) && !is_dying(holder.pid)
}

/// Reads a lock file. Unreadable fields keep their defaults.
pub fn read(file: &File) -> Holder {
    Holder::from_bytes(&read_bytes(file))
}

/// The text of a lock file; empty if it is unreadable.
pub(super) fn read_bytes(mut file: &File) -> Vec<u8> {
    let mut text = Vec::new();
    let read = file.seek(SeekFrom::Start(0)).and_then(|_| file.read_to_end(&mut text));
    read.map_or(Vec::new(), |_| text)
}

fn is_dying(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| shows_end(&stat))
}

/// Whether a `/proc/PID/stat` line shows a process that was killed or is exiting (proc(5)).
fn shows_end(stat: &str) -> bool {
    // The name, field 2, may hold anything.
    let Some((_, rest)) = stat.rsplit_once(')') else { return true };
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let number = |field: usize| fields.get(field - 3).and_then(|f| f.parse::<u64>().ok());
    matches!(fields.first(), None | Some(&("Z" | "X")))
        || number(9).is_none_or(|flags| flags & EXITING != 0)
        || number(31).is_none_or(|pending| pending & KILLED != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_that_ends_or_was_killed_is_dying() {
        let line = |state: &str, flags: u64, pending: u64| {
            let middle = "0 ".repeat(21);
            format!("7 (dfs) fuse) {state} 1 7 7 0 -1 {flags} {middle}{pending} 0 0 0")
        };
        assert!(!shows_end(&line("S", 0x400140, 0)));
        assert!(!shows_end(&line("T", 0x400140, 1 << 14)));
        for (state, flags, pending) in [("Z", 0, 0), ("R", 0x400144, 0), ("D", 0x400140, 1 << 8)] {
            assert!(shows_end(&line(state, flags, pending)), "{state} {flags} {pending}");
        }
        assert!(!is_dying(std::process::id()));
        assert!(is_dying(0), "there is no such process");
    }
}
