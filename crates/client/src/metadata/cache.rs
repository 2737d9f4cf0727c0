//! The metadata cache's state, including what the kernel may have cached. No clock and no locks.

use super::demand::Demand;
use super::entries::{Dir, Entry, Node, Reported};
use super::listing::{Edit, LISTING_MAX, Listing};
use super::long_listing::{self, Headroom};
use super::recent::RecentChanges;
use super::unconfirmed::UnconfirmedChanges;
use super::{Key, PromiseSeq, RequestStamp, Stale, Target, Xattrs};
use dfs_core::attr::Attr;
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
    pub(super) nodes: LruCache<Ino, Node>,
    pub(super) dirs: LruCache<Ino, Dir>,
    /// `nodes` and `dirs` as they were when all promises were last dropped.
    pub(super) before: Option<(LruCache<Ino, Node>, LruCache<Ino, Dir>)>,
    /// The names that the kernel knows in directories whose promise was broken.
    pub(super) evicted: LruCache<(Ino, Name), Reported>,
    pub(super) demand: Demand,
    /// Sum of the weights of `dirs`.
    pub(super) weight: usize,
    pub(super) headroom: Headroom,
    pub(super) recent: RecentChanges,
    pub(super) era: u64,
    /// Keys touched by running local changes.
    changing: HashMap<Key, usize>,
    /// Local changes that the server has not seen yet.
    pub(super) unconfirmed: UnconfirmedChanges,
    /// Released promises, until the server confirms the release. A reply that crosses it on the
    /// wire carries a promise that the server is about to drop.
    pub(super) leaving: HashSet<Key>,
}

impl Cache {
    pub(super) fn new() -> Cache {
        Cache {
            nodes: LruCache::unbounded(),
            dirs: LruCache::unbounded(),
            before: None,
            evicted: LruCache::unbounded(),
            demand: Demand::new(),
            weight: 0,
            headroom: Headroom::default(),
            recent: RecentChanges::default(),
            era: 0,
            changing: HashMap::new(),
            unconfirmed: UnconfirmedChanges::default(),
            leaving: HashSet::new(),
        }
    }

    // Lookups.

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
            None => dir.listing.is_some().then_some(Target::Absent),
        }
    }

    pub(super) fn listing(&mut self, dir: Ino) -> Option<Listing> {
        if let Some(known) = self.dirs.peek(&dir)
            && let Some(listing) = long_listing::without_attrs(&self.nodes, known)
        {
            // The listing and its attributes are fetched again together.
            long_listing::promote_attrs(&mut self.nodes, &listing.items);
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
        let dirs = self.dirs.iter().filter(|(_, dir)| dir.listing.is_some() || has_names(dir));
        (attrs.collect(), dirs.map(|(ino, _)| *ino).collect())
    }

    // Replies to reads.

    /// Whether a reply about `key` may be kept. `promise`: the key whose promise covers it.
    fn keeps(&self, stamp: RequestStamp, promised: PromiseSeq, key: &Key, promise: &Key) -> bool {
        promised.0.is_some_and(|as_of| {
            stamp.era == self.era
                && self.recent.allows(key, as_of)
                && self.recent.allows(promise, as_of)
                && !self.leaving.contains(promise)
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
            let node = self.nodes.get_or_insert_mut(attr.ino, Node::default);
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
        let known = self.dirs.get_or_insert_mut(dir, Dir::default);
        self.weight -= known.weight();
        // Names that the listing does not have do not exist.
        let listed: HashSet<&Name> = listing.items.iter().map(|item| &item.name).collect();
        for (name, entry) in &mut known.names {
            if !listed.contains(name) {
                entry.target = Some(Target::Absent);
            }
        }
        drop(listed);
        (known.listing, known.local_from) = (Some(listing), None);
        self.weight += known.weight();
    }

    /// Follows each attempt to store a listing.
    pub(super) fn after_listing(&mut self, dir: Ino, listing: &Listing) {
        let needed = long_listing::after_store(&mut self.nodes, self.dirs.peek_mut(&dir), listing);
        self.headroom = needed.unwrap_or(self.headroom);
    }

    /// A name whose state is unknown and a complete listing exclude each other.
    pub(super) fn set_name(&mut self, dir: Ino, name: &Name, target: Option<Target>) {
        if target.is_none() {
            self.drop_listing(dir);
        }
        let dir = self.dirs.get_or_insert_mut(dir, Dir::default);
        if let Some(entry) = dir.names.get_mut(name) {
            entry.target = target;
        } else if target.is_some() {
            dir.names.insert(name.clone(), Entry { target, ..Entry::default() });
            self.weight += 1;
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
        let newer = |old: &Attr| old.attr_ver > attr.attr_ver;
        if self.nodes.peek(&ino).and_then(|node| node.attr.as_ref()).is_some_and(newer) {
            return;
        }
        // The promise in the reply to a change covers only inodes that have a name.
        let promised = promised && attr.nlink > 0;
        if self.keeps(stamp, PromiseSeq(promised.then_some(as_of)), &key, &key) {
            let node = self.nodes.get_or_insert_mut(ino, Node::default);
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
        self.weight -= known.weight();
        let bound = match edit {
            Edit::Added(..) => LISTING_MAX - 1,
            Edit::Removed(_) | Edit::Moved(..) | Edit::Unknown => SEARCHED_MAX,
        };
        let old = known.listing.take().filter(|l| allowed && l.items.len() <= bound);
        known.listing = old.and_then(|listing| listing.after(edit, dir_ver));
        let chosen = known.listing.as_ref().and_then(|listing| listing.cookie_of(edit));
        known.local_from = known.local_from.into_iter().chain(chosen).min();
        self.weight += known.weight();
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
                    dir.names.values_mut().for_each(|entry| entry.target = None);
                }
            }
        }
    }

    pub(super) fn drop_listing(&mut self, dir: Ino) {
        if let Some(dir) = self.dirs.get_mut(&dir) {
            self.weight -= dir.listing.take().map_or(0, |listing| listing.items.len());
        }
    }

    // Invalidations.

    /// Attributes of `ino` change at `seq`; the promise is used up.
    pub(super) fn push_attr(&mut self, ino: Ino, seq: Seq, now: BootTime, stale: &mut Stale) {
        self.recent.raise(Key::Attr(ino), seq);
        self.nodes.pop(&ino).iter().for_each(|node| stale.attr(ino, node, now));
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
        self.drop_listing(dir);
        if self.dirs.get_mut(&dir).is_some_and(|known| std::mem::take(&mut known.in_kernel)) {
            stale.listings.push(dir);
        }
        for name in names {
            self.recent.raise(Key::Name(dir, name.clone()), seq);
            let cached = self.dirs.get_mut(&dir).and_then(|known| known.names.remove(name));
            self.weight -= usize::from(cached.is_some());
            match (self.evicted.pop(&(dir, name.clone())), cached) {
                (Some(_), _) => stale.changed(dir, name),
                (None, Some(entry)) => stale.entry(dir, name, &entry, now),
                (None, None) => {}
            }
        }
    }

    /// Everything about the names of `dir` changes at `seq`; the promise is used up.
    pub(super) fn push_dir(&mut self, dir: Ino, seq: Seq, now: BootTime, stale: &mut Stale) {
        self.recent.raise(Key::Dir(dir), seq);
        self.recent.raise(Key::Listing(dir), seq);
        let first = stale.entries.len();
        self.pop_dir(dir, now, stale);
        // Most of the names are unchanged, and programs may be working below them.
        stale.entries[first..].iter_mut().for_each(|entry| entry.lapsed = true);
    }

    pub(super) fn pop_dir(&mut self, dir: Ino, now: BootTime, stale: &mut Stale) {
        let Some(known) = self.dirs.pop(&dir) else { return };
        self.weight -= known.weight();
        stale.listings.extend(known.in_kernel.then_some(dir));
        known.names.iter().for_each(|(name, entry)| stale.entry(dir, name, entry, now));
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
        if !self.dirs.is_empty() {
            let nodes = std::mem::replace(&mut self.nodes, LruCache::unbounded());
            let dirs = std::mem::replace(&mut self.dirs, LruCache::unbounded());
            self.before = Some((nodes, dirs));
        }
        self.nodes.clear();
        self.weight = 0;
        stale
    }

    // Bounds.

    /// Releases the least recently used inode and directory if their limits are exceeded.
    pub(super) fn release_promises(
        &mut self,
        nodes: usize,
        weight: usize,
        now: BootTime,
        out: &mut super::ReleasedPromises,
    ) {
        let oldest =
            self.nodes.peek_lru().map(|(ino, _)| *ino).filter(|_| self.nodes.len() > nodes);
        if let Some(ino) = oldest.filter(|ino| self.unconfirmed.pending.has(*ino)) {
            // The release would end its delegation before its changes have arrived.
            self.nodes.promote(&ino);
        } else if oldest.is_some()
            && let Some((ino, node)) = self.nodes.pop_lru()
        {
            self.leaving.insert(Key::Attr(ino));
            out.attrs.push(ino);
            out.stale.attr(ino, &node, now);
        }
        if self.weight > weight
            && let Some((&dir, _)) = self.dirs.peek_lru()
        {
            if self.unconfirmed.dirs.contains_key(&dir) {
                // Its pending changes must reach the server first.
                self.dirs.promote(&dir);
                return;
            }
            self.leaving.insert(Key::Dir(dir));
            out.dirs.push(dir);
            self.pop_dir(dir, now, &mut out.stale);
        }
    }
}
