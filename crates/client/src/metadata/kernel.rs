//! Tracks what the kernel has cached, for how long, and what it must invalidate.

use super::cache::Cache;
use super::entries::{Dir, Node, Reported};
use super::names::Entry;
use super::table::Table;
use super::{Key, Metadata, Stale, Target};
use crate::kernel::StaleEntry;
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::Key as Promise;
use dfs_core::limits::PATH_COMPONENTS;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino};
use dfs_proto::v1;
use dfs_proto::v1::inval_item::What;
use std::time::Duration;

/// Names that are remembered after the promise on their directory was broken.
const EVICTED_MAX: usize = 16_384;

/// The target of a name, if it was ever reported to the kernel.
fn reported(nodes: &Table<Node>, entry: &Entry) -> Option<Reported> {
    let Some(Target::Present(ino)) = entry.target else { return None };
    (entry.kernel_until > BootTime::default()).then(|| {
        let attr = nodes.peek(&ino).and_then(|node| node.attr.clone());
        let is_dir = attr.as_ref().map_or(entry.is_directory, |attr| attr.kind == Kind::Directory);
        Reported { directory: is_dir.then_some(ino), attr }
    })
}

impl Cache {
    /// The target of a name as last reported to the kernel, even if the promise has ended. Older
    /// records follow.
    fn last_reported(&self, dir: Ino, name: &Name) -> impl Iterator<Item = Reported> + use<> {
        let among = |nodes: &Table<Node>, dirs: &Table<Dir>| {
            reported(nodes, dirs.peek(&dir)?.names.get(name)?)
        };
        let is_absent = || {
            let entry = self.dirs.peek(&dir).and_then(|known| known.names.get(name));
            entry.is_some_and(|entry| entry.target == Some(Target::Absent))
        };
        let evicted = self.evicted.peek(&(dir, name.clone())).filter(|_| !is_absent()).cloned();
        let before = self.before.as_ref().and_then(|(nodes, dirs)| among(nodes, dirs));
        [among(&self.nodes, &self.dirs), evicted, before].into_iter().flatten()
    }

    /// Before a push drops directories, remembers their names that the kernel knows, so that a
    /// later move or removal of one is still passed on.
    pub(super) fn remember_reported_names(&mut self, push: &v1::Inval) {
        for what in push.items.iter().filter_map(|item| item.what.as_ref()) {
            let What::DirAll(dir) = *what else { continue };
            for (name, entry) in self.dirs.peek(&Ino(dir)).iter().flat_map(|known| &*known.names) {
                if let Some(target) = reported(&self.nodes, entry) {
                    self.evicted.put((Ino(dir), name.clone()), target);
                }
            }
        }
        self.limit_evicted();
    }

    /// The same for the subdirectories of a directory that has left the cache.
    pub(super) fn remember_subdirectories(&mut self, dir: Ino, known: &Dir) {
        for (name, entry) in known.names.iter().filter(|(_, entry)| entry.is_directory) {
            if let Some(target) = reported(&self.nodes, entry) {
                self.evicted.put((dir, name.clone()), target);
            }
        }
        self.limit_evicted();
    }

    fn limit_evicted(&mut self) {
        while self.evicted.len() > EVICTED_MAX {
            self.evicted.pop_lru();
        }
    }

    /// If a promise is being released, makes an invalidation wait until the kernel has dropped what
    /// it covered, and returns true.
    pub(super) fn include_released(&self, promise: Promise, stale: &mut Stale) -> bool {
        let is_released = self.releases.pending.contains(&promise);
        if is_released {
            stale.released(promise);
        }
        is_released
    }

    /// Makes the kernel look up the names of `dir` again, if a lookup is the only check of the
    /// directory's search permission.
    pub(super) fn expire_names(&mut self, dir: Ino, now: BootTime, stale: &mut Stale) {
        let known = self.names_need_attr.then(|| self.dirs.peek_mut(&dir)).flatten();
        for (name, entry) in known.into_iter().flat_map(|known| known.names.iter_mut()) {
            if entry.kernel_until > now && !std::mem::replace(&mut entry.is_expired, true) {
                let name = name.clone();
                stale.entries.push(StaleEntry { dir, name, deleted: None, lapsed: true });
            }
        }
    }

    pub(super) fn share_attr(&mut self, ino: Ino, until: BootTime) -> Option<Attr> {
        if self.hidden(&Key::Attr(ino)) {
            return None;
        }
        let node = self.nodes.get_mut(&ino)?;
        let attr = node.attr.clone()?;
        node.kernel_until = node.kernel_until.max(until);
        Some(attr)
    }

    /// Everything the kernel may still have cached after `now`.
    pub(super) fn kernel_view(&self, now: BootTime) -> Stale {
        let mut stale = Stale::default();
        let nodes = self.nodes.iter().filter(|(_, node)| node.kernel_until > now);
        stale.attrs.extend(nodes.map(|(ino, _)| *ino));
        for (dir, known) in self.dirs.iter() {
            stale.listings.extend(known.in_kernel.then_some(*dir));
            known.names.iter().for_each(|(name, entry)| stale.entry(*dir, name, entry, now));
        }
        self.releases.pending.iter().for_each(|promise| stale.released(*promise));
        stale.entries.iter_mut().for_each(|entry| entry.lapsed = true);
        stale
    }
}

impl Metadata {
    /// From now on, expires the kernel's names of a directory with the promise on its attributes.
    pub(crate) fn tie_names_to_attributes(&self) {
        self.cache().names_need_attr = true;
    }

    /// The same for a directory whose permissions this client has changed.
    pub(crate) fn expire_names(&self, dir: Ino) -> Vec<StaleEntry> {
        let (now, mut stale) = (self.clock.now(), Stale::default());
        self.cache().expire_names(dir, now, &mut stale);
        stale.entries
    }

    /// Whether the kernel may cache this listing, which must be current. If so, it is invalidated
    /// when another client changes it.
    pub fn share_listing(&self, dir: Ino, id: u64) -> bool {
        let cache = &mut *self.cache();
        let present = cache.listing(dir).is_some_and(|listing| listing.id == id);
        if let Some(known) = cache.dirs.get_mut(&dir).filter(|_| present) {
            known.in_kernel = true;
        }
        present
    }

    /// Whether the kernel may cache for `ttl` that the name leads to `target`.
    pub fn share_name(&self, dir: Ino, name: &Name, target: Target, ttl: Duration) -> bool {
        let until = self.clock.now() + ttl;
        let cache = &mut *self.cache();
        if cache.name(dir, name) != Some(target) {
            return false;
        }
        cache.set_name(dir, name, Some(target));
        let entry = cache.dirs.get_or_default(dir).names.get_or_default(name);
        if let Target::Present(ino) = target
            && let Some(attr) = cache.nodes.peek(&ino).and_then(|node| node.attr.as_ref())
        {
            entry.is_directory = attr.kind == Kind::Directory;
        }
        (entry.kernel_until, entry.is_expired) = (entry.kernel_until.max(until), false);
        true
    }

    /// Records the new name of a local rename, which the kernel caches for at most `ttl`. Returns
    /// false if it must be invalidated now, because no promise covers it.
    pub fn moved_in_kernel(&self, dir: Ino, name: &Name, ttl: Duration) -> bool {
        let until = self.clock.now() + ttl;
        let cache = &mut *self.cache();
        let entry = cache.dirs.peek_mut(&dir).and_then(|dir| dir.names.get_mut(name));
        let known = entry.filter(|entry| entry.target.is_some());
        let is_known = known.is_some();
        if let Some(entry) = known {
            (entry.kernel_until, entry.is_expired) = (entry.kernel_until.max(until), false);
        }
        is_known
    }

    /// Records that an earlier daemon has reported `ino` under this name.
    pub(crate) fn inherit_directory(&self, dir: Ino, name: Name, ino: Ino) {
        self.record_location(dir, &name, Target::Present(ino));
        self.cache().evicted.put((dir, name), Reported { directory: Some(ino), attr: None });
    }

    /// Whether the kernel got every name on the path of `dir` under a promise that still holds, so
    /// that it will follow their moves. This counts as a use of them.
    pub(crate) fn keep_path(&self, dir: Ino) -> bool {
        let cache = &mut *self.cache();
        let root = cache.locations.root;
        let parent = |dir: &Ino| {
            cache.nodes.promote(dir);
            let (parent, name) = cache.location(*dir)?.clone();
            let entry = cache.dirs.get(&parent)?.names.get(&name)?;
            let is_reported = entry.kernel_until > BootTime::default();
            (is_reported && entry.inode() == Some(*dir)).then_some(parent)
        };
        std::iter::successors(Some(dir), parent).take(PATH_COMPONENTS).any(|dir| dir == root)
    }

    /// The target of a name as last reported to the kernel.
    pub fn reported_name(&self, dir: Ino, name: &Name) -> Option<Attr> {
        self.cache().last_reported(dir, name).find_map(|target| target.attr)
    }

    /// Whether that target is a directory.
    pub(crate) fn is_reported_directory(&self, dir: Ino, name: &Name) -> bool {
        self.cache().last_reported(dir, name).next().is_some_and(|it| it.directory.is_some())
    }

    /// Returns the surviving directories that the kernel knows by a name that another client is
    /// about to change, and all names about to change.
    pub fn reported_directories(&self, push: &v1::Inval) -> (Vec<Ino>, Vec<(Ino, Name)>) {
        let cache = self.cache();
        let (mut all, mut removed) = (Vec::new(), Vec::new());
        for what in push.items.iter().filter_map(|item| item.what.as_ref()) {
            match what {
                What::DirNames(v1::DirNames { ino, names }) => {
                    let names = names.iter().filter_map(|name| Name::new(name).ok());
                    all.extend(names.map(|name| (Ino(*ino), name)));
                }
                What::Nlink0(ino) => removed.push(Ino(*ino)),
                _ => {}
            }
        }
        let reported = all.iter().filter_map(|(dir, name)| cache.last_reported(*dir, name).next());
        let directories = reported.filter_map(|target| target.directory);
        let found = directories.filter(|ino| !removed.contains(ino)).collect();
        (found, all)
    }
}

impl Stale {
    fn released(&mut self, promise: Promise) {
        match promise {
            Promise::Attr(ino) => self.attrs.push(ino),
            // The listing is queued behind the evicted names.
            Promise::Dir(dir) => self.listings.push(dir),
        }
    }

    pub(super) fn attr(&mut self, ino: Ino, node: &Node, now: BootTime) {
        if node.kernel_until > now {
            self.attrs.push(ino);
        }
    }

    pub(super) fn entry(&mut self, dir: Ino, name: &Name, entry: &Entry, now: BootTime) {
        if entry.kernel_until > now {
            self.changed(dir, name);
        }
    }

    pub(crate) fn changed(&mut self, dir: Ino, name: &Name) {
        self.entries.push(StaleEntry { dir, name: name.clone(), deleted: None, lapsed: false });
    }
}

#[cfg(test)]
mod tests {
    use super::super::plain_attr;
    use super::super::tests::{name, promised};
    use super::*;
    use crate::clock::ManualClock;
    use std::sync::Arc;
    use std::time::Duration;

    /// The kernel renames an entry without a lookup and keeps its old TTL.
    #[test]
    fn regression_renamed_entry_is_invalidated_when_it_changes_elsewhere() {
        let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)));
        let (stamp, dir, ttl) = (metadata.stamp(), Ino(5), Duration::from_secs(10));
        let push = |seq| {
            let names = vec![name(1).as_bytes().to_vec().into()];
            let what = v1::inval_item::What::DirNames(v1::DirNames { ino: dir.0, names });
            metadata.push(&v1::Inval { seq, items: vec![v1::InvalItem { what: Some(what) }] })
        };
        metadata.store_name(stamp, &promised(1), dir, &name(1), Target::Present(Ino(7)));
        assert!(push(2).is_empty(), "the kernel never asked for it");
        assert!(!metadata.moved_in_kernel(dir, &name(1), ttl), "the name is not cached");
        metadata.store_name(stamp, &promised(3), dir, &name(1), Target::Present(Ino(8)));
        assert!(metadata.moved_in_kernel(dir, &name(1), ttl));
        assert_eq!(push(4).entries.len(), 1);
    }

    #[test]
    fn names_expire_once_with_the_attributes_of_their_directory_if_they_are_tied() {
        let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)));
        let (stamp, dir, target) = (metadata.stamp(), Ino(5), Target::Present(Ino(7)));
        let share = || assert!(metadata.share_name(dir, &name(1), target, Duration::from_secs(10)));
        let push = |seq| {
            let items = vec![v1::InvalItem { what: Some(What::Attr(dir.0)) }];
            metadata.push(&v1::Inval { seq, items }).entries
        };
        metadata.store_name(stamp, &promised(1), dir, &name(1), target);
        share();
        assert_eq!(push(2), []);
        metadata.tie_names_to_attributes();
        let expired = [StaleEntry { dir, name: name(1), deleted: None, lapsed: true }];
        assert_eq!((push(3), push(4)), (expired.to_vec(), Vec::new()));
        share();
        assert_eq!(push(5), expired);
    }

    /// The kernel may cache no names of a busy directory, but it still holds their inodes.
    #[test]
    fn regression_directory_is_known_by_a_name_without_a_lifetime() {
        let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::from_secs(100))));
        let (stamp, dir, inside) = (metadata.stamp(), Ino(5), Ino(7));
        metadata.store_attr(stamp, &promised(1), plain_attr(inside, Kind::Directory));
        metadata.store_name(stamp, &promised(1), dir, &name(1), Target::Present(inside));
        let names = vec![name(1).as_bytes().to_vec().into()];
        let what = Some(What::DirNames(v1::DirNames { ino: dir.0, names }));
        let push = v1::Inval { seq: 2, items: vec![v1::InvalItem { what }] };
        assert!(metadata.reported_directories(&push).0.is_empty(), "the kernel never asked for it");
        assert!(metadata.share_name(dir, &name(1), Target::Present(inside), Duration::ZERO));
        assert_eq!(metadata.reported_directories(&push).0, [inside]);
        assert!(metadata.push(&push).is_empty(), "nothing to invalidate");
    }

    #[test]
    fn regression_directory_is_followed_after_its_attributes_were_invalidated() {
        for is_evicted in [false, true] {
            let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::from_secs(100))));
            let (stamp, dir, inside) = (metadata.stamp(), Ino(5), Ino(7));
            metadata.store_attr(stamp, &promised(1), plain_attr(inside, Kind::Directory));
            metadata.store_name(stamp, &promised(1), dir, &name(1), Target::Present(inside));
            let ttl = Duration::from_secs(10);
            assert!(metadata.share_name(dir, &name(1), Target::Present(inside), ttl));
            let push =
                |seq, what| v1::Inval { seq, items: vec![v1::InvalItem { what: Some(what) }] };
            metadata.push(&push(2, What::Attr(inside.0)));
            if is_evicted {
                metadata.push(&push(3, What::DirAll(dir.0)));
            }
            let names = vec![name(1).as_bytes().to_vec().into()];
            let moved = push(4, What::DirNames(v1::DirNames { ino: dir.0, names }));
            assert_eq!(metadata.reported_directories(&moved).0, [inside]);
            assert_eq!(metadata.push(&moved).entries.len(), 1, "watchers learn of the change");
        }
    }
}
