//! Whether an fcntl(2) lock belongs to the process or to the open file (`F_OFD_SETLK`). The kernel
//! does not say so in the request, but the caller stays inside its system call until it is
//! answered, and `/proc/TID/syscall` shows that (proc(5)).

use dfs_core::lock::Kind;
use nix::libc;
use std::time::Duration;

/// fcntl(2) of this machine, and the two that 32-bit programs have.
const FCNTL: [i64; 3] = [libc::SYS_fcntl, 55, 221];
/// `F_OFD_GETLK`, `F_OFD_SETLK` and `F_OFD_SETLKW`; nix has them for some C libraries only.
const OPEN_FILE: [u64; 3] = [36, 37, 38];
/// A caller takes microseconds to go to sleep. It is checked `AT_ONCE` times without a pause, and
/// `ATTEMPTS` times in total.
const AT_ONCE: u32 = 20;
const ATTEMPTS: u32 = 1_000;
const PAUSE: Duration = Duration::from_millis(1);

/// The observed state of a thread.
#[derive(Debug, PartialEq, Eq)]
enum ThreadState {
    Kind(Kind),
    /// Still running: the request was read before its caller slept.
    Running,
}

/// The kind of lock that the thread `tid` asks for; `Process` if it cannot be seen.
pub async fn kind(tid: u32) -> Kind {
    for attempt in 0..ATTEMPTS {
        match inspect(tid) {
            ThreadState::Kind(kind) => return kind,
            ThreadState::Running if attempt < AT_ONCE => std::thread::yield_now(),
            ThreadState::Running => tokio::time::sleep(PAUSE).await,
        }
    }
    Kind::Process
}

fn inspect(tid: u32) -> ThreadState {
    if tid == 0 {
        return ThreadState::Kind(Kind::Process);
    }
    let line = std::fs::read_to_string(format!("/proc/{tid}/syscall"));
    line.map_or(ThreadState::Kind(Kind::Process), |line| parse(&line))
}

/// Reads `NUMBER ARGUMENT...`, the arguments in hexadecimal, or `running`.
fn parse(text: &str) -> ThreadState {
    let mut words = text.split_ascii_whitespace();
    let number = words.next().unwrap_or_default();
    if number == "running" {
        return ThreadState::Running;
    }
    let command = words.nth(1).and_then(|word| word.strip_prefix("0x"));
    let command = command.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    ThreadState::Kind(match (number.parse::<i64>(), command) {
        // The command is an int, so ignore the upper bits.
        (Ok(number), Some(command)) if FCNTL.contains(&number) => {
            match OPEN_FILE.contains(&(command & u64::from(u32::MAX))) {
                true => Kind::OpenFile,
                false => Kind::Process,
            }
        }
        _ => Kind::Process,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::fcntl::{FcntlArg, fcntl};
    use std::sync::mpsc;
    use std::time::Instant;

    #[test]
    fn lock_kind_is_parsed_from_the_syscall_line() {
        let line = |number: i64, command: u64| {
            format!("{number} 0x3 {command:#x} 0x7ffe 0x0 0x0 0x0 0x7ffd 0x7f00\n")
        };
        for (number, command, kind) in [
            (libc::SYS_fcntl, 7, Kind::Process),
            (221, 14, Kind::Process),
            (libc::SYS_fcntl, 5, Kind::Process),
            (libc::SYS_fcntl, 36, Kind::OpenFile),
            (libc::SYS_fcntl, 38, Kind::OpenFile),
            (libc::SYS_fcntl, 0xffff_ffff_0000_0025, Kind::OpenFile),
            (libc::SYS_read, 38, Kind::Process),
        ] {
            assert_eq!(
                parse(&line(number, command)),
                ThreadState::Kind(kind),
                "{number} {command}"
            );
        }
        for text in ["", "-1 0x7ffe 0x7f00", "72", "72 3 7", "nonsense 0x1 0x2"] {
            assert_eq!(parse(text), ThreadState::Kind(Kind::Process), "{text}");
        }
        assert_eq!(parse("running\n"), ThreadState::Running);
    }

    #[test]
    fn lock_call_of_a_thread_that_waits_is_seen() {
        assert_eq!(inspect(0), ThreadState::Kind(Kind::Process));
        assert_eq!(inspect(u32::MAX), ThreadState::Kind(Kind::Process));
        let file = tempfile::NamedTempFile::new().unwrap();
        let lock = |file: &std::fs::File| {
            let (l_type, l_whence) = (libc::F_WRLCK as _, libc::SEEK_SET as _);
            let whole = libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 };
            fcntl(file, FcntlArg::F_OFD_SETLKW(&whole))
        };
        let held = file.reopen().unwrap();
        lock(&held).unwrap();
        let (other, (sender, receiver)) = (file.reopen().unwrap(), mpsc::channel());
        let waiter = std::thread::spawn(move || {
            sender.send(nix::unistd::gettid().as_raw() as u32).unwrap();
            lock(&other)
        });
        let tid = receiver.recv().unwrap();
        let limit = Instant::now() + Duration::from_secs(60);
        // The thread may still be in an earlier system call.
        while inspect(tid) != ThreadState::Kind(Kind::OpenFile) {
            assert!(Instant::now() < limit, "{:?}", inspect(tid));
            std::thread::yield_now();
        }
        drop(held);
        assert!(waiter.join().unwrap().is_ok());
    }
}
