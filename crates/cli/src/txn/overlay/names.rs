//! Operations on the names in the overlay. The kernel has checked permissions and file types.
//!
//! Each operation stages its inodes first and then changes only memory, so a failure changes
//! nothing that the command can see.

use super::inodes::{Entry, Overlay, set_times};
use dfs_core::attr::S_ISGID;
use dfs_core::limits::NAME_MAX;
use rustix::fs::{FileType, RenameFlags, Timespec, UTIME_NOW, UTIME_OMIT};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

/// A directory's inode number, and a name in it.
pub type Name<'a> = (u64, &'a OsStr);

/// The inode number and type of each name in a directory.
pub type Listing = BTreeMap<OsString, (u64, FileType)>;

impl Overlay {
    /// The inode that has a name.
    pub fn lookup(&mut self, name: Name) -> io::Result<u64> {
        self.entry(name)?.ino.ok_or(Errno::NOENT.into())
    }

    /// The names in a directory, without `.` and `..`.
    pub fn list(&self, dir: u64) -> io::Result<Listing> {
        let (inode, mut listing) = (self.inode(dir)?, Listing::new());
        if let Some(origin) = &inode.origin {
            self.locate(dir)?;
            for entry in std::fs::read_dir(self.lower.join(origin))? {
                let entry = entry?;
                let ino = std::os::unix::fs::DirEntryExt::ino(&entry);
                listing.insert(entry.file_name(), (ino, kind_of(entry.file_type()?)));
            }
        }
        for (name, entry) in &inode.entries {
            match entry.ino {
                Some(ino) => listing.insert(name.clone(), (ino, self.inode(ino)?.kind)),
                None => listing.remove(name),
            };
        }
        Ok(listing)
    }

    /// Creates a file of the type in `mode`. `target` is that of a symbolic link.
    pub fn create(&mut self, name: Name, mut mode: u32, target: &Path) -> io::Result<u64> {
        let (old, kind) = (self.free_entry(name)?, FileType::from_raw_mode(mode));
        self.touch(name.0)?;
        if kind.is_dir() {
            mode |= self.inode(name.0)?.staged_mode.unwrap_or_default() & S_ISGID;
        }
        let ino = self.allocate(kind, mode, target)?;
        self.replace(name, old, Some(ino))?;
        Ok(ino)
    }

    /// Gives a file another name.
    pub fn link(&mut self, ino: u64, name: Name) -> io::Result<()> {
        let old = self.free_entry(name)?;
        self.copy_up(ino)?;
        self.touch(name.0)?;
        self.replace(name, old, Some(ino))
    }

    /// Removes a file or an empty directory.
    pub fn remove(&mut self, name: Name) -> io::Result<()> {
        let old = self.entry(name)?;
        self.require_empty(old.ino.ok_or(Errno::NOENT)?)?;
        self.touch(name.0)?;
        self.replace(name, old, None)
    }

    /// Renames as renameat2(2) does.
    pub fn rename(&mut self, from: Name, to: Name, flags: RenameFlags) -> io::Result<()> {
        if !(RenameFlags::NOREPLACE | RenameFlags::EXCHANGE).contains(flags) {
            return Err(Errno::INVAL.into());
        }
        let (source, target) = (self.entry(from)?, self.entry(to)?);
        let moved = source.ino.ok_or(Errno::NOENT)?;
        let mut moved_back = None;
        match target.ino {
            None if flags.contains(RenameFlags::EXCHANGE) => return Err(Errno::NOENT.into()),
            None => {}
            Some(_) if flags.contains(RenameFlags::NOREPLACE) => return Err(Errno::EXIST.into()),
            Some(ino) if ino == moved => return Ok(()),
            Some(ino) if flags.contains(RenameFlags::EXCHANGE) => {
                self.copy_up(ino)?;
                moved_back = Some(ino);
            }
            Some(ino) => self.require_empty(ino)?,
        }
        self.copy_up(moved)?;
        self.touch(from.0)?;
        self.touch(to.0)?;
        self.replace(to, target, Some(moved))?;
        self.replace(from, source, moved_back)
    }

    /// The current state of a name.
    fn entry(&mut self, (dir, name): Name) -> io::Result<Entry> {
        if name.len() > NAME_MAX {
            return Err(Errno::NAMETOOLONG.into());
        }
        let dir = self.inode(dir)?;
        if let Some(entry) = dir.entries.get(name) {
            return Ok(*entry);
        }
        let ino = match dir.origin.as_ref().map(|origin| origin.join(name)) {
            Some(origin) => self.discover(&origin)?,
            None => None,
        };
        Ok(Entry { ino, hides_lower: ino.is_some() })
    }

    fn free_entry(&mut self, name: Name) -> io::Result<Entry> {
        Some(self.entry(name)?).filter(|entry| entry.ino.is_none()).ok_or(Errno::EXIST.into())
    }

    fn require_empty(&self, ino: u64) -> io::Result<()> {
        if self.inode(ino)?.kind.is_dir() && !self.list(ino)?.is_empty() {
            return Err(Errno::NOTEMPTY.into());
        }
        Ok(())
    }

    /// Stages a directory whose names are about to change, and updates its modification time.
    fn touch(&mut self, dir: u64) -> io::Result<()> {
        let [omit, now] = [UTIME_OMIT, UTIME_NOW].map(|tv_nsec| Timespec { tv_sec: 0, tv_nsec });
        set_times(&self.copy_up(dir)?, omit, now)
    }

    /// Points a name, whose state is `old`, to another inode or to none.
    fn replace(&mut self, (dir, name): Name, old: Entry, ino: Option<u64>) -> io::Result<()> {
        for (ino, change) in [(old.ino, -1), (ino, 1)] {
            if let Some(ino) = ino {
                self.inode_mut(ino)?.added_links += change;
            }
        }
        let entries = &mut self.inode_mut(dir)?.entries;
        if ino.is_some() || old.hides_lower {
            entries.insert(name.into(), Entry { ino, ..old });
        } else {
            // A whiteout would remove a file that another client has created under this name.
            entries.remove(name);
        }
        Ok(())
    }
}

fn kind_of(kind: std::fs::FileType) -> FileType {
    use std::os::unix::fs::FileTypeExt;
    let kinds = [
        (kind.is_dir(), FileType::Directory),
        (kind.is_symlink(), FileType::Symlink),
        (kind.is_fifo(), FileType::Fifo),
        (kind.is_socket(), FileType::Socket),
        (kind.is_char_device(), FileType::CharacterDevice),
        (kind.is_block_device(), FileType::BlockDevice),
    ];
    kinds.into_iter().find(|(is_it, _)| *is_it).map_or(FileType::RegularFile, |(_, kind)| kind)
}
