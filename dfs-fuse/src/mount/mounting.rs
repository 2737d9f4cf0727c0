//! Mount points, and the options the kernel gets.

use crate::command::cli::MountArgs;
use crate::command::source::{self, Source};
use crate::exit::{Failure, Result};
use crate::process::mountinfo;
use fuser::{Config, MountOption, SessionACL};
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, mount_bind, move_mount, open_tree};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

deprecated_names!(mounting);

/// Maximum number of request threads; more do not help.
const THREADS_MAX: usize = 4;
/// Minimum number of request threads, because one may wait for the disk.
const THREADS_MIN: usize = 2;
/// Ubuntu has this from 25.04 on.
const APPARMOR_PROFILE: &str = "/etc/apparmor.d/fusermount3";
/// Maximum number of stacked dead mounts that are removed from a mount point.
const DEAD_MAX: usize = 8;
/// Bytes the kernel reads ahead, in KiB: the size of the largest request.
const READ_AHEAD_KIB: u32 = 1024;

/// Checks a mount point and canonicalizes its path. A dead mount on it stays until [`replace_dead`],
/// or programs would write to the directory beneath while the server is unreachable.
pub fn prepare(path: &Path) -> Result<PathBuf> {
    let fail = |why: String| Failure::mount(format!("mount point {} {why}", path.display()));
    match inspect(path) {
        Ok(meta) if !meta.is_dir() => Err(fail("is not a directory".to_owned())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            Err(fail("does not exist".to_owned()))
        }
        Err(e) if !is_dead(&e) => Err(fail(format!("cannot be used: {e}"))),
        _ => resolve(path).map_err(|e| fail(format!("cannot be used: {e}"))),
    }
}

/// The canonical path. realpath(3) can need the attributes of a dead mount.
fn resolve(path: &Path) -> std::io::Result<PathBuf> {
    let found = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    std::fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd()))
}

/// Mounts in place of the dead mounts on a mount point, if there are any.
///
/// Root mounts at `staging` first, and slides that mount beneath the dead one, so that the directory
/// is never exposed. fusermount3 cannot do that, and neither can Linux before 6.5.
pub(crate) fn replace_dead<T>(
    mountpoint: &Path,
    staging: &Path,
    mount: impl FnOnce(&Path) -> std::io::Result<T>,
) -> std::io::Result<T> {
    if !nix::unistd::geteuid().is_root() || !has_dead(mountpoint) {
        return remove_dead(mountpoint).and_then(|()| mount(mountpoint));
    }
    remove_dead(staging).and_then(|()| std::fs::create_dir_all(staging))?;
    let mounted = mount(staging).and_then(|session| {
        match mount_beneath(staging, mountpoint) {
            Ok(()) => detach(mountpoint),
            Err(_) => remove_dead(mountpoint).and_then(|()| Ok(mount_bind(staging, mountpoint)?)),
        }?;
        detach(staging).map(|()| session)
    });
    // It is only an empty directory.
    let _ = std::fs::remove_dir(staging);
    mounted
}

fn mount_beneath(source: &Path, target: &Path) -> rustix::io::Result<()> {
    let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let beneath = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_BENEATH;
    move_mount(open_tree(CWD, source, clone)?, "", CWD, target, beneath)
}

fn remove_dead(mountpoint: &Path) -> std::io::Result<()> {
    for _ in 0..DEAD_MAX {
        if !has_dead(mountpoint) {
            return Ok(());
        }
        detach(mountpoint)
            .map_err(|e| std::io::Error::other(format!("cannot remove its dead mount: {e}")))?;
    }
    Err(std::io::Error::other("it holds too many dead mounts"))
}

/// Whether the top mount on a mount point has lost its daemon.
pub(crate) fn has_dead(mountpoint: &Path) -> bool {
    inspect(mountpoint).is_err_and(|error| is_dead(&error))
}

/// The attributes of `path`. The kernel may have cached those of a dead mount's root, so a dfs
/// mount is also probed with statvfs, which needs its daemon.
fn inspect(path: &Path) -> std::io::Result<std::fs::Metadata> {
    let meta = std::fs::metadata(path)?;
    if mountinfo::find(path).is_some_and(|m| m.fstype == mountinfo::FSTYPE) {
        nix::sys::statvfs::statvfs(path)?;
    }
    Ok(meta)
}

/// Whether a mount has lost its daemon. ECONNABORTED occurs while the daemon is exiting.
fn is_dead(error: &std::io::Error) -> bool {
    let dead = [Errno::ENOTCONN, Errno::ECONNABORTED];
    error.raw_os_error().is_some_and(|errno| dead.contains(&Errno::from_raw(errno)))
}

/// Fails if the same source is mounted there already, and its daemon lives.
pub fn refuse_twice(wanted: &Source, mountpoint: &Path) -> Result<()> {
    let mounted = mountinfo::find(mountpoint).filter(|m| m.fstype == mountinfo::FSTYPE);
    let Some(text) = mounted.and_then(|m| m.source.into_string().ok()) else { return Ok(()) };
    if source::parse(&text).is_ok_and(|mounted| mounted == *wanted) && inspect(mountpoint).is_ok() {
        let place = mountpoint.display();
        return Err(Failure::mount(format!("{text} is already mounted on {place}")));
    }
    Ok(())
}

/// Why a mount failed and what to do about it, in one line.
pub fn explain(error: &std::io::Error) -> String {
    explain_with(error, Path::new(APPARMOR_PROFILE).exists())
}

fn explain_with(error: &std::io::Error, has_apparmor_profile: bool) -> String {
    let text = error.to_string();
    // fusermount3 may print warnings first, such as a missing /etc/mtab; the error comes last.
    let why = text.lines().rfind(|line| !line.is_empty()).unwrap_or_default();
    let hint = match error.kind() {
        _ if has_apparmor_profile && why.starts_with("fusermount3: mount failed") => {
            " (AppArmor lets fusermount3 mount only in some directories, such as your home: choose \
             one, or add a rule to /etc/apparmor.d/local/fusermount3)"
        }
        _ if why.starts_with("fusermount3:") && !why.contains("/dev/fuse") => "",
        std::io::ErrorKind::NotFound => {
            " (is the kernel module fuse loaded, and fusermount3 installed?)"
        }
        std::io::ErrorKind::PermissionDenied if !nix::unistd::geteuid().is_root() => {
            " (users need fusermount3, and the right to open /dev/fuse: as root, chmod 666 /dev/fuse)"
        }
        _ => "",
    };
    format!("{why}{hint}")
}

/// The mount of this process. Others may be mounted over it, or in its place, and are left alone.
pub struct OwnMount {
    mountpoint: PathBuf,
    /// Its device number, which another mount may reuse once the connection has ended.
    device: Option<String>,
    connection: OwnedFd,
}

impl OwnMount {
    /// Identifies the mount that was just created on `mountpoint`.
    pub fn at(mountpoint: &Path, connection: OwnedFd) -> OwnMount {
        let device = mountinfo::find(mountpoint).map(|mounted| mounted.device);
        OwnMount { mountpoint: mountpoint.to_owned(), device, connection }
    }

    /// A mount whose device number another process has found.
    pub(crate) fn known(mountpoint: &Path, device: String, connection: OwnedFd) -> OwnMount {
        OwnMount { mountpoint: mountpoint.to_owned(), device: Some(device), connection }
    }

    pub(crate) fn device(&self) -> Option<&str> {
        self.device.as_deref()
    }

    pub(crate) fn connection(&self) -> BorrowedFd<'_> {
        self.connection.as_fd()
    }

    /// Whether the kernel has ended the connection.
    pub(crate) fn has_ended(&self) -> std::io::Result<bool> {
        let mut connection = [PollFd::new(self.connection.as_fd(), PollFlags::empty())];
        Ok(poll(&mut connection, PollTimeout::ZERO)? > 0)
    }

    /// Applies [`unmount`] or [`detach`] to it. Fails with `EINVAL` if it has ended or another
    /// mount is on top.
    pub fn end(&self, how: fn(&Path) -> std::io::Result<()>) -> std::io::Result<()> {
        let has_ended = self.has_ended()?;
        let found = mountinfo::find(&self.mountpoint).map(|mounted| mounted.device);
        match !has_ended && found.is_some() && found == self.device {
            true => how(&self.mountpoint),
            false => Err(Errno::EINVAL.into()),
        }
    }
}

/// Unmounts a mount that is not in use.
pub fn unmount(mountpoint: &Path) -> std::io::Result<()> {
    end(mountpoint, MntFlags::empty(), "-u")
}

/// Takes a mount out of the tree; it ends when its last user is gone.
pub fn detach(mountpoint: &Path) -> std::io::Result<()> {
    end(mountpoint, MntFlags::MNT_DETACH, "-uz")
}

fn end(mountpoint: &Path, flags: MntFlags, fusermount: &str) -> std::io::Result<()> {
    match umount2(mountpoint, flags | MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) => Ok(()),
        // Unprivileged users must unmount through the setuid helper.
        Err(Errno::EPERM) => {
            let mut command = Command::new("fusermount3");
            command.args([fusermount, "--"]).arg(mountpoint).stdin(Stdio::null());
            match command.stdout(Stdio::null()).stderr(Stdio::null()).status()? {
                status if status.success() => Ok(()),
                _ => Err(Errno::EBUSY.into()),
            }
        }
        Err(e) => Err(e.into()),
    }
}

/// The number of request threads. It is limited by the CPU count, because the kernel wakes threads
/// in turn and they evict each other from the CPU caches.
fn threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(THREADS_MAX, |n| n.get());
    processors.clamp(THREADS_MIN, THREADS_MAX)
}

/// The options that set the source and the type in the mount table.
pub(super) fn identity(source: &str) -> Vec<MountOption> {
    // fuser passes `Subtype` on to fusermount3 only.
    vec![MountOption::FSName(source.to_owned()), MountOption::CUSTOM("subtype=dfs".to_owned())]
}

/// The fuser session configuration. As with mount(8), a mount by root allows other users, devices
/// and set-user-id files by default; a user's mount does not.
pub fn config(args: &MountArgs) -> Config {
    let root = nix::unistd::geteuid().is_root();
    let (options, flags, source) = (&args.options, &args.options.flags, args.listed_source());
    let mut list = identity(source);
    list.push(MountOption::DefaultPermissions);
    let mut choose = |yes, on, off| list.push(if yes { on } else { off });
    choose(options.read_only, MountOption::RO, MountOption::RW);
    choose(flags.dev.unwrap_or(root), MountOption::Dev, MountOption::NoDev);
    choose(flags.suid.unwrap_or(root), MountOption::Suid, MountOption::NoSuid);
    choose(flags.exec.unwrap_or(true), MountOption::Exec, MountOption::NoExec);
    for (set, option) in [
        (flags.noatime, MountOption::NoAtime),
        (flags.sync, MountOption::Sync),
        (flags.dirsync, MountOption::DirSync),
    ] {
        if set {
            list.push(option);
        }
    }
    let mut config = Config::default();
    config.mount_options = list;
    config.acl =
        if options.allow_other.unwrap_or(root) { SessionACL::All } else { SessionACL::Owner };
    config.n_threads = Some(threads());
    // The requests that a clone has read would fail when the daemon dies.
    config.clone_fd = !options.restarts();
    config
}

/// Raises the kernel's read-ahead from an eighth of the largest request to all of it. Requires
/// root; failure is harmless.
pub fn raise_read_ahead(mountpoint: &Path) {
    let Some(mounted) = mountinfo::find(mountpoint) else { return };
    let knob = format!("/sys/class/bdi/{}/read_ahead_kb", mounted.device);
    if let Err(error) = std::fs::write(&knob, READ_AHEAD_KIB.to_string()) {
        tracing::debug!(knob, %error, "cannot raise the read-ahead size");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(options: &str) -> MountArgs {
        let line = ["dfs-fuse", "h:1/d", "/mnt", "-o", options].map(std::ffi::OsString::from);
        match crate::command::cli::parse(line).unwrap() {
            crate::command::cli::Invocation::Mount(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn config_names_type_and_source_and_never_contradicts_itself() {
        let config = config(&args("ro,nodev,suid,noexec,noatime,sync,dirsync,noallow_other"));
        for option in [
            MountOption::FSName("h:1/d".to_owned()),
            MountOption::CUSTOM("subtype=dfs".to_owned()),
            MountOption::DefaultPermissions,
            MountOption::RO,
            MountOption::NoDev,
            MountOption::Suid,
            MountOption::NoExec,
            MountOption::NoAtime,
            MountOption::Sync,
            MountOption::DirSync,
        ] {
            assert!(config.mount_options.contains(&option), "{option:?}");
        }
        assert_eq!(config.mount_options.len(), 10);
        assert_eq!((config.acl, config.n_threads), (SessionACL::Owner, Some(threads())));
        let plain = super::config(&args("allow_other,norestart"));
        assert!(plain.mount_options.contains(&MountOption::RW) && plain.clone_fd);
        assert_eq!(plain.acl, SessionACL::All);
    }

    #[test]
    fn failures_of_fusermount_are_one_line() {
        use std::io::{Error, ErrorKind};
        let stderr = "fusermount3: failed to open /etc/mtab\nfusermount3: option not allowed\n";
        let error = Error::new(ErrorKind::PermissionDenied, stderr);
        assert_eq!(explain(&error), "fusermount3: option not allowed");
        assert!(explain(&Error::from_raw_os_error(2)).ends_with("fusermount3 installed?)"));
        let denied = Error::other("fusermount3: mount failed: Permission denied\n");
        assert_eq!(
            [true, false].map(|it| explain_with(&denied, it).contains("AppArmor")),
            [true, false]
        );
    }

    #[test]
    fn prepare_names_what_is_wrong_with_a_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        let missing = prepare(&dir.path().join("none")).unwrap_err();
        assert!(missing.message.ends_with("none does not exist"), "{missing}");
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        assert!(prepare(&file).unwrap_err().message.ends_with("file is not a directory"));
        let dotted = dir.path().join(".");
        assert_eq!(prepare(&dotted).unwrap(), dir.path().canonicalize().unwrap());
    }
}
