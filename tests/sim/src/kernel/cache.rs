//! The kernel's caches, as plain state.

use dfs_client::vfs::Entry;
use dfs_core::attr::Kind;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{BootTime, Ino};
use std::collections::BTreeMap;
use std::time::Duration;

/// Bytes of a page.
pub const PAGE: u64 = 4096;
/// For [`Cache::set_attr`]: the reply to a change is accepted despite any later invalidation.
pub const ANYHOW: u64 = u64::MAX;

/// The dentry, attribute, page and directory caches of one mount.
#[derive(Default)]
pub struct Cache {
    names: BTreeMap<(Ino, Name), Dentry>,
    inodes: BTreeMap<Ino, Inode>,
    /// Incremented by an epoch notification; older dentries must be looked up again.
    pub epoch: u64,
    /// Incremented by everything that invalidates attributes requested earlier.
    pub changes: u64,
    /// The value of `changes` when inodes were last evicted.
    shrunk: u64,
}

/// A positive or negative directory entry.
#[derive(Clone, Copy, Debug)]
pub struct Dentry {
    pub ino: Option<Ino>,
    pub until: BootTime,
    pub epoch: u64,
}

/// What stat(2) shows of an inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    pub ino: Ino,
    pub size: u64,
    pub mode: u32,
    pub links: u32,
}

impl Stat {
    /// Converts a reply of the file system.
    pub fn of(entry: &Entry) -> Stat {
        let attr = &entry.attr;
        Stat { ino: attr.ino, size: attr.size, mode: attr.mode, links: attr.nlink }
    }
}

#[derive(Debug, Default)]
struct Inode {
    is_dir: bool,
    stat: Stat,
    until: BootTime,
    /// [`Cache::changes`] of the last change.
    changed: u64,
    pages: BTreeMap<u64, Vec<u8>>,
    /// The handle through which the first page was dirtied, until it is written back.
    dirty: Option<u64>,
    /// The entries of a directory that was read to its end.
    listing: Option<Listing>,
    /// Incremented by everything that invalidates a listing in progress.
    listed: u64,
}

/// The names in a directory, with their inodes.
pub type Listing = BTreeMap<String, Ino>;

impl Cache {
    /// The cache of a new mount, which has only its root inode.
    pub fn of(root: Ino) -> Cache {
        let mut cache = Cache::default();
        cache.inodes.insert(root, Inode { is_dir: true, ..Inode::default() });
        cache
    }

    /// The cached result of a lookup, if it is still valid.
    pub fn name(&self, dir: Ino, name: &Name, now: BootTime) -> Option<Option<Ino>> {
        let dentry = self.names.get(&(dir, name.clone()))?;
        (dentry.until > now && dentry.epoch == self.epoch).then_some(dentry.ino)
    }

    /// Caches the result of a lookup.
    pub fn set_name(&mut self, dir: Ino, name: &Name, dentry: Dentry) {
        self.names.insert((dir, name.clone()), dentry);
    }

    /// Drops a dentry.
    pub fn forget_name(&mut self, dir: Ino, name: &Name) {
        self.names.remove(&(dir, name.clone()));
    }

    /// Moves a dentry with its lifetime, after a rename.
    pub fn move_name(&mut self, from: (Ino, &Name), to: (Ino, &Name)) {
        match self.names.remove(&(from.0, from.1.clone())) {
            Some(dentry) => _ = self.names.insert((to.0, to.1.clone()), dentry),
            None => self.forget_name(to.0, to.1),
        }
    }

    /// Whether the kernel has an inode.
    pub fn has(&self, ino: Ino) -> bool {
        self.inodes.contains_key(&ino)
    }

    /// Caches attributes that were requested at `asked` of [`Cache::changes`]. Returns false, and
    /// ignores them, if they were invalidated since. A new inode always takes them, but without a
    /// lifetime if it may have been evicted since the request.
    pub fn set_attr(&mut self, entry: &Entry, asked: u64, now: BootTime) -> bool {
        let changes = self.changes + 1;
        let is_new = !self.has(entry.attr.ino);
        let inode = self.inodes.entry(entry.attr.ino).or_default();
        if !is_new && inode.changed > asked {
            return false;
        }
        self.changes = changes;
        inode.changed = changes;
        inode.until = match is_new && self.shrunk > asked {
            true => BootTime::default(),
            false => now + entry.ttl,
        };
        inode.is_dir = entry.attr.kind == Kind::Directory;
        if std::mem::replace(&mut inode.stat, Stat::of(entry)).size != entry.attr.size {
            inode.pages.clear();
        }
        true
    }

    /// The cached attributes, if they are still valid.
    pub fn stat(&self, ino: Ino, now: BootTime) -> Option<Stat> {
        self.inodes.get(&ino).filter(|inode| inode.until > now).map(|inode| inode.stat)
    }

    /// The last known size.
    pub fn last_size(&self, ino: Ino) -> u64 {
        self.inodes.get(&ino).map_or(0, |inode| inode.stat.size)
    }

    /// Invalidates the attributes. Returns false if the inode is not cached.
    pub fn forget_attr(&mut self, ino: Ino) -> bool {
        self.changes += 1;
        let Some(inode) = self.inodes.get_mut(&ino) else { return false };
        inode.changed = self.changes;
        inode.until = BootTime::default();
        true
    }

    /// Updates the size after a write that ended at `end`, or a truncation to it (`cut`).
    pub fn written(&mut self, ino: Ino, end: u64, cut: bool) {
        self.forget_attr(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.stat.size = if cut { end } else { end.max(inode.stat.size) };
        }
    }

    /// A cached page.
    pub fn page(&self, ino: Ino, number: u64) -> Option<Vec<u8>> {
        self.inodes.get(&ino)?.pages.get(&number).cloned()
    }

    /// Caches a page that was requested at `asked` of [`Cache::changes`]. A short page sets the
    /// file size, unless the attributes were invalidated since (`fuse_short_read`).
    pub fn set_page(&mut self, ino: Ino, number: u64, bytes: Vec<u8>, asked: u64) {
        let end = number * PAGE + bytes.len() as u64;
        let is_short = (bytes.len() as u64) < PAGE;
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        inode.pages.insert(number, bytes);
        if is_short && inode.changed <= asked && end < inode.stat.size {
            self.changes += 1;
            (inode.changed, inode.stat.size) = (self.changes, end);
        }
    }

    /// Writes to the start of a mapped page. Returns false if the page is not cached.
    pub fn store(&mut self, ino: Ino, fh: u64, bytes: &[u8]) -> bool {
        let Some(inode) = self.inodes.get_mut(&ino) else { return false };
        let Some(page) = inode.pages.get_mut(&0) else { return false };
        assert!(page.len() >= bytes.len(), "a program knows how long its mapping is");
        page[..bytes.len()].copy_from_slice(bytes);
        inode.dirty = Some(fh);
        true
    }

    /// Takes the dirty page, truncated to the file size, and the handle to write it back through.
    pub fn take_dirty(&mut self, ino: Ino) -> Option<(u64, Vec<u8>)> {
        let inode = self.inodes.get_mut(&ino)?;
        let fh = inode.dirty.take()?;
        let mut page = inode.pages.get(&0)?.clone();
        page.truncate(inode.stat.size as usize);
        Some((fh, page))
    }

    /// Invalidates a directory after a local program changed one of its entries.
    pub fn dir_changed(&mut self, dir: Ino) {
        self.forget_attr(dir);
        self.forget_listing(dir);
    }

    /// Invalidates the cached listing of a directory.
    pub fn forget_listing(&mut self, dir: Ino) {
        if let Some(inode) = self.inodes.get_mut(&dir) {
            (inode.listing, inode.listed) = (None, inode.listed + 1);
        }
    }

    /// The cached listing of a directory, and the generation for
    /// [`set_listing`](Cache::set_listing).
    pub fn listing(&self, dir: Ino) -> (Option<Listing>, u64) {
        self.inodes.get(&dir).map_or((None, 0), |inode| (inode.listing.clone(), inode.listed))
    }

    /// Caches a complete listing, if the generation from [`listing`](Cache::listing) is still
    /// current.
    pub fn set_listing(&mut self, dir: Ino, listing: Listing, listed: u64) {
        if let Some(inode) = self.inodes.get_mut(&dir).filter(|inode| inode.listed == listed) {
            inode.listing = Some(listing);
        }
    }

    /// Simulates memory pressure: evicts dentries, pages and unused files, and returns the evicted
    /// inodes. Directories stay, because programs work in them.
    pub fn shrink(&mut self, is_used: impl Fn(Ino) -> bool) -> Vec<Ino> {
        self.changes += 1;
        self.shrunk = self.changes;
        let leaves =
            |(ino, inode): (&Ino, &Inode)| (!inode.is_dir && !is_used(*ino)).then_some(*ino);
        let left: Vec<Ino> = self.inodes.iter().filter_map(leaves).collect();
        self.inodes.retain(|ino, _| !left.contains(ino));
        self.names.retain(|_, dentry| dentry.ino.is_some_and(|ino| self.inodes.contains_key(&ino)));
        for inode in self.inodes.values_mut().filter(|inode| inode.dirty.is_none()) {
            inode.pages.clear();
            inode.listing = None;
        }
        left
    }

    /// Invalidates the pages that overlap this range, and the listing of a directory.
    pub fn forget_pages(&mut self, ino: Ino, range: Range) {
        self.forget_listing(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.pages.retain(|number, _| {
                !(number * PAGE < range.end && (number + 1) * PAGE > range.start)
            });
        }
    }
}

/// A positive or negative dentry with its lifetime.
pub fn dentry(ino: Option<Ino>, now: BootTime, ttl: Duration, epoch: u64) -> Dentry {
    Dentry { ino, until: now + ttl, epoch }
}
