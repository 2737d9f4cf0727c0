//! Access to the local directory. Each path component is opened separately, so that no symbolic
//! link is followed and no other file system is entered.

use dfs_core::attr::Kind;
use dfs_core::sync::SyncedAttrs;
use dfs_core::time::Timestamp;
use dfs_paths::failure::Failure;
use dfs_paths::xattrs::Xattrs;
use nix::fcntl::{AT_FDCWD, OFlag, RenameFlags, renameat2};
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The work directory, which is not synced. It holds files in transit, the lock and the marker.
pub const WORK_DIR: &str = ".dfs-sync";
/// The infix in the name of every conflict copy.
pub const CONFLICT: &[u8] = b".conflict-";
/// The permissions that the owner needs to add and remove directory entries.
pub const OWNER_ACCESS: u32 = 0o700;
/// Longest name of a file on Linux.
const NAME_MAX: usize = 255;
/// The inode flag of a case-insensitive directory (`FS_CASEFOLD_FL`).
const CASEFOLD: u32 = 0x4000_0000;

/// The directory that is synced.
#[derive(Debug)]
pub struct Root {
    /// Absolute, without symbolic links.
    pub path: PathBuf,
    /// The work directory, if it is not inside.
    pub outside_work_dir: Option<PathBuf>,
    dir: File,
    dev: u64,
    ino: u64,
}

/// A name in an open directory.
#[derive(Debug)]
pub struct Location {
    dir: File,
    name: OsString,
}

/// The attributes that show whether a file has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// Inode number.
    pub ino: u64,
    /// Size in bytes.
    pub size: u64,
    /// Modification time.
    pub mtime: Timestamp,
    /// Status change time, which programs cannot set.
    pub ctime: Timestamp,
}

impl Stamp {
    /// The stamp of a file.
    pub fn of(meta: &Metadata) -> Stamp {
        Stamp {
            ino: meta.ino(),
            size: meta.len(),
            mtime: dfs_paths::transfer::mtime(meta),
            ctime: Timestamp { seconds: meta.ctime(), nanos: meta.ctime_nsec() as u32 },
        }
    }

    /// Whether this is the same file with the same data. Ignores the ctime, which a rename changes.
    pub fn is_same_content(&self, other: &Stamp) -> bool {
        (self.ino, self.size, self.mtime) == (other.ino, other.size, other.mtime)
    }
}

impl Root {
    /// Opens the directory.
    pub fn open(path: &Path) -> io::Result<Root> {
        let path = path.canonicalize()?;
        let dir = open_dir(&path)?;
        let meta = dir.metadata()?;
        Ok(Root { path, outside_work_dir: None, dev: meta.dev(), ino: meta.ino(), dir })
    }

    /// Whether the path still refers to this directory. An unmounted disk leaves an empty one.
    pub fn is_present(&self) -> bool {
        let found = self.path.metadata();
        found.is_ok_and(|meta| (meta.dev(), meta.ino()) == (self.dev, self.ino))
    }

    /// Fails unless [`Root::is_present`].
    pub fn check_is_present(&self) -> Result<(), Failure> {
        if self.is_present() {
            return Ok(());
        }
        let path = dfs_paths::text::shown(&self.path);
        let failure = Failure::new(path, "the directory was removed or replaced");
        Err(failure.hint("nothing was removed; is its disk mounted?"))
    }

    /// Identifies the directory across reboots, which can change its device number.
    pub fn identity(&self) -> Vec<u8> {
        match self.dir.metadata().ok().as_ref().and_then(creation_time) {
            Some(birth) => format!("{} born {}", self.ino, birth.as_nanos()).into_bytes(),
            None => format!("{} on {}", self.ino, self.dev).into_bytes(),
        }
    }

    /// The size of its file system, if that has one.
    pub fn disk_bytes(&self) -> io::Result<Option<u64>> {
        let disk = rustix::fs::fstatvfs(&self.dir)?;
        Ok(Some(disk.f_blocks * disk.f_frsize).filter(|bytes| *bytes > 0))
    }

    /// Makes all changes on its file system durable, which is cheaper than flushing many files.
    pub fn sync_file_system(&self) -> io::Result<()> {
        Ok(nix::unistd::syncfs(&self.dir)?)
    }

    /// The location of one of its own entries.
    pub fn at(&self, name: &OsStr) -> PathBuf {
        proc_path(&self.dir, name)
    }

    /// The entry at a path, if there is one.
    pub fn meta(&self, path: &[u8]) -> io::Result<Option<Metadata>> {
        Ok(self.locate(path)?.map(|location| location.meta()).transpose()?.flatten())
    }

    /// A path in the work directory.
    pub fn work_path(&self, name: &str) -> PathBuf {
        let inside = || proc_path(&self.dir, OsStr::new(WORK_DIR));
        self.outside_work_dir.clone().unwrap_or_else(inside).join(name)
    }

    /// Whether this process can have its work directory inside.
    pub fn is_writable(&self) -> bool {
        let permits = |path: &Path| rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok();
        permits(&self.path) || permits(&self.path.join(WORK_DIR))
    }

    /// Opens the directory `path`, or the root if it is empty. Fails with `NotFound`,
    /// `NotADirectory` (also for a link) or `CrossesDevices`.
    pub fn dir(&self, path: &[u8]) -> io::Result<File> {
        let mut dir = open_dir(&proc_path(&self.dir, OsStr::new(".")))?;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            dir = open_dir(&proc_path(&dir, OsStr::from_bytes(name)))?;
            if dir.metadata()?.dev() != self.dev {
                return Err(io::ErrorKind::CrossesDevices.into());
            }
            // On ext4, F2FS and tmpfs this is a property of each directory.
            if rustix::fs::ioctl_getflags(&dir).is_ok_and(|flags| flags.bits() & CASEFOLD != 0) {
                return Err(io::Error::other("skipped: the directory is case-insensitive"));
            }
        }
        Ok(dir)
    }

    /// Opens the parent of a path that need not exist. `None` if the parent is missing.
    pub fn locate(&self, path: &[u8]) -> io::Result<Option<Location>> {
        let (above, name) = dfs_paths::path::split(path);
        match self.dir(above) {
            Ok(dir) => Ok(Some(Location { dir, name: OsStr::from_bytes(name).into() })),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Location {
    /// A path to the entry, valid as long as this value lives.
    pub fn at(&self) -> PathBuf {
        proc_path(&self.dir, &self.name)
    }

    /// The entry's metadata, if it exists.
    pub fn meta(&self) -> io::Result<Option<Metadata>> {
        match self.at().symlink_metadata() {
            Ok(meta) => Ok(Some(meta)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes the entries of its directory durable.
    pub fn sync(&self) -> io::Result<()> {
        sync_dir(&self.dir)
    }

    /// Fails if its directory cannot be changed.
    pub fn check_writable(&self) -> io::Result<()> {
        let dir = proc_path(&self.dir, OsStr::new("."));
        Ok(rustix::fs::access(dir, rustix::fs::Access::WRITE_OK)?)
    }

    /// Opens a file for reading; it neither follows a link nor waits for a pipe.
    pub fn open(&self) -> io::Result<File> {
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
        OpenOptions::new().read(true).custom_flags(flags.bits()).open(self.at())
    }

    /// Sets the entry's attributes, or returns `false` if it does not match `expected`. `xattrs`
    /// replaces the user extended attributes, if given.
    pub fn set_attrs(
        &self,
        kept: SyncedAttrs,
        xattrs: Option<&Xattrs>,
        expected: &Stamp,
    ) -> io::Result<bool> {
        let handle = dfs_paths::local::open_path(&self.at())?;
        let meta = handle.metadata()?;
        if Stamp::of(&meta) != *expected {
            return Ok(false);
        }
        let path = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
        if let Some(xattrs) = xattrs {
            dfs_paths::xattrs::write(&path, xattrs)?;
        }
        if meta.mode() & 0o777 != kept.mode {
            dfs_paths::copy_access::set_copied_mode(&path, kept.mode)?;
        }
        if !meta.is_dir() && expected.mtime != kept.mtime {
            set_mtime(&path, kept.mtime)?;
        }
        // A mode that denies reading prevents the flush. Only that change is then at risk.
        if let Ok(file) = File::open(&path) {
            file.sync_all()?;
        }
        Ok(true)
    }
}

/// The current time.
pub fn now() -> Timestamp {
    Timestamp::from_unix(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// The creation time of a file, if its file system records one.
pub fn creation_time(meta: &Metadata) -> Option<Timestamp> {
    meta.created().ok()?.duration_since(SystemTime::UNIX_EPOCH).ok().map(Timestamp::from_unix)
}

/// Appends a suffix to the last name of a path. A name that would be too long is cut between two
/// characters.
pub fn with_suffix(path: &[u8], suffix: &[u8]) -> Vec<u8> {
    let (dir, name) = dfs_paths::path::split(path);
    let room = NAME_MAX.saturating_sub(suffix.len()).min(name.len());
    let is_boundary = |at: &usize| name.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (room.saturating_sub(3)..=room).rev().find(is_boundary).unwrap_or(room);
    dfs_paths::path::join(dir, &[&name[..end], suffix].concat())
}

fn sync_dir(dir: &File) -> io::Result<()> {
    if rustix::fs::fcntl_getfl(dir)?.contains(rustix::fs::OFlags::PATH) {
        // The descriptor of an unreadable directory cannot be flushed by itself.
        rustix::fs::sync();
        return Ok(());
    }
    dir.sync_all()
}

/// Sets the modification time.
pub fn set_mtime(path: &Path, time: Timestamp) -> io::Result<()> {
    let time = TimeSpec::new(time.seconds, i64::from(time.nanos));
    let follow = UtimensatFlags::FollowSymlink;
    Ok(utimensat(AT_FDCWD, path, &TimeSpec::UTIME_OMIT, &time, follow)?)
}

/// Renames `from` to `to`. Fails with `AlreadyExists` if `to` exists.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    Ok(renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE)?)
}

/// Swaps two names atomically.
pub fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    Ok(renameat2(AT_FDCWD, one, AT_FDCWD, other, RenameFlags::RENAME_EXCHANGE)?)
}

/// The type of a local entry; `None` for special files.
pub fn kind(meta: &Metadata) -> Option<Kind> {
    let kinds = [(meta.is_file(), Kind::File), (meta.is_dir(), Kind::Directory)];
    let others = [(meta.is_symlink(), Kind::Symlink)];
    kinds.into_iter().chain(others).find(|(is_it, _)| *is_it).map(|(_, kind)| kind)
}

/// Whether an error means that the path does not exist.
pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// A `/proc/self/fd` path to a name in an open directory.
pub fn proc_path(dir: &File, name: &OsStr) -> PathBuf {
    Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name)
}

fn open_dir(path: &Path) -> io::Result<File> {
    let open = |more: OFlag| {
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | more;
        OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)
    };
    match open(OFlag::empty()) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => open(OFlag::O_PATH),
        opened => opened,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_never_reached_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        std::fs::create_dir_all(dir.join("d/e")).unwrap();
        std::fs::write(dir.join("d/e/f"), "x").unwrap();
        std::os::unix::fs::symlink("d", dir.join("l")).unwrap();
        let root = Root::open(dir).unwrap();
        let meta =
            |path: &[u8]| root.locate(path).unwrap().and_then(|location| location.meta().unwrap());
        assert!(meta(b"d/e/f").is_some_and(|meta| meta.is_file()));
        assert!(meta(b"l").is_some_and(|meta| meta.is_symlink()));
        assert!(root.locate(b"l/e/f").unwrap().is_none());
        assert!(root.locate(b"d/e/f/g").unwrap().is_none());
        assert!(meta(b"d/x").is_none());
        let location = root.locate(b"d/e/f").unwrap().unwrap();
        let stamp = Stamp::of(&location.meta().unwrap().unwrap());
        let kept =
            SyncedAttrs { mode: 0o600, mtime: Timestamp { seconds: -3, nanos: 7 }, xattrs: 0 };
        assert!(location.set_attrs(kept, None, &stamp).unwrap());
        assert!(!location.set_attrs(kept, None, &stamp).unwrap(), "the stamp has changed");
        let meta = location.meta().unwrap().unwrap();
        assert_eq!((meta.mode() & 0o777, Stamp::of(&meta).mtime), (0o600, kept.mtime));
    }
}
