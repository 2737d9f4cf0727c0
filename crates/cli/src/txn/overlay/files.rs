//! Operations on the data and attributes of inodes. The kernel has checked permissions.
//!
//! The first change copies a file up, not its opening. File handles have no state of their own, so
//! those that were open before then see the copy.

use super::inodes::{Overlay, open_lower, set_times};
use crate::txn::upper;
use dfs_core::attr::MODE_MASK;
use dfs_paths::{local, xattrs};
use rustix::fs::{Access, FallocateFlags, Mode, Timespec, UTIME_OMIT, XattrFlags};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

/// Most bytes of the value of an extended attribute (Linux `XATTR_SIZE_MAX`).
const VALUE_MAX: usize = 65_536;

/// The attributes of an inode. The other fields take precedence over `meta`.
pub struct Attributes {
    pub meta: Metadata,
    pub mode: u32,
    pub links: u64,
    pub gid: u32,
    /// Whether other clients can change them.
    pub is_lower: bool,
}

/// The attributes to change.
pub struct AttributeChange {
    pub mode: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<Timespec>,
    pub mtime: Option<Timespec>,
}

impl Overlay {
    pub fn attributes(&self, ino: u64) -> io::Result<Attributes> {
        let inode = self.inode(ino)?;
        let meta = match &inode.lower_file {
            Some(file) => file.metadata()?,
            None => self.locate(ino)?.1,
        };
        let (mode, links, gid) = match inode.staged_mode {
            Some(mode) => (mode, inode.links(), local::group()),
            None => {
                let links = if inode.added_links == 0 { meta.nlink() } else { inode.links() };
                (meta.mode() & MODE_MASK, links, self.group_of_lower(ino, &meta))
            }
        };
        Ok(Attributes { meta, mode, links, gid, is_lower: inode.staged_mode.is_none() })
    }

    /// The user namespace maps only the user's primary group, so the kernel would deny reads that
    /// another group or an ACL allows. Such a file appears in the primary group, unless it is the
    /// user's own: programs would then pass that group on to the file's replacement.
    fn group_of_lower(&self, ino: u64, meta: &Metadata) -> u32 {
        let is_readable = |(path, _)| rustix::fs::access::<PathBuf>(path, Access::READ_OK).is_ok();
        let needs_group = meta.uid() != local::user() && meta.mode() & Mode::ROTH.bits() == 0;
        if needs_group && self.locate(ino).is_ok_and(is_readable) {
            return local::group();
        }
        meta.gid()
    }

    pub fn set_attributes(&mut self, ino: u64, change: &AttributeChange) -> io::Result<()> {
        let staged = self.copy_up_with(ino, change.size != Some(0))?;
        if let Some(size) = change.size {
            self.writable(ino)?.set_len(size)?;
        }
        if let Some(mode) = change.mode {
            if self.inode(ino)?.kind.is_symlink() {
                return Err(Errno::NOTSUP.into());
            }
            // Updates `ctime`.
            rustix::fs::chmod(&staged, Mode::RWXU)?;
            self.inode_mut(ino)?.staged_mode = Some(mode & MODE_MASK);
        }
        let omit = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
        set_times(&staged, change.atime.unwrap_or(omit), change.mtime.unwrap_or(omit))
    }

    pub fn read_link(&self, ino: u64) -> io::Result<PathBuf> {
        self.locate(ino)?.0.read_link()
    }

    /// Adds a file handle.
    pub fn open(&mut self, ino: u64, for_reading: bool) -> io::Result<()> {
        if self.inode(ino)?.staged_mode.is_none() {
            let (path, _) = self.locate(ino)?;
            if for_reading && self.inode(ino)?.lower_file.is_none() {
                self.inode_mut(ino)?.lower_file = Some(open_lower(&path, ino)?);
            }
        }
        self.inode_mut(ino)?.handles += 1;
        Ok(())
    }

    /// Removes a file handle.
    pub fn release(&mut self, ino: u64) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        inode.handles = inode.handles.saturating_sub(1);
        inode.lower_file.take_if(|_| inode.handles == 0);
    }

    /// Returns fewer than `len` bytes only at the end of the file.
    pub fn read(&self, ino: u64, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let file = match &self.inode(ino)?.lower_file {
            Some(file) => file,
            None => &File::open(self.locate(ino)?.0)?,
        };
        let (mut data, mut filled) = (vec![0; len], 0);
        while filled < len {
            match file.read_at(&mut data[filled..], offset + filled as u64)? {
                0 => break,
                more => filled += more,
            }
        }
        data.truncate(filled);
        Ok(data)
    }

    pub fn write(&mut self, ino: u64, offset: u64, data: &[u8]) -> io::Result<()> {
        self.writable(ino)?.write_all_at(data, offset)
    }

    /// Writes pages that a program has changed through a mapping.
    pub fn write_back(&mut self, ino: u64, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write(ino, offset, data).map_err(|error| {
            self.writeback_error.get_or_insert(error);
            Errno::IO.into()
        })
    }

    pub fn fallocate(&mut self, ino: u64, mode: u32, offset: u64, len: u64) -> io::Result<()> {
        let mode = FallocateFlags::from_bits_retain(mode);
        Ok(rustix::fs::fallocate(self.writable(ino)?, mode, offset, len)?)
    }

    fn writable(&mut self, ino: u64) -> io::Result<File> {
        File::options().write(true).open(self.copy_up(ino)?)
    }

    pub fn xattr(&self, ino: u64, name: &OsStr) -> io::Result<Vec<u8>> {
        require_supported(name)?;
        let mut value = vec![0; VALUE_MAX];
        let len = rustix::fs::lgetxattr(self.locate(ino)?.0, name, &mut value[..])?;
        value.truncate(len);
        Ok(value)
    }

    /// The names of the extended attributes, each followed by a zero byte.
    pub fn xattr_names(&self, ino: u64) -> io::Result<Vec<u8>> {
        let names = xattrs::read(&self.locate(ino)?.0)?.into_iter().map(|(name, _)| name);
        let names = names.filter(|name| !upper::is_mark(name));
        Ok(names.flat_map(|name| name.into_iter().chain([0])).collect())
    }

    pub fn set_xattr(
        &mut self,
        ino: u64,
        name: &OsStr,
        value: &[u8],
        flags: u32,
    ) -> io::Result<()> {
        require_supported(name)?;
        let flags = XattrFlags::from_bits_retain(flags);
        Ok(rustix::fs::lsetxattr(self.copy_up(ino)?, name, value, flags)?)
    }

    pub fn remove_xattr(&mut self, ino: u64, name: &OsStr) -> io::Result<()> {
        require_supported(name)?;
        Ok(rustix::fs::lremovexattr(self.copy_up(ino)?, name)?)
    }
}

/// Refuses the extended attributes that a commit would drop.
fn require_supported(name: &OsStr) -> io::Result<()> {
    let name = name.as_bytes();
    if name.starts_with(b"user.") && !upper::is_mark(name) {
        return Ok(());
    }
    Err(Errno::NOTSUP.into())
}
