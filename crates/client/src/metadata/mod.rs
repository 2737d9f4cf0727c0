//! The metadata cache: attributes, names, listings and extended attributes, held under the server's
//! callback promises (PROTOCOL 3). It decides which replies may be cached and what an invalidation
//! drops. Local changes that the server has not seen are overlaid (`overlay`).
//!
//! Invariant: a cached result was current when it was requested, provided that the session lease
//! was valid then; the caller checks the lease. There is one lock, never held across a wait.

mod cache;
mod delegation;
mod demand;
mod entries;
mod kernel;
mod listing;
mod locations;
mod long_listing;
mod overlay;
mod prefetch;
mod recent;
#[cfg(test)]
mod tests;
mod unconfirmed;

use crate::clock::Clock;
use crate::kernel::StaleEntry;
use cache::Cache;
use dfs_core::attr::Attr;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino, Seq};
use dfs_proto::v1;
pub use listing::{Edit, FIRST_COOKIE, Item, LISTING_MAX, Listing};
use locations::Locations;
pub use overlay::LinkOrRename;
pub(crate) use overlay::{AttrChange, LocalChange, NewInode, Parent};
pub(crate) use prefetch::ENTRIES_PER_LOOKUP;
use prefetch::Prefetch;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
#[cfg(test)]
pub(crate) use tests::plain_attr;

deprecated_names!(metadata);

/// Maximum cached inodes. With the directories, well below the server's promise limit per session.
pub const NODES_MAX: usize = 131_072;
/// Maximum cached names in all directories. Names in a listing count twice.
pub const NAMES_MAX: usize = 524_288;
/// Excess over a limit at which new entries are refused until it is evicted.
const EXCESS: usize = 8192;

/// The TTL of data that the kernel caches until it is invalidated; longer than any mount.
const UNTIL_INVALIDATED: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Names of an inode's extended attributes with their values, sorted by name.
pub type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// A unit of invalidation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    /// Attributes, extended attributes and link target of an inode.
    Attr(Ino),
    /// One name of a directory.
    Name(Ino, Name),
    /// The list of all names of a directory.
    Listing(Ino),
    /// Everything about the names of a directory.
    Dir(Ino),
}

impl Key {
    /// The keys touched by adding or removing a name in `dir`.
    pub(crate) fn touched_by(dir: Ino, name: &Name) -> Vec<Key> {
        vec![Key::Name(dir, name.clone()), Key::Listing(dir), Key::Attr(dir)]
    }
}

/// The target of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// An inode.
    Present(Ino),
    /// The name does not exist.
    Absent,
}

/// The era in which a request was sent. An era ends when promises are dropped that replies in
/// flight may still carry; those replies are not cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestStamp {
    era: u64,
}

/// A promise: the sequence number at which the reply was true, or none.
#[derive(Clone, Copy, Debug)]
struct PromiseSeq(Option<Seq>);

/// What the kernel may have cached and must invalidate.
#[derive(Debug, Default)]
pub struct Stale {
    /// Inodes whose attributes it may have.
    pub attrs: Vec<Ino>,
    /// Names it may have.
    pub entries: Vec<StaleEntry>,
    /// Directories of which it may have a listing.
    pub listings: Vec<Ino>,
}

impl Stale {
    /// Whether there is nothing to invalidate.
    pub fn is_empty(&self) -> bool {
        self.attrs.is_empty() && self.entries.is_empty() && self.listings.is_empty()
    }
}

/// Promises released to make room.
#[derive(Debug, Default)]
pub struct ReleasedPromises {
    /// Inodes.
    pub attrs: Vec<Ino>,
    /// Directories.
    pub dirs: Vec<Ino>,
    /// What the kernel must invalidate before the release is sent to the server.
    pub stale: Stale,
}

impl ReleasedPromises {
    /// Whether nothing was released.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.attrs.len() + self.dirs.len()
    }
}

/// A local change of a directory's names, as described by its reply.
#[derive(Debug)]
pub struct NameChange<'a> {
    /// The directory after the change.
    pub dir: Attr,
    /// The name that changed.
    pub name: &'a Name,
    /// Its new target; `None` if the reply does not say.
    pub target: Option<Target>,
    /// How the listing changed, unless another part of the same change says so.
    pub edit: Option<Edit>,
}

/// The thread-safe metadata cache of one client.
pub struct Metadata {
    clock: Arc<dyn Clock>,
    cache: Mutex<Cache>,
    /// Locked last, and only briefly.
    locations: Mutex<Locations>,
    /// Locked last, and only briefly.
    prefetch: Mutex<Prefetch>,
    /// A user or a group has had a quota. It is set before a delegation is.
    pub(crate) has_owner_quotas: AtomicBool,
}

impl Metadata {
    /// Creates an empty cache.
    pub fn new(clock: Arc<dyn Clock>) -> Metadata {
        let (cache, locations) = (Mutex::new(Cache::new()), Mutex::new(Locations::new()));
        let prefetch = Mutex::new(Prefetch::new());
        Metadata { clock, cache, locations, prefetch, has_owner_quotas: false.into() }
    }

    fn locations(&self) -> MutexGuard<'_, Locations> {
        self.locations.lock().expect("a panic under this lock is a bug already reported")
    }

    /// The inodes whose attributes, and the directories whose names, are served from the cache
    /// under a callback promise.
    pub fn relied_on(&self) -> (Vec<Ino>, Vec<Ino>) {
        self.cache().relied_on()
    }

    /// Sets the root of displayed paths.
    pub fn paths_begin_at(&self, root: Ino) {
        self.locations().root = root;
    }

    /// The root of displayed paths.
    pub fn root(&self) -> Ino {
        self.locations().root
    }

    /// The last known path of an inode, for display. `inode N` if unknown; possibly outdated after
    /// a rename by another client.
    pub fn last_path(&self, ino: Ino) -> Vec<u8> {
        self.locations().path(ino)
    }

    /// [`last_path`](Self::last_path), escaped as one line of text.
    pub fn named(&self, ino: Ino) -> String {
        self.last_path(ino).escape_ascii().to_string()
    }

    /// The directory and the name by which an inode was seen last.
    pub(crate) fn last_place(&self, ino: Ino) -> Option<(Ino, Name)> {
        let locations = self.locations();
        locations.dir(ino).zip(locations.name(ino))
    }

    /// Records the [`last_place`](Self::last_place) that an earlier daemon knew.
    pub(crate) fn inherit_place(&self, dir: Ino, name: &Name, ino: Ino) {
        self.locations().record_location(dir, name, ino);
    }

    /// The name by which an inode was seen last, if that is still known.
    pub fn last_name(&self, ino: Ino) -> Option<Name> {
        self.locations().name(ino)
    }

    /// Records a lookup miss in a directory with `entries` entries. Returns true if listing it is
    /// worthwhile and fits; the caller must then call [`end_siblings`](Self::end_siblings).
    pub fn begin_siblings(&self, dir: Ino, entries: u64) -> bool {
        let room = {
            let cache = self.cache();
            let fits = |used: usize, most| used as u64 + entries <= most as u64 / 2;
            fits(cache.nodes.len(), NODES_MAX) && fits(cache.weight, NAMES_MAX)
        };
        room && self.prefetch().stamp(dir, entries)
    }

    /// Ends a listing started by [`begin_siblings`](Self::begin_siblings).
    pub fn end_siblings(&self, dir: Ino) {
        self.prefetch().listed(dir);
    }

    fn prefetch(&self) -> MutexGuard<'_, Prefetch> {
        self.prefetch.lock().expect("a panic under this lock is a bug already reported")
    }

    /// The directory in which an inode was seen last, if that is still known.
    pub fn last_dir(&self, ino: Ino) -> Option<Ino> {
        self.locations().dir(ino)
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().expect("a panic under this lock is a bug already reported")
    }

    /// Captures the era. Call it before sending a request whose reply is to be cached.
    pub fn stamp(&self) -> RequestStamp {
        RequestStamp { era: self.cache().era }
    }

    /// Attributes.
    pub fn attr(&self, ino: Ino) -> Option<Attr> {
        self.cache().attr(ino).cloned()
    }

    /// Whether an inode has a name, disregarding a local change that is still running. The reply to
    /// that change reports the removal of a last name.
    pub(crate) fn has_links(&self, ino: Ino) -> bool {
        self.cache().peek_attr(ino).is_some_and(|attr| attr.nlink > 0)
    }

    /// The cached target of a name.
    pub fn name(&self, dir: Ino, name: &Name) -> Option<Target> {
        self.cache().name(dir, name)
    }

    /// A complete listing.
    pub fn listing(&self, dir: Ino) -> Option<Listing> {
        self.cache().listing(dir)
    }

    /// The same, and the first of its cookies that means nothing to the server.
    pub(crate) fn listing_to_walk(&self, dir: Ino) -> Option<(Listing, u64)> {
        let mut cache = self.cache();
        let found = cache.listing(dir)?;
        Some((found, cache.dirs.peek(&dir)?.local_from.unwrap_or(listing::COOKIE_END)))
    }

    /// All extended attributes.
    pub fn xattrs(&self, ino: Ino) -> Option<Arc<Xattrs>> {
        self.cache().xattrs(ino)
    }

    /// Attributes that the kernel may cache for `ttl`; `None` without a promise. They are
    /// invalidated in the kernel when they change.
    pub fn share_attr(&self, ino: Ino, ttl: Duration) -> Option<Attr> {
        if ttl.is_zero() {
            return None;
        }
        let until = self.clock.now() + ttl;
        self.cache().share_attr(ino, until)
    }

    /// Whether the kernel's copy of an inode's ACLs, which has no TTL, will be invalidated when
    /// they change.
    pub fn share_acls(&self, ino: Ino) -> bool {
        let until = self.clock.now() + UNTIL_INVALIDATED;
        self.cache().share_attr(ino, until).is_some()
    }

    /// Caches the attributes of a read reply. Returns them, or the cached ones if those are newer.
    pub fn store_attr(&self, stamp: RequestStamp, mark: &v1::Mark, attr: Attr) -> Attr {
        let mut cache = self.cache();
        let promised = room(cache.nodes.len(), NODES_MAX, mark.promised_attr, mark);
        let attr = cache.store_attr(stamp, promised, attr);
        if let Some(node) = cache.nodes.peek_mut(&attr.ino) {
            node.appended = mark.appended;
        }
        attr
    }

    /// Whether another client appends to a file, so that an open must contact the server.
    pub fn is_appended(&self, ino: Ino) -> bool {
        self.cache().nodes.peek(&ino).is_some_and(|node| node.appended)
    }

    /// Caches the target of a name from a read reply.
    pub fn store_name(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        dir: Ino,
        name: &Name,
        target: Target,
    ) {
        self.record_location(dir, name, target);
        let mut cache = self.cache();
        let promised = room(cache.weight, NAMES_MAX, mark.promised_dir, mark);
        cache.store_name(stamp, promised, dir, name, target);
    }

    /// Records the location of an inode, for display.
    pub fn record_location(&self, dir: Ino, name: &Name, target: Target) {
        if let Target::Present(ino) = target {
            self.locations().record_location(dir, name, ino);
        }
    }

    /// Caches a complete listing, all pages of which were promised at `as_of`.
    pub fn store_listing(&self, stamp: RequestStamp, as_of: Seq, dir: Ino, listing: Listing) {
        let mark = v1::Mark { as_of: as_of.0, promised_dir: true, ..v1::Mark::default() };
        let mut cache = self.cache();
        let promised = room(cache.weight, NAMES_MAX, listing.items.len() <= LISTING_MAX, &mark);
        cache.store_listing(stamp, promised, dir, listing.clone());
        cache.after_listing(dir, &listing);
    }

    /// Caches all extended attributes and the matching attributes from a read reply.
    pub fn store_xattrs(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        attr: Attr,
        xattrs: Arc<Xattrs>,
    ) {
        let mut cache = self.cache();
        let promised = room(cache.nodes.len(), NODES_MAX, mark.promised_attr, mark);
        cache.store_xattrs(stamp, promised, attr, xattrs);
    }

    /// Starts a local change of `keys`. They are not served until [`end_change`](Self::end_change).
    pub fn begin_change(&self, keys: &[Key]) {
        self.cache().begin(keys);
    }

    /// Ends a local change, after its reply was applied.
    pub fn end_change(&self, keys: &[Key]) {
        self.cache().end(keys);
    }

    /// Caches an inode's attributes from the reply to a local change.
    pub fn own_attr(&self, stamp: RequestStamp, mark: &v1::Mark, attr: Attr) {
        self.cache().confirm_attr(stamp, Seq(mark.as_of), mark.promised_attr, attr, 0);
    }

    /// Caches a changed name, its directory and the listing from the reply to a local change. The
    /// listing is dropped if another change came in between.
    pub fn own_name(&self, stamp: RequestStamp, mark: &v1::Mark, renamed: NameChange<'_>) {
        let NameChange { dir, name, target, edit } = renamed;
        let (as_of, ino, dir_ver) = (Seq(mark.as_of), dir.ino, dir.dir_ver);
        if let Some(target) = target {
            self.record_location(ino, name, target);
        }
        self.has_owner_quotas.fetch_or(mark.has_owner_quotas, Ordering::SeqCst);
        let mut cache = self.cache();
        cache.own_name(stamp, as_of, mark.promised_dir, ino, name, target);
        if let Some(edit) = &edit {
            cache.own_listing(as_of, ino, dir_ver, edit);
        }
        cache.own_dir(stamp, as_of, mark.promised_dir_attr, dir);
        if mark.delegated_dir {
            cache.delegated(stamp, as_of, ino);
        }
    }

    /// Whether a directory is delegated to this client.
    pub fn is_delegated(&self, dir: Ino) -> bool {
        self.cache().is_delegated(dir)
    }

    /// Drops the cached values of `keys`, because the outcome of a local change is unknown.
    pub fn forget(&self, keys: &[Key]) {
        let mut cache = self.cache();
        keys.iter().for_each(|key| cache.forget(key));
    }

    /// Makes an inode the next to be evicted, because the kernel has dropped it.
    pub fn demote(&self, ino: Ino) {
        self.cache().nodes.demote(&ino);
    }

    /// Applies an invalidation. Returns what the kernel must invalidate.
    pub fn push(&self, push: &v1::Inval) -> Stale {
        use v1::inval_item::What;
        let (seq, now) = (Seq(push.seq), self.clock.now());
        let mut stale = Stale::default();
        let mut cache = self.cache();
        cache.remember_reported_names(push);
        for what in push.items.iter().filter_map(|item| item.what.as_ref()) {
            match what {
                What::Attr(ino) | What::Nlink0(ino) => {
                    cache.push_attr(Ino(*ino), seq, now, &mut stale);
                }
                What::Data(data) => cache.push_attr(Ino(data.ino), seq, now, &mut stale),
                What::DirNames(dir) => {
                    // An invalid name cannot be cached.
                    let names: Vec<Name> =
                        dir.names.iter().filter_map(|n| Name::new(n).ok()).collect();
                    cache.push_names(Ino(dir.ino), &names, seq, now, &mut stale);
                }
                What::DirAll(dir) => cache.push_dir(Ino(*dir), seq, now, &mut stale),
                What::Undelegate(ino) => cache.undelegate(Ino(*ino), seq, now),
            }
        }
        stale
    }

    /// Applies a `DropAll`. Returns what the kernel must invalidate.
    pub fn push_all(&self, seq: u64) -> Stale {
        let now = self.clock.now();
        self.cache().push_all(Seq(seq), now)
    }

    /// Drops all promises, including those in flight (after lease expiry, a server restart or a new
    /// session). Returns what the kernel may have cached at any time after `since`.
    pub fn drop_all(&self, since: BootTime) -> Stale {
        self.cache().next_era(since)
    }

    /// What the kernel may have cached at any time after `since`. Promises are kept.
    pub fn kernel_view(&self, since: BootTime) -> Stale {
        self.cache().kernel_view(since)
    }

    /// Releases the least recently used promises until the cache is within its limits, and at least
    /// `count` for the server. The caller invalidates the kernel, notifies the server, and calls
    /// [`release_confirmed`](Self::release_confirmed) once the server has confirmed.
    pub fn release_promises(&self, count: usize) -> ReleasedPromises {
        let now = self.clock.now();
        let mut out = ReleasedPromises::default();
        let mut cache = self.cache();
        let headroom = std::mem::take(&mut cache.headroom);
        loop {
            let before = out.len();
            // For the server's request, inodes and directories are released alternately.
            let more = before < count;
            let nodes = if more { 0 } else { NODES_MAX - headroom.nodes };
            let weight = if more { 0 } else { NAMES_MAX - headroom.weight };
            cache.release_promises(nodes, weight, now, &mut out);
            if out.len() == before {
                return out;
            }
        }
    }

    /// Forgets the unconfirmed releases, because there is a new session.
    pub fn forget_releases(&self) {
        self.cache().leaving.clear();
    }

    /// The server has confirmed the release of these promises, so new ones may be cached.
    pub fn release_confirmed(&self, attrs: &[Ino], dirs: &[Ino]) {
        let mut cache = self.cache();
        // Replies in flight may carry the released promises.
        cache.era += 1;
        for key in attrs.iter().copied().map(Key::Attr).chain(dirs.iter().copied().map(Key::Dir)) {
            cache.leaving.remove(&key);
        }
    }
}

/// A promise, unless there is no room to keep what is promised.
fn room(used: usize, bound: usize, promised: bool, mark: &v1::Mark) -> PromiseSeq {
    PromiseSeq((promised && used < bound + EXCESS).then_some(Seq(mark.as_of)))
}
