//! The inodes of the overlay, and copy-up.
//!
//! An inode of the lower layer keeps its inode number, so all names of a file share one [`Inode`].
//! Its first change copies it to the staging directory, where the number is its name.

use dfs_core::attr::MODE_MASK;
use dfs_paths::{local, xattrs};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps};
use rustix::io::Errno;
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// The number of the top directory, which FUSE prescribes.
pub const TOP: u64 = 1;
/// The first number of a new inode. Those of the lower layer are smaller.
const FIRST_NEW: u64 = 1 << 52;
/// The size of one read during copy-up.
const COPY_BYTES: usize = 1 << 20;

/// The lower layer, merged with the changes of a command.
pub struct Overlay {
    /// The directory that the overlay covers.
    pub lower: PathBuf,
    /// The upper layer, which is empty until the export.
    pub upper: PathBuf,
    /// Holds the staged inodes.
    pub staging: PathBuf,
    /// The inodes that the command has changed or that the kernel refers to, by number.
    pub inodes: HashMap<u64, Inode>,
    /// The first error in writing back a mapped page. No program may have seen it.
    pub writeback_error: Option<io::Error>,
    /// The device of the lower layer.
    device: u64,
    next_ino: u64,
}

/// A file of any type.
pub struct Inode {
    pub kind: FileType,
    /// Its path in the lower layer, which renames by the command do not change; `None` if new.
    pub origin: Option<PathBuf>,
    /// The permissions, once it is staged. The staged file itself is always open to its owner.
    pub staged_mode: Option<u32>,
    /// The number of its names in the lower layer, or 1 for a directory.
    pub lower_links: u64,
    /// The number of names that the command has added, minus those that it has removed.
    pub added_links: i64,
    /// The names in a staged directory that take precedence over the lower layer.
    pub entries: BTreeMap<OsString, Entry>,
    /// The kernel's reference count.
    pub lookups: u64,
    /// The number of open file handles.
    pub handles: u64,
    /// The lower file while it is open, because another client can remove its name.
    pub lower_file: Option<File>,
}

/// A name in a staged directory.
#[derive(Clone, Copy)]
pub struct Entry {
    /// `None` if the name is removed.
    pub ino: Option<u64>,
    /// Whether the lower layer had the name when the command first changed it.
    pub hides_lower: bool,
}

impl Inode {
    fn new(kind: FileType) -> Inode {
        Inode {
            kind,
            origin: None,
            staged_mode: None,
            lower_links: 0,
            added_links: 0,
            entries: BTreeMap::new(),
            lookups: 0,
            handles: 0,
            lower_file: None,
        }
    }

    /// The number of its names.
    pub fn links(&self) -> u64 {
        self.lower_links.saturating_add_signed(self.added_links)
    }

    /// Whether it is a file of the lower layer with several names, not all of which are known.
    pub fn has_unknown_names(&self) -> bool {
        self.kind.is_file() && self.lower_links > 1
    }

    fn is_changed(&self) -> bool {
        self.staged_mode.is_some() || self.added_links != 0
    }
}

impl Overlay {
    /// An overlay without changes. The top directory has the permissions of `upper`.
    pub fn new(lower: &Path, upper: &Path, staging: &Path) -> io::Result<Overlay> {
        let top = Inode {
            origin: Some(PathBuf::new()),
            staged_mode: Some(upper.metadata()?.mode() & MODE_MASK),
            lower_links: 1,
            ..Inode::new(FileType::Directory)
        };
        // Staged files must not inherit a group.
        rustix::fs::chmod(staging, Mode::RWXU)?;
        let staged_top = staging.join(TOP.to_string());
        create(&staged_top, FileType::Directory, Path::new(""))?;
        let meta = lower.metadata()?;
        copy_times(&meta, &staged_top)?;
        Ok(Overlay {
            lower: lower.into(),
            upper: upper.into(),
            staging: staging.into(),
            inodes: HashMap::from([(TOP, top)]),
            writeback_error: None,
            device: meta.dev(),
            next_ino: FIRST_NEW,
        })
    }

    pub fn inode(&self, ino: u64) -> io::Result<&Inode> {
        self.inodes.get(&ino).ok_or(Errno::STALE.into())
    }

    pub fn inode_mut(&mut self, ino: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&ino).ok_or(Errno::STALE.into())
    }

    /// The path that an inode has once it is staged.
    pub fn staged(&self, ino: u64) -> PathBuf {
        self.staging.join(ino.to_string())
    }

    /// The path and attributes of the staged or else the lower file. If another client has moved
    /// the latter, the error is `ESTALE`, which makes the kernel look up the path again.
    pub fn locate(&self, ino: u64) -> io::Result<(PathBuf, Metadata)> {
        let inode = self.inode(ino)?;
        let (None, Some(origin)) = (inode.staged_mode, &inode.origin) else {
            return Ok((self.staged(ino), self.staged(ino).symlink_metadata()?));
        };
        let path = self.lower.join(origin);
        match if_present(path.symlink_metadata())? {
            Some(meta) if (meta.dev(), meta.ino()) == (self.device, ino) => Ok((path, meta)),
            _ => Err(Errno::STALE.into()),
        }
    }

    /// Adds the inode at a path of the lower layer to the table, and returns its number.
    pub fn discover(&mut self, origin: &Path) -> io::Result<Option<u64>> {
        if origin.as_os_str().is_empty() {
            return Ok(Some(TOP));
        }
        let Some(meta) = if_present(self.lower.join(origin).symlink_metadata())? else {
            return Ok(None);
        };
        if meta.dev() != self.device || !(TOP + 1..FIRST_NEW).contains(&meta.ino()) {
            return Err(Errno::OVERFLOW.into());
        }
        let kind = FileType::from_raw_mode(meta.mode());
        let inode = self.inodes.entry(meta.ino()).or_insert_with(|| Inode::new(kind));
        if !inode.is_changed() {
            inode.origin = Some(origin.into());
            inode.lower_links = if meta.is_dir() { 1 } else { meta.nlink() };
        } else if meta.is_dir() && inode.origin.as_deref() != Some(origin) {
            // Another client has moved it, and a directory must not have two names.
            return Err(Errno::STALE.into());
        }
        Ok(Some(meta.ino()))
    }

    /// Stages a new inode, which has no name yet. `target` is that of a symbolic link.
    pub fn allocate(&mut self, kind: FileType, mode: u32, target: &Path) -> io::Result<u64> {
        let ino = self.next_ino;
        self.next_ino += 1;
        create(&self.staged(ino), kind, target)?;
        self.inodes.insert(ino, Inode { staged_mode: Some(mode & MODE_MASK), ..Inode::new(kind) });
        Ok(ino)
    }

    /// Stages an inode and its ancestors, and returns the staged path.
    pub fn copy_up(&mut self, ino: u64) -> io::Result<PathBuf> {
        self.copy_up_with(ino, true)
    }

    /// Like [`Overlay::copy_up`], but truncates a file that is not staged yet unless `data` is set.
    pub fn copy_up_with(&mut self, ino: u64, data: bool) -> io::Result<PathBuf> {
        let (inode, staged) = (self.inode(ino)?, self.staged(ino));
        let (None, Some(origin)) = (inode.staged_mode, inode.origin.clone()) else {
            return Ok(staged);
        };
        let has_one_place = inode.links() > 0 && !inode.has_unknown_names();
        let (lower, meta) = self.locate(ino)?;
        if (meta.uid(), meta.gid()) != (local::user(), local::group()) {
            // The commit would take the owner of the copy for a change.
            return Err(Errno::PERM.into());
        }
        let mut place = None;
        if let (Some(dir), Some(name), true) = (origin.parent(), origin.file_name(), has_one_place)
        {
            let dir = self.discover(dir)?.ok_or(Errno::STALE)?;
            self.copy_up(dir)?;
            place = Some((dir, name));
        }
        copy(&lower, &meta, &staged, data).inspect_err(|_| discard(&staged))?;
        let inode = self.inode_mut(ino)?;
        (inode.staged_mode, inode.lower_file) = (Some(meta.mode() & MODE_MASK), None);
        if let Some((dir, name)) = place {
            let entry = Entry { ino: Some(ino), hides_lower: true };
            self.inode_mut(dir)?.entries.entry(name.into()).or_insert(entry);
        }
        Ok(staged)
    }

    /// Drops references of the kernel, and then the inode unless it records a change.
    pub fn forget(&mut self, ino: u64, lookups: u64) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        inode.lookups = inode.lookups.saturating_sub(lookups);
        // Copy-up can reach a removed directory as the ancestor of an origin.
        let is_lower_dir = inode.kind.is_dir() && inode.origin.is_some();
        let is_gone = inode.links() == 0 && !is_lower_dir;
        if inode.lookups == 0 && (is_gone || !inode.is_changed()) {
            if inode.staged_mode.is_some() {
                discard(&self.staged(ino));
            }
            self.inodes.remove(&ino);
        }
    }
}

/// Opens the lower file `ino` for reading. Unlike [`File::open`], a signal can interrupt it.
pub fn open_lower(path: &Path, ino: u64) -> io::Result<File> {
    // Another client may have replaced the file with a FIFO.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if file.metadata()?.ino() == ino { Ok(file) } else { Err(Errno::STALE.into()) }
}

/// Sets the access and modification times, without following a symbolic link.
pub fn set_times(path: &Path, last_access: Timespec, mtime: Timespec) -> io::Result<()> {
    let times = Timestamps { last_access, last_modification: mtime };
    Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Gives a file the times of `meta`.
pub fn copy_times(meta: &Metadata, to: &Path) -> io::Result<()> {
    let atime = Timespec { tv_sec: meta.atime(), tv_nsec: meta.atime_nsec() };
    set_times(to, atime, Timespec { tv_sec: meta.mtime(), tv_nsec: meta.mtime_nsec() })
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

fn create(path: &Path, kind: FileType, target: &Path) -> io::Result<()> {
    match kind {
        FileType::Symlink => return symlink(target, path),
        FileType::Directory => rustix::fs::mkdir(path, Mode::RWXU)?,
        FileType::RegularFile | FileType::Fifo | FileType::Socket => {
            rustix::fs::mknodat(CWD, path, kind, Mode::RWXU, 0)?;
        }
        _ => return Err(Errno::PERM.into()),
    }
    // The umask may have removed permissions.
    Ok(rustix::fs::chmod(path, Mode::RWXU)?)
}

fn copy(from: &Path, meta: &Metadata, to: &Path, data: bool) -> io::Result<()> {
    let target = if meta.is_symlink() { from.read_link()? } else { PathBuf::new() };
    create(to, FileType::from_raw_mode(meta.mode()), &target)?;
    if meta.is_file() && data {
        let mut source = open_lower(from, meta.ino())?;
        let mut copy = File::options().write(true).open(to)?;
        // `io::copy` would retry a read that Ctrl-C has interrupted.
        let mut buffer = vec![0; COPY_BYTES];
        while let len @ 1.. = source.read(&mut buffer)? {
            copy.write_all(&buffer[..len])?;
        }
    }
    if meta.is_file() || meta.is_dir() {
        let mut all = xattrs::read(from)?;
        all.retain(|(name, _)| !crate::txn::upper::is_mark(name));
        xattrs::add(to, &all)?;
    }
    copy_times(meta, to)
}

/// Removes a staged file. After a failure it only takes space until the transaction ends.
fn discard(path: &Path) {
    let _ = std::fs::remove_file(path).or_else(|_| std::fs::remove_dir(path));
}
