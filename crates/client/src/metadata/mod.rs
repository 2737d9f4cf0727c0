//! The metadata cache: attributes, names, listings and extended attributes, held under the server's
//! callback promises (PROTOCOL 3). It decides which replies may be cached and what an invalidation
//! drops. Local changes that the server has not seen are overlaid (`overlay`).
//!
//! Invariant: a cached result was current when it was requested, provided that the session lease
//! was valid then; the caller checks the lease. There is one lock, never held across a wait.

mod cache;
mod capacity;
mod delegation;
mod demand;
mod entries;
mod eviction;
mod kernel;
mod listing;
mod locations;
mod long_listing;
mod names;
mod overlay;
pub(crate) mod permissions;
mod prefetch;
mod recent;
mod releases;
mod table;
#[cfg(test)]
mod tests;
mod types;
mod unconfirmed;
mod unfinished;
mod upkeep;

use crate::clock::Clock;
use cache::Cache;
use capacity::Capacity;
use dfs_core::attr::Attr;
use dfs_core::callback::Key as Promise;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino, Seq};
use dfs_proto::v1;
pub use listing::{Edit, FIRST_COOKIE, Item, Listing};
pub use overlay::LinkOrRename;
pub(crate) use overlay::{AttrChange, LocalChange, NewInode, Parent};
pub(crate) use prefetch::ENTRIES_PER_LOOKUP;
use prefetch::Prefetch;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
#[cfg(test)]
pub(crate) use tests::plain_attr;
use tokio::sync::Notify;
pub use types::{Key, NameChange, ReleasedPromises, RequestStamp, Stale, Target, Xattrs};
use types::{PromiseSeq, Usage};

deprecated_names!(metadata);

#[deprecated = "the cache is limited in bytes"]
#[doc(hidden)]
pub const NODES_MAX: usize = 131_072;
#[deprecated = "the cache is limited in bytes"]
#[doc(hidden)]
pub const NAMES_MAX: usize = 524_288;
#[deprecated = "the cache is limited in bytes"]
#[doc(hidden)]
pub const LISTING_MAX: usize = 122_880;

/// The least number of released promises that stay known individually.
const RELEASES_REMEMBERED: usize = 8192;
/// The TTL of data that the kernel caches until it is invalidated; longer than any mount.
const UNTIL_INVALIDATED: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The thread-safe metadata cache of one client.
pub struct Metadata {
    clock: Arc<dyn Clock>,
    cache: Mutex<Cache>,
    /// Notified when [`release_promises`](Self::release_promises) has work.
    pub(crate) eviction_needed: Arc<Notify>,
    /// Locked last, and only briefly.
    prefetch: Mutex<Prefetch>,
    /// A user or a group has had a quota. It is set before a delegation is.
    pub(crate) has_owner_quotas: AtomicBool,
}

impl Metadata {
    /// Creates an empty cache that may use a tenth of the machine's or the cgroup's memory.
    pub fn new(clock: Arc<dyn Clock>) -> Metadata {
        let memory = dfs_core::memory::available(|path| std::fs::read_to_string(path).ok());
        let cache = Mutex::new(Cache::new(Capacity::for_memory(memory)));
        let (prefetch, eviction_needed, has_owner_quotas) = Default::default();
        Metadata { clock, cache, prefetch, eviction_needed, has_owner_quotas }
    }

    /// Limits the cache's memory to about `bytes`.
    pub fn set_size_limit(&self, bytes: u64) {
        self.cache().capacity.bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    }

    /// Keeps the cache below the number of promises that the server gives.
    pub(crate) fn set_promises_max(&self, count: usize) {
        self.cache().capacity.promises_max = count;
    }

    /// Listings with more entries are streamed at each use and not kept.
    pub(crate) fn listing_max(&self) -> usize {
        self.cache().capacity.listing_max()
    }

    /// The entries that may be fetched ahead of a program.
    pub(crate) fn prefetch_max(&self) -> u64 {
        let mut cache = self.cache();
        let inode_bytes = cache.nodes.bytes() / cache.nodes.len().max(1);
        cache.capacity.prefetch_max(inode_bytes) as u64
    }

    pub(crate) fn usage(&self) -> Usage {
        let (now, mut cache) = (self.clock.now(), self.cache());
        let (used_bytes, limit_bytes) = (cache.size().bytes as u64, cache.capacity.bytes as u64);
        Usage {
            used_bytes,
            limit_bytes,
            inodes: cache.nodes.len() as u64,
            is_too_small: cache.upkeep.for_size.is_high(now, limit_bytes),
            is_limited_by_server: cache.upkeep.for_server.is_high(now, used_bytes),
        }
    }

    /// The inodes whose attributes, and the directories whose names, are served from the cache
    /// under a callback promise.
    pub fn relied_on(&self) -> (Vec<Ino>, Vec<Ino>) {
        self.cache().relied_on()
    }

    /// Sets the root of displayed paths.
    pub fn paths_begin_at(&self, root: Ino) {
        self.cache().locations.root = root;
    }

    /// The root of displayed paths.
    pub fn root(&self) -> Ino {
        self.cache().locations.root
    }

    /// The last known path of an inode, for display. `inode N` if unknown; possibly outdated after
    /// a rename by another client.
    pub fn last_path(&self, ino: Ino) -> Vec<u8> {
        let cache = self.cache();
        cache.locations.path(ino, |ino| cache.location(ino))
    }

    /// [`last_path`](Self::last_path), escaped as one line of text.
    pub fn named(&self, ino: Ino) -> String {
        self.last_path(ino).escape_ascii().to_string()
    }

    /// The directory and the name by which an inode was seen last.
    pub(crate) fn last_place(&self, ino: Ino) -> Option<(Ino, Name)> {
        self.cache().location(ino).cloned()
    }

    /// Records the [`last_place`](Self::last_place) that an earlier daemon knew.
    pub(crate) fn inherit_place(&self, dir: Ino, name: &Name, ino: Ino) {
        self.cache().locations.record_location(dir, name, ino);
    }

    /// The name by which an inode was seen last, if that is still known.
    pub fn last_name(&self, ino: Ino) -> Option<Name> {
        Some(self.last_place(ino)?.1)
    }

    /// Records a lookup miss in a directory with `entries` entries. Returns true if listing it is
    /// worthwhile and fits; the caller must then call [`end_siblings`](Self::end_siblings).
    pub fn begin_siblings(&self, dir: Ino, entries: u64) -> bool {
        let mut cache = self.cache();
        let fits = entries <= cache.capacity.listing_max() as u64;
        let known = cache.dirs.peek_mut(&dir).filter(|_| fits);
        known.is_some_and(|known| self.prefetch().missed(dir, &mut known.misses, entries))
    }

    /// Whether to repeat a listing started by [`begin_siblings`](Self::begin_siblings), because
    /// another client's change has kept it out of the cache.
    pub(crate) fn repeat_siblings(&self, dir: Ino, entries: u64) -> bool {
        let (now, mut cache) = (self.clock.now(), self.cache());
        let is_contended = cache.demand.is_contended(now, dir);
        let known = cache.dirs.peek_mut(&dir).filter(|known| is_contended && !known.has_all_names);
        known.is_some_and(|known| prefetch::may_relist(&mut known.relistings, entries))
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
        Some(self.cache().location(ino)?.0)
    }

    /// Locks the cache, and requests an eviction if earlier calls have filled it.
    fn cache(&self) -> MutexGuard<'_, Cache> {
        let mut cache = self.lock();
        self.request_eviction(&mut cache);
        cache
    }

    fn request_eviction(&self, cache: &mut Cache) {
        if eviction::request(cache) {
            self.eviction_needed.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().expect("a panic under this lock is a bug already reported")
    }

    /// Captures the era. Call it before sending a request whose reply is to be cached.
    pub fn stamp(&self) -> RequestStamp {
        let cache = self.cache();
        RequestStamp { era: cache.era, confirmations: cache.releases.confirmations }
    }

    /// Whether a listing of `dir` that was requested at `stamp` can still cache the entry `ino`.
    pub(crate) fn is_current(&self, stamp: RequestStamp, dir: Ino, ino: Ino) -> bool {
        let cache = self.cache();
        cache.is_current(stamp, Promise::Dir(dir)) && cache.is_current(stamp, Promise::Attr(ino))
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
        let promised = cache.admit(mark.promised_attr, mark.as_of);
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
        let promised = cache.admit(mark.promised_dir, mark.as_of);
        cache.store_name(stamp, promised, dir, name, target);
    }

    /// Records the location of an inode, for display.
    pub fn record_location(&self, dir: Ino, name: &Name, target: Target) {
        if let Target::Present(ino) = target {
            self.cache().locations.record_location(dir, name, ino);
        }
    }

    /// Caches a complete listing, all pages of which were promised at `as_of`.
    pub fn store_listing(&self, stamp: RequestStamp, as_of: Seq, dir: Ino, listing: Listing) {
        let mut cache = self.cache();
        let fits = listing.items.len() <= cache.capacity.listing_max();
        let promised = cache.admit(fits, as_of.0);
        cache.store_listing(stamp, promised, dir, listing);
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
        let promised = cache.admit(mark.promised_attr, mark.as_of);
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

    /// Releases a batch of the least recently used promises if the cache is too large, and at least
    /// `count` for the server. The caller invalidates the kernel, notifies the server, and calls
    /// [`release_confirmed`](Self::release_confirmed) once the server has confirmed.
    pub fn release_promises(&self, count: usize) -> ReleasedPromises {
        let now = self.clock.now();
        let mut cache = self.lock();
        let released = eviction::run(&mut cache, now, count);
        self.request_eviction(&mut cache);
        released
    }

    /// Forgets the unconfirmed releases, because there is a new session.
    pub fn forget_releases(&self) {
        self.cache().releases.pending.clear();
    }

    /// The server has confirmed the release of these promises, so new ones may be cached.
    pub fn release_confirmed(&self, attrs: &[Ino], dirs: &[Ino]) {
        let mut cache = self.cache();
        // A listing in flight displaces at most as many entries as it has stored.
        let remembered = cache.nodes.len().max(RELEASES_REMEMBERED);
        let (attrs, dirs) = (attrs.iter().copied(), dirs.iter().copied());
        cache.releases.confirm(attrs.map(Promise::Attr).chain(dirs.map(Promise::Dir)), remembered);
    }
}
