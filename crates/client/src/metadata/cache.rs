//! The metadata cache's state, including what the kernel may have cached. No clock and no locks.

use super::capacity::{Capacity, Size};
use super::demand::Demand;
use super::entries::{Dir, Node, Reported};
use super::listing::{Edit, Listing};
use super::locations::Locations;
use super::long_listing;
use super::recent::RecentChanges;
use super::releases::Releases;
use super::table::{HeapSize, Table};
use super::unconfirmed::UnconfirmedChanges;
use super::unfinished::Unfinished;
use super::upkeep::Upkeep;
use super::{Key, PromiseSeq, RequestStamp, Stale, Target, Xattrs};
use dfs_core::attr::Attr;
use dfs_core::callback::Key as Promise;
use dfs_core::history::SNAPSHOTS_DIR;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino, Seq};
use lru::LruCache;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A local removal drops a longer listing, since searching it costs more than fetching it again.
const SEARCHED_MAX: usize = 4096;

/// Attributes and names cached under callback promises, in LRU order.
pub(super) struct Cache {
    pub(super) nodes: Table<Node>,
    pub(super) dirs: Table<Dir>,
    /// The most recently used `nodes` and `dirs` when all promises were last dropped.
    pub(super) before: Option<(Table<Node>, Table<Dir>)>,
    /// The names that the kernel knows in directories whose promise was broken.
    pub(super) evicted: LruCache<(Ino, Name), Reported>,
    pub(super) demand: Demand,
    pub(super) capacity: Capacity,
    pub(super) upkeep: Upkeep,
    pub(super) recent: RecentChanges,
    pub(super) era: u64,
    /// Keys touched by running local changes.
    changing: HashMap<Key, usize>,
    /// Local changes that the server has not seen yet.
    pub(super) unconfirmed: UnconfirmedChanges,
    pub(super) unfinished: Unfinished,
    pub(super) releases: Releases,
    pub(super) locations: Locations,
    /// The kernel keeps the names of a directory only while its attributes are promised.
    pub(super) names_need_attr: bool,
}

impl Cache {
    pub(super) fn new(capacity: Capacity) -> Cache {
        Cache {
            nodes: Table::default(),
            dirs: Table::default(),
            before: None,
            evicted: LruCache::unbounded(),
            demand: Demand::new(),
            capacity,
            upkeep: Upkeep::default(),
            recent: RecentChanges::default(),
            era: 0,
            changing: HashMap::new(),
            unconfirmed: UnconfirmedChanges::default(),
            unfinished: Unfinished::default(),
            releases: Releases::default(),
            locations: Locations::new(),
            names_need_attr: false,
        }
    }

    pub(super) fn size(&mut self) -> Size {
        let bytes = self.nodes.bytes() + self.dirs.bytes();
        Size { bytes, promises: self.nodes.len() + self.dirs.len() }
    }

    // Lookups.

    /// The directory and the name by which an inode was last seen.
    pub(super) fn location(&self, ino: Ino) -> Option<&(Ino, Name)> {
        self.locations.get(ino).or_else(|| self.nodes.peek(&ino)?.location.as_ref())
    }

    pub(super) fn hidden(&self, key: &Key) -> bool {
        !self.changing.is_empty() && self.changing.contains_key(key)
    }

    pub(super) fn attr(&mut self, ino: Ino) -> Option<&Attr> {
        if self.hidden(&Key::Attr(ino)) {
            return None;
        }
        self.nodes.get(&ino)?.attr.as_ref()
    }

    pub(super) fn xattrs(&mut self, ino: Ino) -> Option<Arc<Xattrs>> {
        let hidden = self.hidden(&Key::Attr(ino));
        self.nodes.get(&ino).filter(|_| !hidden)?.xattrs.clone()
    }

    pub(super) fn name(&mut self, dir: Ino, name: &Name) -> Option<Target> {
        if !self.changing.is_empty() && self.hidden(&Key::Name(dir, name.clone())) {
            return None;
        }
        let dir = self.dirs.get(&dir)?;
        match dir.names.get(name) {
            Some(entry) => entry.target,
            // It exists without being listed.
            None if name.as_bytes() == SNAPSHOTS_DIR.as_bytes() => None,
            None => dir.has_all_names.then_some(Target::Absent),
        }
    }

    pub(super) fn listing(&mut self, dir: Ino) -> Option<Listing> {
        if self
            .dirs
            .peek(&dir)
            .is_some_and(|known| long_listing::has_lost_attrs(&self.nodes, known))
        {
            // The listing and its attributes are fetched again together.
            self.drop_listing(dir);
        }
        let hidden = self.hidden(&Key::Listing(dir));
        self.dirs.get(&dir).filter(|_| !hidden)?.listing.clone()
    }

    /// See [`Metadata::relied_on`](super::Metadata::relied_on).
    pub(super) fn relied_on(&self) -> (Vec<Ino>, Vec<Ino>) {
        // The promise of a delegated directory covers the inodes private to it.
        let private =
            |ino, node: &Node| node.home.is_some_and(|(dir, _)| self.is_private(dir, ino));
        let known = self.nodes.iter().filter(|(_, node)| node.attr.is_some());
        let attrs = known.filter(|(ino, node)| !private(**ino, node)).map(|(ino, _)| *ino);
        let has_names = |dir: &Dir| dir.names.values().any(|entry| entry.target.is_some());
        let dirs = self.dirs.iter().filter(|(_, dir)| dir.has_all_names || has_names(dir));
        (attrs.collect(), dirs.map(|(ino, _)| *ino).collect())
    }

    // Replies to reads.

    /// Whether a promise that was requested at `stamp` has not been dropped or released since.
    pub(super) fn is_current(&self, stamp: RequestStamp, promise: Promise) -> bool {
        stamp.era == self.era && self.releases.allows(promise, stamp.confirmations)
    }

    /// The same for both promises on an inode. The release of either can end its delegation.
    pub(super) fn are_current(&self, stamp: RequestStamp, ino: Ino) -> bool {
        self.is_current(stamp, Promise::Attr(ino)) && self.is_current(stamp, Promise::Dir(ino))
    }

    /// A promise, unless there is no room to keep what is promised.
    pub(super) fn admit(&mut self, promised: bool, as_of: u64) -> PromiseSeq {
        PromiseSeq((promised && self.capacity.admits(self.size())).then_some(Seq(as_of)))
    }

    /// Whether a reply about `key` may be kept. `promise`: the key whose promise covers it.
    fn keeps(&self, stamp: RequestStamp, promised: PromiseSeq, key: &Key, promise: &Key) -> bool {
        promised.0.is_some_and(|as_of| {
            self.is_current(stamp, promise.promise())
                && self.recent.allows(key, as_of)
                && self.recent.allows(promise, as_of)
                && !self.has_unconfirmed(key)
        })
    }

    /// Keeps attributes if that is safe. Returns those to use: the cached ones if they are newer.
    pub(super) fn store_attr(
        &mut self,
        stamp: RequestStamp,
        promised: PromiseSeq,
        attr: Attr,
    ) -> Attr {
        let key = Key::Attr(attr.ino);
        if let Some(cached) = self.nodes.peek(&attr.ino).and_then(|node| node.attr.as_ref())
            && (cached.attr_ver > attr.attr_ver || self.unconfirmed.pending.has(attr.ino))
        {
            return cached.clone();
        }
        if self.keeps(stamp, promised, &key, &key) {
            let node = self.nodes.get_or_default(attr.ino);
            if node.attr.as_ref().is_none_or(|old| old.attr_ver != attr.attr_ver) {
                node.xattrs = None;
            }
            node.attr = Some(attr.clone());
        }
        attr
    }

    pub(super) fn store_xattrs(
        &mut self,
        stamp: RequestStamp,
        promised: PromiseSeq,
        attr: Attr,
        xattrs: Arc<Xattrs>,
    ) {
        let (ino, ver) = (attr.ino, attr.attr_ver);
        let key = Key::Attr(ino);
        self.store_attr(stamp, promised, attr);
        if self.keeps(stamp, promised, &key, &key)
            && let Some(node) = self.nodes.get_mut(&ino)
            && node.attr.as_ref().is_some_and(|attr| attr.attr_ver == ver)
        {
            node.xattrs = Some(xattrs);
        }
    }

    pub(super) fn store_name(
        &mut self,
        stamp: RequestStamp,
        promised: PromiseSeq,
        dir: Ino,
        name: &Name,
        target: Target,
    ) {
        let key = Key::Name(dir, name.clone());
        if self.keeps(stamp, promised, &key, &Key::Dir(dir)) {
            self.set_name(dir, name, Some(target));
        }
    }

    pub(super) fn store_listing(
        &mut self,
        stamp: RequestStamp,
        promised: PromiseSeq,
        dir: Ino,
        listing: Listing,
    ) {
        if !self.keeps(stamp, promised, &Key::Listing(dir), &Key::Dir(dir)) {
            return;
        }
        for item in listing.items.iter() {
            self.set_name(dir, &item.name, Some(Target::Present(item.ino)));
        }
        let known = self.dirs.get_or_default(dir);
        if known.names.len() > listing.items.len() {
            // Names that the listing does not have do not exist.
            let listed: HashSet<&Name> = listing.items.iter().map(|item| &item.name).collect();
            for (_, entry) in known.names.iter_mut().filter(|(name, _)| !listed.contains(name)) {
                entry.target = Some(Target::Absent);
            }
        }
        known.names_only = long_listing::lacks_attrs(&self.nodes, &listing.items);
        (known.complete_at, known.has_all_names) = (Some(listing.dir_ver), true);
        (known.listing, known.local_from, known.relistings) = (Some(listing), None, 0);
        self.promote_ancestors(dir);
    }

    /// The kernel walks through the ancestors of a directory in use without any request.
    pub(super) fn promote_ancestors(&mut self, dir: Ino) {
        for ancestor in Vec::from_iter(self.ancestors(dir)) {
            self.dirs.promote(&ancestor);
        }
    }

    /// A name whose state is unknown and a complete listing exclude each other.
    pub(super) fn set_name(&mut self, dir: Ino, name: &Name, target: Option<Target>) {
        let known = self.dirs.get_or_default(dir);
        if target.is_none() {
            known.end_listing();
        }
        if target.is_some() || known.has_all_names || known.names.contains_key(name) {
            known.names.get_or_default(name).target = target;
        }
        if known.names.needs_pruning() || known.heap_bytes() > self.capacity.directory_max() {
            self.upkeep.crowded.insert(dir);
        }
        if let Some(Target::Present(ino)) = target
            && let Some(node) = self.nodes.peek_mut(&ino)
            && node.location.as_ref().is_none_or(|known| (known.0, &known.1) != (dir, name))
        {
            node.location = Some((dir, name.clone()));
        }
    }

    // Local changes.

    pub(super) fn begin(&mut self, keys: &[Key]) {
        for key in keys {
            *self.changing.entry(key.clone()).or_default() += 1;
        }
    }

    pub(super) fn end(&mut self, keys: &[Key]) {
        for key in keys {
            let running = self.changing.get_mut(key).expect("the change was begun");
            *running -= 1;
            if *running == 0 {
                self.changing.remove(key);
            }
        }
    }

    /// Invalidates replies older than a local change, as an invalidation would. A reply with the
    /// change's own sequence number includes it.
    pub(super) fn changed_here(&mut self, key: Key, as_of: Seq) {
        self.recent.raise(key, Seq(as_of.0.saturating_sub(1)));
    }

    pub(super) fn own_attr(&mut self, stamp: RequestStamp, as_of: Seq, promised: bool, attr: Attr) {
        let (ino, key) = (attr.ino, Key::Attr(attr.ino));
        self.changed_here(key.clone(), as_of);
        self.upkeep.removed.extend((attr.nlink == 0).then_some(ino));
        let newer = |old: &Attr| old.attr_ver > attr.attr_ver;
        if self.nodes.peek(&ino).and_then(|node| node.attr.as_ref()).is_some_and(newer) {
            return;
        }
        // The promise in the reply to a change covers only inodes that have a name.
        let promised = promised && attr.nlink > 0;
        if self.keeps(stamp, PromiseSeq(promised.then_some(as_of)), &key, &key) {
            let node = self.nodes.get_or_default(ino);
            // A change of a name affects no extended attribute.
            let known = node.attr.as_ref().map(Attr::own_version);
            node.xattrs.take_if(|_| known != Some(attr.own_version()));
            node.attr = Some(attr);
        } else {
            self.forget(&key);
        }
    }

    /// Stores the attributes of a directory whose names changed locally. An earlier promise stays
    /// (PROTOCOL H8) even if the reply grants none.
    pub(super) fn own_dir(&mut self, stamp: RequestStamp, as_of: Seq, promised: bool, attr: Attr) {
        let known = self.nodes.peek(&attr.ino).is_some_and(|node| node.attr.is_some());
        self.own_attr(stamp, as_of, promised || known, attr);
    }

    pub(super) fn own_name(
        &mut self,
        stamp: RequestStamp,
        as_of: Seq,
        promised: bool,
        dir: Ino,
        name: &Name,
        target: Option<Target>,
    ) {
        let key = Key::Name(dir, name.clone());
        self.changed_here(key.clone(), as_of);
        let kept = self.keeps(stamp, PromiseSeq(promised.then_some(as_of)), &key, &Key::Dir(dir));
        if kept || self.dirs.contains(&dir) {
            self.set_name(dir, name, target.filter(|_| kept));
        }
    }

    /// A name of `dir` changed here as `edit` says, which moved the directory to `dir_ver`.
    pub(super) fn own_listing(&mut self, as_of: Seq, dir: Ino, dir_ver: u64, edit: &Edit) {
        self.changed_here(Key::Listing(dir), as_of);
        let allowed = self.recent.allows(&Key::Listing(dir), as_of);
        self.edit_listing(allowed, dir, dir_ver, edit);
    }

    /// Applies a change to a listing if `allowed`; otherwise drops the listing.
    pub(super) fn edit_listing(&mut self, allowed: bool, dir: Ino, dir_ver: u64, edit: &Edit) {
        let Some(known) = self.dirs.get_mut(&dir) else { return };
        // The names stay complete if only their order is too costly to maintain.
        let follows = |old: &u64| allowed && old + 1 == dir_ver && *edit != Edit::Unknown;
        // A gap in the versions that no invalidation has announced may hide any name.
        known.has_all_names &= known.complete_at.as_ref().map_or(*edit != Edit::Unknown, follows);
        known.complete_at = known.complete_at.filter(follows).map(|_| dir_ver);
        let bound = if matches!(edit, Edit::Added(..)) { usize::MAX } else { SEARCHED_MAX };
        let old = known.listing.take().filter(|l| allowed && l.items.len() <= bound);
        known.listing = old.and_then(|listing| listing.after(edit, dir_ver));
        let chosen = known.listing.as_ref().and_then(|listing| listing.cookie_of(edit));
        known.local_from = known.local_from.into_iter().chain(chosen).min();
    }

    /// Drops the cached value of a key, but keeps the promise and the kernel's cache time.
    pub(super) fn forget(&mut self, key: &Key) {
        match key {
            Key::Attr(ino) => {
                if let Some(node) = self.nodes.get_mut(ino) {
                    (node.attr, node.xattrs) = (None, None);
                }
            }
            Key::Name(dir, name) => {
                self.drop_listing(*dir);
                if self.dirs.contains(dir) {
                    self.set_name(*dir, name, None);
                }
            }
            Key::Listing(dir) => self.drop_listing(*dir),
            Key::Dir(dir) => {
                self.drop_listing(*dir);
                if let Some(dir) = self.dirs.get_mut(dir) {
                    dir.names.iter_mut().for_each(|(_, entry)| entry.target = None);
                }
            }
        }
    }

    /// Drops a listing and the knowledge that all other names are absent.
    pub(super) fn drop_listing(&mut self, dir: Ino) {
        if let Some(dir) = self.dirs.get_mut(&dir) {
            dir.end_listing();
            dir.has_all_names = false;
        }
    }

    // Invalidations.

    /// Attributes of `ino` change at `seq`; the promise is used up.
    pub(super) fn push_attr(&mut self, ino: Ino, seq: Seq, now: BootTime, stale: &mut Stale) {
        self.recent.raise(Key::Attr(ino), seq);
        self.include_released(Promise::Attr(ino), stale);
        self.expire_names(ino, now, stale);
        let Some(node) = self.nodes.pop(&ino) else { return };
        stale.attr(ino, &node, now);
        if let Some((dir, name)) = node.location.filter(|_| self.locations.get(ino).is_none()) {
            self.locations.record_location(dir, &name, ino);
        }
    }

    /// Names of `dir` change at `seq`; the promise stays.
    pub(super) fn push_names(
        &mut self,
        dir: Ino,
        names: &[Name],
        seq: Seq,
        now: BootTime,
        stale: &mut Stale,
    ) {
        self.recent.raise(Key::Listing(dir), seq);
        self.demand.changed_elsewhere(now, dir);
        if let Some(known) = self.dirs.get_mut(&dir) {
            known.end_listing();
            stale.listings.extend(std::mem::take(&mut known.in_kernel).then_some(dir));
        }
        let is_released = self.include_released(Promise::Dir(dir), stale);
        for name in names {
            self.recent.raise(Key::Name(dir, name.clone()), seq);
            let cached = self.dirs.get_mut(&dir).and_then(|known| known.names.remove(name));
            match (self.evicted.pop(&(dir, name.clone())), cached) {
                (Some(_), _) => stale.changed(dir, name),
                (None, Some(entry)) => stale.entry(dir, name, &entry, now),
                (None, None) if is_released => stale.changed(dir, name),
                (None, None) => {}
            }
            if self.dirs.contains(&dir) {
                self.set_name(dir, name, None);
            }
        }
    }

    /// Everything about the names of `dir` changes at `seq`; the promise is used up.
    pub(super) fn push_dir(&mut self, dir: Ino, seq: Seq, now: BootTime, stale: &mut Stale) {
        self.recent.raise(Key::Dir(dir), seq);
        self.recent.raise(Key::Listing(dir), seq);
        self.include_released(Promise::Dir(dir), stale);
        let first = stale.entries.len();
        self.pop_dir(dir, now, stale);
        // Most of the names are unchanged, and programs may be working below them.
        stale.entries[first..].iter_mut().for_each(|entry| entry.lapsed = true);
    }

    pub(super) fn pop_dir(&mut self, dir: Ino, now: BootTime, stale: &mut Stale) -> Option<Dir> {
        let known = self.dirs.pop(&dir)?;
        stale.listings.extend(known.in_kernel.then_some(dir));
        known.names.iter().for_each(|(name, entry)| stale.entry(dir, name, entry, now));
        Some(known)
    }

    /// Drops all promises up to `seq`. Returns what the kernel may still cache after `now`.
    pub(super) fn push_all(&mut self, seq: Seq, now: BootTime) -> Stale {
        self.recent.raise_floor(seq);
        self.clear(now)
    }

    /// Drops all promises, including those in replies in flight. The history of changes is reset
    /// too: only those replies needed it, and a new server may use lower sequence numbers.
    pub(super) fn next_era(&mut self, now: BootTime) -> Stale {
        self.era += 1;
        self.recent = RecentChanges::default();
        self.clear(now)
    }

    fn clear(&mut self, now: BootTime) -> Stale {
        let stale = self.kernel_view(now);
        let (nodes, dirs) = (std::mem::take(&mut self.nodes), std::mem::take(&mut self.dirs));
        if dirs.len() > 0 {
            self.before = Some((nodes, dirs));
        }
        stale
    }
}
