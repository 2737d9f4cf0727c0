//! Helpers for the local disk: conversion of errors to [`FsError`], directory syncs, direct I/O and
//! free space.

mod aligned;

pub(crate) use aligned::{Aligned, BLOCK};

use dfs_core::{Code, FsError, Result};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Converts an error of the server's own disk. A full disk or quota is `NoSpace`; everything else
/// is `Io`, because this disk's errno means nothing to a client application.
#[doc(hidden)]
pub fn failed(attempt: impl Display, err: &io::Error) -> FsError {
    FsError::new(code_of(err), format!("cannot {attempt}: {err}"))
}

fn code_of(err: &io::Error) -> Code {
    match err.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::NoSpace,
        _ => Code::Io,
    }
}

/// Makes changes to the entries of `directory` durable. Syncing a file does not sync its directory
/// entry (fsync(2)).
#[doc(hidden)]
pub fn sync_directory(directory: &Path) -> Result<()> {
    File::open(directory)
        .and_then(|f| f.sync_all())
        .map_err(|e| failed(format_args!("sync directory {}", directory.display()), &e))
}

/// Enables or disables direct I/O (open(2), `O_DIRECT`). Fails if the file system does not support
/// it.
pub(crate) fn set_direct(file: &File, direct: bool) -> io::Result<()> {
    let flags = if direct { OFlag::O_DIRECT } else { OFlag::empty() };
    fcntl(file, FcntlArg::F_SETFL(flags)).map(drop).map_err(io::Error::from)
}

/// Opens a file for direct writes that are durable on return (open(2), `O_DIRECT`, `O_DSYNC`).
/// Fails if the file system does not support it.
pub(crate) fn open_durable(path: &Path) -> io::Result<File> {
    let flags = OFlag::O_DIRECT | OFlag::O_DSYNC;
    OpenOptions::new().write(true).custom_flags(flags.bits()).open(path)
}

/// Creates a file without a name in a directory (open(2), `O_TMPFILE`). Fails if the file system
/// does not support it.
pub(crate) fn open_unnamed(directory: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).custom_flags(OFlag::O_TMPFILE.bits()).open(directory)
}

/// The effective user ID of this process. That user can read everything the server stores.
#[doc(hidden)]
pub fn own_user() -> u32 {
    nix::unistd::geteuid().as_raw()
}

/// The name of a user in this host's user database. May block on the network.
#[doc(hidden)]
pub fn user_name(uid: u32) -> Option<String> {
    Some(account(&AccountKey::Uid(uid))?.name)
}

/// Selects a user or a group.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AccountKey {
    Uid(u32),
    Gid(u32),
    UserName(String),
    GroupName(String),
}

/// A user or a group of this host.
#[doc(hidden)]
#[derive(Debug)]
pub struct HostAccount {
    pub id: u32,
    pub name: String,
    /// The primary group of a user, or the group itself.
    pub gid: u32,
    /// The users that have this group as a supplementary one.
    pub members: Vec<String>,
}

/// Looks an account up in this host's user database. May block on the network.
#[doc(hidden)]
pub fn account(key: &AccountKey) -> Option<HostAccount> {
    use nix::unistd::{Group, User};
    let user = |User { uid, gid, name, .. }| HostAccount {
        id: uid.into(),
        name,
        gid: gid.into(),
        members: Vec::new(),
    };
    let group = |Group { gid, name, mem, .. }| HostAccount {
        id: gid.into(),
        name,
        gid: gid.into(),
        members: mem,
    };
    match key {
        AccountKey::Uid(uid) => User::from_uid((*uid).into()).ok()?.map(user),
        AccountKey::Gid(gid) => Group::from_gid((*gid).into()).ok()?.map(group),
        AccountKey::UserName(name) => User::from_name(name).ok()?.map(user),
        AccountKey::GroupName(name) => Group::from_name(name).ok()?.map(group),
    }
}

/// The space of a local file system (statvfs(3)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The capacity in bytes.
    pub total: u64,
    /// Bytes free.
    pub free: u64,
    /// Bytes free for unprivileged users.
    pub available: u64,
}

impl Space {
    /// The space of the file system that holds `path`. Fails with `Io`.
    pub fn of(path: &Path) -> Result<Space> {
        let stat = nix::sys::statvfs::statvfs(path)
            .map_err(|e| failed(format_args!("statvfs {}", path.display()), &e.into()))?;
        let unit = stat.fragment_size();
        Ok(Space {
            total: stat.blocks().saturating_mul(unit),
            free: stat.blocks_free().saturating_mul(unit),
            available: stat.blocks_available().saturating_mul(unit),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    use tempfile::TempDir;

    /// A small tmpfs, unmounted on drop.
    pub(crate) struct TinyDisk(TempDir);

    impl TinyDisk {
        /// Skips the test without permission to mount.
        pub(crate) fn new(bytes: u64) -> TinyDisk {
            let dir = tempfile::tempdir().unwrap();
            let options = format!("size={bytes}");
            let options = Some(options.as_str());
            let mounted =
                mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), options);
            dfs_fixtures::require(mounted.is_ok(), "root (sudo scripts/test)");
            TinyDisk(dir)
        }

        pub(crate) fn path(&self) -> &Path {
            self.0.path()
        }
    }

    impl Drop for TinyDisk {
        fn drop(&mut self) {
            // Detached: a failing test may still hold files in it.
            umount2(self.0.path(), MntFlags::MNT_DETACH).unwrap();
        }
    }

    #[test]
    fn disk_errors_map_to_no_space_or_io() {
        for (errno, code) in
            [(28, Code::NoSpace), (122, Code::NoSpace), (5, Code::Io), (2, Code::Io)]
        {
            let err = failed("try", &io::Error::from_raw_os_error(errno));
            assert_eq!(err.code, code);
            assert!(err.message.starts_with("cannot try: "), "{err}");
        }
    }
}
