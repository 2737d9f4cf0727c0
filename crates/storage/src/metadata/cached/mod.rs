//! An LRU cache of rows in front of a store. Lookups and changes read the same few rows repeatedly,
//! and each read of the store costs a transaction.
//!
//! Only this process writes, one commit at a time. A commit evicts the rows it changes before it
//! starts, and caches the new ones on success. A row that is read while a commit changes it may be
//! stale and is not cached.

mod cache;
mod gaps;

use super::past::{PAST_KEYS, is_past};
use super::rows::{COOKIES_PER_HASH, Dentry, Inode, Record, Row, Stripe};
use super::{Batch, Durability, MetaStore, Read, Recovered, Reference};
use cache::Cache;
use dfs_core::attr::Kind;
use dfs_core::extent::{Extent, ObjectName};
use dfs_core::limits::INLINE_MAX;
use dfs_core::refcount::RefCount;
use dfs_core::{Ino, OpId, Result, Seq, SessionId};
use gaps::Gaps;
use lru::LruCache;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::Hash;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

/// Cache capacity for each kind of row; on the order of 10 MB.
const CAPACITY: NonZeroUsize = NonZeroUsize::new(32 * 1024).unwrap();

/// The memory for cached stripes, each of which has at most [`INLINE_MAX`] inline bytes.
const STRIPES_BYTES: usize = 16 << 20;
/// A cached stripe counts as at least this large: its inline data may be part of a larger buffer.
const STRIPE_BYTES_MIN: usize = 8 << 10;

/// Maximum number of name hashes for fully known directories, which are evicted in LRU order.
const NAME_HASHES_MAX: usize = 1024 * 1024;

/// A store with its recently used rows in memory.
pub struct CachedStore<S> {
    store: S,
    rows: Mutex<Rows>,
}

struct Rows {
    inodes: Cache<Ino, Option<Inode>>,
    /// The entries of a directory that share a name hash, keyed by the hash's first cookie.
    names: Cache<(Ino, u64), Vec<Dentry>>,
    /// Appends, compaction and removal read the stripes that were just written.
    stripes: Cache<(Ino, u64), Option<Stripe>>,
    /// For recently created directories, a superset of their name hashes. A name whose hash is
    /// missing does not exist, which saves the store read for nearly every create.
    name_hashes: LruCache<Ino, HashSet<u64>>,
    /// The number of hashes in `name_hashes`, plus one per directory.
    name_hash_count: usize,
    name_hashes_max: usize,
    /// The rows that may exist for each recently allocated inode number.
    allocated: LruCache<Ino, WrittenRows>,
    /// The cached directories that the running commit changes, as they were before it.
    before_commit: HashMap<Ino, Inode>,
    /// The known values of `names` that the running commit changes, as they will be after it.
    new_names: BTreeMap<(Ino, u64), Vec<Dentry>>,
    gaps: Gaps,
    /// The number of commits that have ended, which is one less than that of a running commit.
    ended: u64,
}

/// The rows of an inode that any commit has tried to write. No others exist.
#[derive(Clone, Copy, Default)]
struct WrittenRows {
    inode: bool,
    xattrs: bool,
    last_stripe: Option<u64>,
}

impl<S> CachedStore<S> {
    /// Wraps `store`, which must have no other writer.
    pub fn new(store: S) -> CachedStore<S> {
        CachedStore::with_capacity(store, CAPACITY, NAME_HASHES_MAX)
    }

    fn with_capacity(store: S, capacity: NonZeroUsize, name_hashes_max: usize) -> CachedStore<S> {
        let mut rows = Rows {
            inodes: Cache::new(capacity.get(), |_| 1),
            names: Cache::new(capacity.get(), |_| 1),
            stripes: Cache::new(STRIPES_BYTES, |row| stripe_bytes(row.as_deref())),
            name_hashes: LruCache::unbounded(),
            name_hash_count: 0,
            name_hashes_max,
            allocated: LruCache::unbounded(),
            before_commit: HashMap::new(),
            new_names: BTreeMap::new(),
            gaps: Gaps::default(),
            ended: 0,
        };
        // `new` would allocate the whole table.
        rows.allocated.resize(capacity);
        CachedStore { store, rows: Mutex::new(rows) }
    }

    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock().expect("no panic under this lock")
    }

    /// Returns the cached value of `key`, or else the result of `read`. That result is cached if
    /// `is_cacheable` accepts it and no commit changed the row concurrently.
    fn get<K: Eq + Hash, V: Clone>(
        &self,
        of: impl Fn(&mut Rows) -> &mut Cache<K, V>,
        key: K,
        read: impl FnOnce() -> Result<V>,
        is_cacheable: impl FnOnce(&V) -> bool,
    ) -> Result<V> {
        let ended = {
            let mut rows = self.rows();
            if let Some(value) = of(&mut rows).get(&key) {
                return Ok(value.clone());
            }
            rows.ended
        };
        let value = read()?;
        if is_cacheable(&value) {
            of(&mut self.rows()).put_read(key, value.clone(), ended);
        }
        Ok(value)
    }

    /// Like `get` for several keys. `read` gets those that are not cached.
    fn get_all<K: Copy + Eq + Hash, V: Clone>(
        &self,
        of: impl Fn(&mut Rows) -> &mut Cache<K, Option<V>>,
        keys: &[K],
        read: impl FnOnce(&[K]) -> Result<Vec<Option<V>>>,
        is_cacheable: impl Fn(&V) -> bool,
    ) -> Result<Vec<Option<V>>> {
        let (kept, ended) = {
            let mut rows = self.rows();
            let kept: Vec<_> = keys.iter().map(|key| of(&mut rows).get(key).cloned()).collect();
            (kept, rows.ended)
        };
        let missing = keys.iter().zip(&kept).filter(|(_, row)| row.is_none());
        let missing: Vec<K> = missing.map(|(key, _)| *key).collect();
        let read = read(&missing)?;
        let mut rows = self.rows();
        for (key, row) in missing.iter().zip(&read) {
            if row.as_ref().is_none_or(&is_cacheable) {
                of(&mut rows).put_read(*key, row.clone(), ended);
            }
        }
        let mut read = read.into_iter();
        Ok(kept.into_iter().map(|row| row.or_else(|| read.next()).flatten()).collect())
    }
}

impl<S: MetaStore> CachedStore<S> {
    /// The stripe with this index, as [`Read::stripes`] returns it.
    fn one_stripe(&self, ino: Ino, index: u64) -> Result<Vec<(u64, Stripe)>> {
        let read = || Ok(self.store.stripes(ino, index, index)?.pop().map(|(_, stripe)| stripe));
        let is_cacheable = |stripe: &Option<Stripe>| stripe.as_ref().is_none_or(is_small);
        let stripe = self.get(|rows| &mut rows.stripes, (ino, index), read, is_cacheable)?;
        Ok(stripe.map(|stripe| (index, stripe)).into_iter().collect())
    }
}

impl Rows {
    /// Starts a commit of `batch` by evicting the rows that it changes.
    fn begin(&mut self, batch: &Batch) {
        let commit = self.ended + 1;
        self.gaps.evict(batch, commit);
        for ino in batch.inodes.keys() {
            self.note_written(*ino, |written| written.inode = true);
            let row = self.inodes.evict(ino, commit).flatten();
            let dir = row.filter(|row| row.attr.kind == Kind::Directory);
            self.before_commit.extend(dir.map(|dir| (*ino, dir)));
        }
        for (ino, _) in batch.xattrs.keys() {
            self.note_written(*ino, |written| written.xattrs = true);
        }
        for &(ino, index) in batch.stripes.keys() {
            self.note_written(ino, |rows| rows.last_stripe = rows.last_stripe.max(Some(index)));
            self.stripes.evict(&(ino, index), commit);
        }
        for (&(dir, cookie), row) in &batch.dentries {
            let key = (dir, first_of(cookie));
            let known = self.names.evict(&key, commit).or_else(|| self.new_names.remove(&key));
            if let Some(mut entries) = known.or_else(|| self.is_absent(dir, key.1).then(Vec::new)) {
                entries.retain(|entry| entry.cookie != cookie);
                entries.extend(row.clone());
                entries.sort_by_key(|entry| entry.cookie);
                entries.shrink_to_fit();
                self.new_names.insert(key, entries);
            }
            if row.is_some() {
                self.add_name_hash(dir, key.1);
            }
        }
    }

    fn note_written(&mut self, ino: Ino, note: impl FnOnce(&mut WrittenRows)) {
        if let Some(written) = self.allocated.get_mut(&ino) {
            note(written);
        }
    }

    /// The rows of an inode that may exist.
    fn written(&self, ino: Ino) -> WrittenRows {
        let all = WrittenRows { inode: true, xattrs: true, last_stripe: Some(u64::MAX) };
        self.allocated.peek(&ino).copied().unwrap_or(all)
    }

    /// Records that `dir` is about to get a name with this hash. If the commit fails, the extra
    /// hash only costs a store read.
    fn add_name_hash(&mut self, dir: Ino, hash: u64) {
        let Some(hashes) = self.name_hashes.get_mut(&dir) else { return };
        self.name_hash_count += usize::from(hashes.insert(hash));
        self.limit_name_hashes();
    }

    fn limit_name_hashes(&mut self) {
        while self.name_hash_count > self.name_hashes_max
            && let Some((_, hashes)) = self.name_hashes.pop_lru()
        {
            self.name_hash_count -= hashes.len() + 1;
        }
    }

    /// Starts tracking the names of a new, empty directory, or stops tracking a deleted one.
    fn track_directory(&mut self, ino: Ino, row: Option<&Inode>) {
        let is_empty = |row: &Inode| row.attr.kind == Kind::Directory && row.attr.dir_ver == 0;
        if row.is_some_and(is_empty) {
            self.name_hash_count +=
                usize::from(self.name_hashes.put(ino, HashSet::new()).is_none());
            self.limit_name_hashes();
        } else if row.is_none()
            && let Some(hashes) = self.name_hashes.pop(&ino)
        {
            self.name_hash_count -= hashes.len() + 1;
        }
    }

    /// Whether it is known that no name in `dir` has this hash.
    fn is_absent(&mut self, dir: Ino, hash: u64) -> bool {
        self.name_hashes.get(&dir).is_some_and(|hashes| !hashes.contains(&hash))
    }

    /// Whether `dir` is known to have never had an entry.
    fn is_empty(&mut self, dir: Ino) -> bool {
        self.name_hashes.get(&dir).is_some_and(HashSet::is_empty)
    }

    fn end(&mut self, committed: Option<&Batch>) {
        self.ended += 1;
        self.before_commit.clear();
        let new_names = std::mem::take(&mut self.new_names);
        if committed.is_some() {
            new_names.into_iter().for_each(|(key, entries)| self.names.put(key, entries));
        }
        for (ino, row) in committed.into_iter().flat_map(|batch| &batch.inodes) {
            self.inodes.put(*ino, row.clone());
            self.track_directory(*ino, row.as_ref());
        }
        for (stripe, row) in committed.into_iter().flat_map(|batch| &batch.stripes) {
            if row.as_ref().is_none_or(is_small) {
                self.stripes.put(*stripe, row.clone());
            }
        }
    }
}

/// Whether a stripe is small enough to cache.
fn is_small(stripe: &Stripe) -> bool {
    stripe.iter().map(Extent::inline_len).sum::<u64>() <= INLINE_MAX
}

/// The memory that a cached stripe counts as.
fn stripe_bytes(stripe: Option<&[Extent]>) -> usize {
    let bytes = |extent: &Extent| size_of::<Extent>() + extent.inline_len() as usize;
    stripe.into_iter().flatten().map(bytes).sum::<usize>().max(STRIPE_BYTES_MIN)
}

/// The first cookie of the hash bucket that contains `cookie`.
fn first_of(cookie: u64) -> u64 {
    cookie - cookie % COOKIES_PER_HASH
}

impl<S: MetaStore> Read for CachedStore<S> {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        if !self.rows().written(ino).inode {
            return Ok(None);
        }
        self.get(|rows| &mut rows.inodes, ino, || self.store.inode(ino), |_| true)
    }

    fn inode_batch(&self, inos: &[Ino]) -> Result<Vec<Option<Inode>>> {
        self.get_all(|rows| &mut rows.inodes, inos, |inos| self.store.inode_batch(inos), |_| true)
    }

    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        if self.rows().is_empty(dir) {
            return Ok(Vec::new());
        }
        let read = || self.store.dentries(dir, first, last, limit);
        let one_hash =
            first == first_of(first) && last.checked_sub(first) == Some(COOKIES_PER_HASH - 1);
        if !one_hash || limit < COOKIES_PER_HASH as usize {
            return read();
        }
        if self.rows().is_absent(dir, first) {
            return Ok(Vec::new());
        }
        self.get(|rows| &mut rows.names, (dir, first), read, |_| true)
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        self.store.names_of(ino)
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        if !self.rows().written(ino).xattrs {
            return Ok(Vec::new());
        }
        self.store.xattrs(ino)
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        let last_written = self.rows().written(ino).last_stripe;
        if last_written.is_none_or(|last_written| last_written < first) {
            return Ok(Vec::new());
        }
        if first == last {
            return self.one_stripe(ino, first);
        }
        if first < last && last_written == Some(first) {
            let found = self.one_stripe(ino, first)?;
            // Otherwise the stripe may be from a commit that has also added later ones.
            if self.rows().written(ino).last_stripe == last_written {
                return Ok(found);
            }
        }
        self.store.stripes(ino, first, last)
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        self.store.answer(sid, op)
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.store.number(name)
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        if !is_past(from) || to > PAST_KEYS.end {
            return self.store.records(from, to, limit);
        }
        let (known, ended) = {
            let rows = self.rows();
            (rows.gaps.get(from, to, limit), rows.ended)
        };
        if let Some(known) = known {
            return Ok(known);
        }
        // The next row can be a corrupt one of another inode.
        let Some(Ok(mut next)) = (limit == 1).then(|| self.store.records(from, PAST_KEYS.end, 1))
        else {
            return self.store.records(from, to, limit);
        };
        self.rows().gaps.put(from, next.first(), ended);
        next.retain(|(key, _)| &key[..] < to);
        Ok(next)
    }
}

impl<S: MetaStore> MetaStore for CachedStore<S> {
    fn check_available(&self) -> Result<()> {
        self.store.check_available()
    }

    fn standbys(&self) -> super::Standbys {
        self.store.standbys()
    }

    fn probe_commit(&self) -> Result<()> {
        self.store.probe_commit()
    }

    fn epoch(&self) -> Result<u16> {
        self.store.epoch()
    }

    fn raise_epoch(&self) -> Result<u16> {
        self.store.raise_epoch()
    }

    fn last_seq(&self) -> Result<Option<Seq>> {
        self.store.last_seq()
    }

    fn recover(&self) -> Result<Recovered> {
        self.store.recover()
    }

    fn inodes(&self) -> Result<u64> {
        self.store.inodes()
    }

    fn inode_before_commit(&self, ino: Ino) -> Result<Option<Inode>> {
        let before = self.rows().before_commit.get(&ino).cloned();
        before.map_or_else(|| self.inode(ino), |row| Ok(Some(row)))
    }

    fn first_stripes(&self, inos: &[Ino]) -> Result<Vec<Option<Stripe>>> {
        let keys: Vec<_> = inos.iter().map(|ino| (*ino, 0)).collect();
        let read = |keys: &[(Ino, u64)]| {
            self.store.first_stripes(&Vec::from_iter(keys.iter().map(|(ino, _)| *ino)))
        };
        self.get_all(|rows| &mut rows.stripes, &keys, read, is_small)
    }

    fn rows_about(&self, inos: &[Ino]) -> Result<Batch> {
        self.store.rows_about(inos)
    }

    fn note_unused(&self, first: Ino, count: u32) {
        let mut rows = self.rows();
        for ino in first.0..first.0 + u64::from(count) {
            rows.allocated.put(Ino(ino), WrittenRows::default());
        }
    }

    fn shrink(&self, at_least: u64) -> Result<()> {
        self.store.shrink(at_least)
    }

    fn index_names(&self) -> Result<()> {
        self.store.index_names()
    }

    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()> {
        self.rows().begin(batch);
        let committed = self.store.commit(epoch, seq, batch, durability);
        self.rows().end(committed.is_ok().then_some(batch));
        committed
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn finish(&self) -> Result<()> {
        self.store.finish()
    }

    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.store.each_object(each)
    }

    fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
        self.store.counts(names)
    }

    fn xattrs_named(&self, name: &[u8], first: Ino, limit: usize) -> Result<Vec<(Ino, Vec<u8>)>> {
        self.store.xattrs_named(name, first, limit)
    }

    fn garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, RefCount)>> {
        self.store.garbage(after, limit)
    }

    fn each_reference(&self, each: &mut dyn FnMut(Reference)) -> Result<()> {
        self.store.each_reference(each)
    }

    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()> {
        self.store.each_name(each)
    }

    fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
        self.store.each_row(each)
    }

    fn local_bytes(&self) -> Result<u64> {
        self.store.local_bytes()
    }

    fn copy_to(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.store.copy_to(path, each)
    }
}

#[cfg(test)]
mod tests;
