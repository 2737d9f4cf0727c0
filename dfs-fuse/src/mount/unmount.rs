//! `umount.fuse.dfs`: unmounts, and waits until the daemon has saved everything and is gone. The
//! kernel alone would let umount(8) return before that.

use crate::cache::registry::{self, End, Found};
use crate::command::cli::UnmountArgs;
use crate::exit::{Failure, Result};
use crate::mount::{mounting, remount};
use crate::process::mountinfo;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns};
use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Delay before the user is told that umount is waiting.
const NOTICE_AFTER: Duration = Duration::from_secs(2);
/// A mount that has not ended after this time is also mounted elsewhere.
const ELSEWHERE: Duration = Duration::from_secs(5);
/// How long to wait for the programs that `-f` unblocked to leave the mount.
const FREED_MAX: Duration = Duration::from_secs(5);
/// Interval between unmount attempts during that wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Longest wait for a daemon that has released its cache. Its PID may be of another namespace.
const EXIT_MAX: Duration = Duration::from_secs(5);
/// Interval between checks during that wait.
const EXIT_INTERVAL: Duration = Duration::from_millis(2);
/// Longest wait for the daemon; longer than it tries to save.
const WAIT_MAX: Duration = Duration::from_secs(660);

/// Unmounts. Fails with exit code 32 if the mount is in use, or if the daemon cannot save
/// everything.
pub fn run(args: &UnmountArgs) -> Result<()> {
    args.namespace.as_deref().map_or(Ok(()), enter_namespace)?;
    // A dead mount has no canonical path.
    let mountpoint =
        args.mountpoint.canonicalize().or_else(|_| std::path::absolute(&args.mountpoint));
    let mountpoint = mountpoint.unwrap_or_else(|_| args.mountpoint.clone());
    let daemon = registry::find(&mountpoint);
    let mut flags = MntFlags::empty();
    flags.set(MntFlags::MNT_FORCE, args.force);
    flags.set(MntFlags::MNT_DETACH, args.lazy);
    let mut ended = umount2(&mountpoint, flags);
    let begun = Instant::now();
    while args.force && ended == Err(Errno::EBUSY) && begun.elapsed() < FREED_MAX {
        std::thread::sleep(CHECK_INTERVAL);
        ended = umount2(&mountpoint, flags);
    }
    match ended {
        Ok(()) => {}
        Err(Errno::EPERM) if !args.force => end_as_user(&mountpoint, args.lazy)?,
        Err(Errno::EBUSY) if args.read_only => {
            eprintln!("dfs-fuse: {} is in use; remounting it read-only", mountpoint.display());
            return remount::read_only(&mountpoint);
        }
        Err(error) => return Err(failed(&mountpoint, error)),
    }
    if args.verbose {
        println!("{} unmounted", mountpoint.display());
    }
    match daemon {
        _ if args.lazy => Ok(()),
        Some(daemon) => wait(&daemon, &mountpoint),
        None => registry::abandoned(&mountpoint).map_or(Ok(()), |left| {
            let place = mountpoint.display();
            Err(Failure::mount(format!(
                "{place} is unmounted, but not everything is saved: {left}"
            )))
        }),
    }
}

/// Moves this process into the mount namespace of a process ID or a path.
fn enter_namespace(namespace: &OsStr) -> Result<()> {
    let path = match namespace.to_str().and_then(|pid| pid.parse::<u32>().ok()) {
        Some(pid) => PathBuf::from(format!("/proc/{pid}/ns/mnt")),
        None => PathBuf::from(namespace),
    };
    let entered = File::open(&path).and_then(|file| Ok(setns(file, CloneFlags::CLONE_NEWNS)?));
    entered.map_err(|error| {
        Failure::mount(format!("cannot enter mount namespace {}: {error}", path.display()))
    })
}

fn end_as_user(mountpoint: &Path, lazy: bool) -> Result<()> {
    // fusermount3 does not report why it fails, so check the likely causes first.
    let mounted = mountinfo::find(mountpoint).ok_or_else(|| failed(mountpoint, Errno::EINVAL))?;
    let owner = format!("user_id={}", nix::unistd::getuid());
    if !mounted.super_options.split(',').any(|option| option == owner) {
        let place = mountpoint.display();
        let text = format!("cannot unmount {place}: only root or the user who mounted it may");
        return Err(Failure::mount(text));
    }
    let end = if lazy { mounting::detach } else { mounting::unmount };
    end(mountpoint).map_err(|e| {
        let errno = e.raw_os_error().map_or(Errno::EPERM, Errno::from_raw);
        failed(mountpoint, errno)
    })
}

fn failed(mountpoint: &Path, error: Errno) -> Failure {
    let why = match error {
        Errno::EBUSY => "it is in use".to_owned(),
        Errno::EINVAL => "nothing is mounted there".to_owned(),
        other => other.desc().to_lowercase(),
    };
    Failure::mount(format!("cannot unmount {}: {why}", mountpoint.display()))
}

fn wait(found: &Found, mountpoint: &Path) -> Result<()> {
    let (pid, place) = (found.holder.pid, mountpoint.display());
    let mut end = found.wait(NOTICE_AFTER);
    if end == End::Saving && found.is_mounted() {
        end = found.wait(ELSEWHERE - NOTICE_AFTER);
    }
    if end == End::Saving && found.is_mounted() {
        eprintln!("dfs-fuse: {place} is unmounted here, and process {pid} serves it elsewhere");
        return Ok(());
    }
    if end == End::Saving {
        eprintln!("dfs-fuse: {place} is unmounted, waiting for process {pid} to save changes");
        end = found.wait(WAIT_MAX - NOTICE_AFTER);
    }
    let why = match end {
        End::Saved => {
            wait_for_exit(pid);
            return Ok(());
        }
        End::Left(left) => format!("not everything is saved: {left}"),
        End::Saving => {
            let waited = WAIT_MAX.as_secs();
            format!("process {pid} has not saved all changes after {waited} s")
        }
    };
    Err(Failure::mount(format!("{place} is unmounted, but {why}")))
}

/// The daemon releases its cache before it exits, and keeps the cache's file system busy until then.
fn wait_for_exit(pid: u32) {
    let begun = Instant::now();
    let program = format!("/proc/{pid}/exe");
    while std::fs::read_link(&program).is_ok() && begun.elapsed() < EXIT_MAX {
        std::thread::sleep(EXIT_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::registry::CacheLock;

    #[test]
    fn regression_umount_waits_for_a_daemon_that_has_released_its_cache_to_exit() {
        let dir = tempfile::tempdir().unwrap();
        let mountpoint = dir.path().join("mnt");
        let mut daemon = std::process::Command::new("sleep").arg("0.3").spawn().unwrap();
        let mut lock = CacheLock::take(dir.path(), Duration::ZERO).unwrap();
        lock.announce(|holder| holder.pid = daemon.id());
        lock.record(&mountpoint).unwrap();
        let found = registry::find(&mountpoint).unwrap();
        lock.finish(None);
        wait(&found, &mountpoint).unwrap();
        assert!(std::fs::read_link(format!("/proc/{}/exe", daemon.id())).is_err());
        daemon.wait().unwrap();
    }
}
