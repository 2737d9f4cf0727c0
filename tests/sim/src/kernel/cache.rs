//! What the kernel knows, as plain state.

use dfs_client::vfs::Entry;
use dfs_core::attr::Kind;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{BootTime, Ino};
use std::collections::BTreeMap;
use std::time::Duration;

/// Bytes of a page.
pub const PAGE: u64 = 4096;
/// For [`Cache::set_attr`]: the answer to a change is believed, whatever came since it was asked for.
pub const ANYHOW: u64 = u64::MAX;

/// See the module.
#[derive(Default)]
pub struct Cache {
    names: BTreeMap<(Ino, Name), Dentry>,
    inodes: BTreeMap<Ino, Inode>,
    /// Raised by an epoch notification: names told before have to be looked up anew.
    pub epoch: u64,
    /// Raised by whatever makes attributes void that were asked for before.
    pub changes: u64,
    /// What that was when inodes were let go of last.
    shrunk: u64,
}

/// Where a name leads, or that it leads nowhere.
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
    /// Of what the file system has answered.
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
    /// A program has stored into the first page through this handle, which is not written back yet.
    dirty: Option<u64>,
    /// Of a directory, if it was read to its end.
    listing: Option<Listing>,
    /// Raised by whatever makes a listing void that is being read.
    listed: u64,
}

/// The names of a directory and where they lead.
pub type Listing = BTreeMap<String, Ino>;

impl Cache {
    /// Of a mount: its root is there from the beginning.
    pub fn of(root: Ino) -> Cache {
        let mut cache = Cache::default();
        cache.inodes.insert(root, Inode { is_dir: true, ..Inode::default() });
        cache
    }

    /// What a name is known to lead to, if nobody has to be asked.
    pub fn name(&self, dir: Ino, name: &Name, now: BootTime) -> Option<Option<Ino>> {
        let dentry = self.names.get(&(dir, name.clone()))?;
        (dentry.until > now && dentry.epoch == self.epoch).then_some(dentry.ino)
    }

    /// A name was answered, of which the file system was asked at `epoch`.
    pub fn set_name(&mut self, dir: Ino, name: &Name, dentry: Dentry) {
        self.names.insert((dir, name.clone()), dentry);
    }

    /// The kernel throws a name away.
    pub fn forget_name(&mut self, dir: Ino, name: &Name) {
        self.names.remove(&(dir, name.clone()));
    }

    /// A rename has moved what is known of a name, with its lifetime.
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

    /// Attributes that were asked for at `asked` of [`Cache::changes`]. False: something has made them void
    /// since then, so they are left; but an inode that is new takes what there is, for once if it may be one
    /// that the kernel let go of since then.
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

    /// The attributes, if nobody has to be asked.
    pub fn stat(&self, ino: Ino, now: BootTime) -> Option<Stat> {
        self.inodes.get(&ino).filter(|inode| inode.until > now).map(|inode| inode.stat)
    }

    /// The size as it was told last.
    pub fn last_size(&self, ino: Ino) -> u64 {
        self.inodes.get(&ino).map_or(0, |inode| inode.stat.size)
    }

    /// Attributes are void. False: there is no such inode.
    pub fn forget_attr(&mut self, ino: Ino) -> bool {
        self.changes += 1;
        let Some(inode) = self.inodes.get_mut(&ino) else { return false };
        inode.changed = self.changes;
        inode.until = BootTime::default();
        true
    }

    /// A write has ended at `end`, or the file was cut there.
    pub fn written(&mut self, ino: Ino, end: u64, cut: bool) {
        self.forget_attr(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.stat.size = if cut { end } else { end.max(inode.stat.size) };
        }
    }

    /// A page, if it is there.
    pub fn page(&self, ino: Ino, number: u64) -> Option<Vec<u8>> {
        self.inodes.get(&ino)?.pages.get(&number).cloned()
    }

    /// A page was read that was asked for at `asked` of [`Cache::changes`]. A short one says where the file
    /// ends, unless something has made that void (`fuse_short_read`).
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

    /// A program stores over the beginning of a page that it has mapped. False: the page is gone.
    pub fn store(&mut self, ino: Ino, fh: u64, bytes: &[u8]) -> bool {
        let Some(inode) = self.inodes.get_mut(&ino) else { return false };
        let Some(page) = inode.pages.get_mut(&0) else { return false };
        assert!(page.len() >= bytes.len(), "a program knows how long its mapping is");
        page[..bytes.len()].copy_from_slice(bytes);
        inode.dirty = Some(fh);
        true
    }

    /// What has to be written back, up to the end of the file, and through which handle.
    pub fn take_dirty(&mut self, ino: Ino) -> Option<(u64, Vec<u8>)> {
        let inode = self.inodes.get_mut(&ino)?;
        let fh = inode.dirty.take()?;
        let mut page = inode.pages.get(&0)?.clone();
        page.truncate(inode.stat.size as usize);
        Some((fh, page))
    }

    /// A program here has changed a name in a directory.
    pub fn dir_changed(&mut self, dir: Ino) {
        self.forget_attr(dir);
        self.forget_listing(dir);
    }

    /// What was read of a directory is void.
    pub fn forget_listing(&mut self, dir: Ino) {
        if let Some(inode) = self.inodes.get_mut(&dir) {
            (inode.listing, inode.listed) = (None, inode.listed + 1);
        }
    }

    /// What is kept of a directory, and the number that [`set_listing`](Cache::set_listing) asks for.
    pub fn listing(&self, dir: Ino) -> (Option<Listing>, u64) {
        self.inodes.get(&dir).map_or((None, 0), |inode| (inode.listing.clone(), inode.listed))
    }

    /// A directory was read to its end, with [`listing`](Cache::listing) asked before.
    pub fn set_listing(&mut self, dir: Ino, listing: Listing, listed: u64) {
        if let Some(inode) = self.inodes.get_mut(&dir).filter(|inode| inode.listed == listed) {
            inode.listing = Some(listing);
        }
    }

    /// Memory is short: lets go of names and pages, and of the files that are not in use. Answers which those
    /// are. Directories stay: programs work in them.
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

    /// Pages are void that have a byte in this range, and with them what was read of a directory.
    pub fn forget_pages(&mut self, ino: Ino, range: Range) {
        self.forget_listing(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.pages.retain(|number, _| {
                !(number * PAGE < range.end && (number + 1) * PAGE > range.start)
            });
        }
    }
}

/// A name that was found, or not, with its lifetime.
pub fn dentry(ino: Option<Ino>, now: BootTime, ttl: Duration, epoch: u64) -> Dentry {
    Dentry { ino, until: now + ttl, epoch }
}
