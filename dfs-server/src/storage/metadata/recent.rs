//! An LRU cache of rows in front of a store. Lookups and changes read the same few rows repeatedly,
//! and each read of the store costs a transaction.
//!
//! Only this process writes. A commit evicts the rows it changes before it starts, and caches the
//! new ones on success. Rows read during a commit may be stale and are not cached.

use super::rows::{COOKIES_PER_HASH, Dentry, Inode, Row, Stripe};
use super::{Batch, Durability, MetaStore, Read, Recovered, Reference};
use dfs_core::attr::Kind;
use dfs_core::extent::{Extent, ObjectName};
use dfs_core::limits::INLINE_MAX;
use dfs_core::refcount::RefCount;
use dfs_core::{Ino, OpId, Result, Seq, SessionId};
use lru::LruCache;
use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

/// Cache capacity for each kind of row; on the order of 10 MB.
const KEPT: NonZeroUsize = NonZeroUsize::new(32 * 1024).unwrap();

/// Cached stripes, each with at most [`INLINE_MAX`] inline bytes; about 16 MB.
const STRIPES: NonZeroUsize = NonZeroUsize::new(256).unwrap();

/// Maximum number of name hashes for fully known directories, which are evicted in LRU order.
const WHOLE_NAMES: usize = 1024 * 1024;

/// A store with its recently used rows in memory.
pub struct Recent<S> {
    store: S,
    rows: Mutex<Rows>,
}

struct Rows {
    inodes: LruCache<Ino, Option<Inode>>,
    /// The entries of a directory that share a name hash, keyed by the hash's first cookie.
    names: LruCache<(Ino, u64), Vec<Dentry>>,
    /// Appends to a file commit to the same stripe repeatedly.
    stripes: LruCache<(Ino, u64), Option<Stripe>>,
    /// For recently created directories, a superset of their name hashes. A name whose hash is
    /// missing does not exist, which saves the store read for nearly every create.
    whole: LruCache<Ino, HashSet<u64>>,
    /// The number of hashes in `whole`, plus one per directory.
    whole_names: usize,
    /// Allocated inode numbers that no row refers to yet.
    unused: LruCache<Ino, ()>,
    /// The cached directories that the running commit changes, as they were before it.
    before_commit: HashMap<Ino, Inode>,
    /// The number of commits started. Reads are not cached while one is running.
    begun: u64,
    ended: u64,
}

impl<S> Recent<S> {
    /// Wraps `store`, which must have no other writer.
    pub fn new(store: S) -> Recent<S> {
        let mut rows = Rows {
            inodes: LruCache::new(KEPT),
            names: LruCache::new(KEPT),
            stripes: LruCache::new(STRIPES),
            whole: LruCache::unbounded(),
            whole_names: 0,
            unused: LruCache::unbounded(),
            before_commit: HashMap::new(),
            begun: 0,
            ended: 0,
        };
        // `new` would allocate the whole table.
        rows.unused.resize(KEPT);
        Recent { store, rows: Mutex::new(rows) }
    }

    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock().expect("no panic under this lock")
    }

    /// Returns the cached value of `key`, or else the result of `read`. That result is cached if
    /// `is_kept` accepts it and no commit ran concurrently.
    fn get<K: Eq + Hash, V: Clone>(
        &self,
        of: impl Fn(&mut Rows) -> &mut LruCache<K, V>,
        key: K,
        read: impl FnOnce() -> Result<V>,
        is_kept: impl FnOnce(&V) -> bool,
    ) -> Result<V> {
        let begun = {
            let mut rows = self.rows();
            if let Some(value) = of(&mut rows).get(&key) {
                return Ok(value.clone());
            }
            (rows.begun == rows.ended).then_some(rows.begun)
        };
        let value = read()?;
        let mut rows = self.rows();
        if begun == Some(rows.begun) && is_kept(&value) {
            of(&mut rows).put(key, value.clone());
        }
        Ok(value)
    }

    /// Like `get` for several keys. `read` gets those that are not cached.
    fn get_all<K: Copy + Eq + Hash, V: Clone>(
        &self,
        of: impl Fn(&mut Rows) -> &mut LruCache<K, Option<V>>,
        keys: &[K],
        read: impl FnOnce(&[K]) -> Result<Vec<Option<V>>>,
        is_kept: impl Fn(&V) -> bool,
    ) -> Result<Vec<Option<V>>> {
        let (kept, begun) = {
            let mut rows = self.rows();
            let kept: Vec<_> = keys.iter().map(|key| of(&mut rows).get(key).cloned()).collect();
            (kept, (rows.begun == rows.ended).then_some(rows.begun))
        };
        let missing = keys.iter().zip(&kept).filter(|(_, row)| row.is_none());
        let missing: Vec<K> = missing.map(|(key, _)| *key).collect();
        let read = read(&missing)?;
        let mut rows = self.rows();
        if begun == Some(rows.begun) {
            for (key, row) in missing.iter().zip(&read) {
                if row.as_ref().is_none_or(&is_kept) {
                    of(&mut rows).put(*key, row.clone());
                }
            }
        }
        let mut read = read.into_iter();
        Ok(kept.into_iter().map(|row| row.or_else(|| read.next()).flatten()).collect())
    }
}

impl Rows {
    /// Starts a commit of `batch` by evicting the rows that it changes.
    fn begin(&mut self, batch: &Batch) {
        self.begun += 1;
        for ino in batch.inodes.keys() {
            self.unused.pop(ino);
            let row = self.inodes.pop(ino).flatten();
            let dir = row.filter(|row| row.attr.kind == Kind::Directory);
            self.before_commit.extend(dir.map(|dir| (*ino, dir)));
        }
        for stripe in batch.stripes.keys() {
            self.unused.pop(&stripe.0);
            self.stripes.pop(stripe);
        }
        for ((dir, cookie), row) in &batch.dentries {
            self.names.pop(&(*dir, first_of(*cookie)));
            if row.is_some() {
                self.named(*dir, first_of(*cookie));
            }
        }
    }

    /// Records that `dir` is about to get a name with this hash. If the commit fails, the extra
    /// hash only costs a store read.
    fn named(&mut self, dir: Ino, hash: u64) {
        let Some(hashes) = self.whole.get_mut(&dir) else { return };
        self.whole_names += usize::from(hashes.insert(hash));
        while self.whole_names > WHOLE_NAMES
            && let Some((_, hashes)) = self.whole.pop_lru()
        {
            self.whole_names -= hashes.len() + 1;
        }
    }

    /// Starts tracking the names of a new, empty directory, or stops tracking a deleted one.
    fn made(&mut self, ino: Ino, row: Option<&Inode>) {
        let is_empty = |row: &Inode| row.attr.kind == Kind::Directory && row.attr.dir_ver == 0;
        if row.is_some_and(is_empty) {
            self.whole_names += usize::from(self.whole.put(ino, HashSet::new()).is_none());
        } else if row.is_none()
            && let Some(hashes) = self.whole.pop(&ino)
        {
            self.whole_names -= hashes.len() + 1;
        }
    }

    /// Whether it is known that no name in `dir` has this hash.
    fn is_absent(&mut self, dir: Ino, hash: u64) -> bool {
        self.whole.get(&dir).is_some_and(|hashes| !hashes.contains(&hash))
    }

    /// Whether `dir` is known to have never had an entry.
    fn is_empty(&mut self, dir: Ino) -> bool {
        self.whole.get(&dir).is_some_and(HashSet::is_empty)
    }

    fn end(&mut self, committed: Option<&Batch>) {
        self.ended += 1;
        self.before_commit.clear();
        for (ino, row) in committed.into_iter().flat_map(|batch| &batch.inodes) {
            self.inodes.put(*ino, row.clone());
            self.made(*ino, row.as_ref());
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

/// The first cookie of the hash bucket that contains `cookie`.
fn first_of(cookie: u64) -> u64 {
    cookie - cookie % COOKIES_PER_HASH
}

impl<S: MetaStore> Read for Recent<S> {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        if self.rows().unused.contains(&ino) {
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
        self.store.xattrs(ino)
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        if self.rows().unused.contains(&ino) {
            return Ok(Vec::new());
        }
        if first != last {
            return self.store.stripes(ino, first, last);
        }
        let read = || Ok(self.store.stripes(ino, first, first)?.pop().map(|(_, stripe)| stripe));
        let is_kept = |stripe: &Option<Stripe>| stripe.as_ref().is_none_or(is_small);
        let stripe = self.get(|rows| &mut rows.stripes, (ino, first), read, is_kept)?;
        Ok(stripe.map(|stripe| (first, stripe)).into_iter().collect())
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        self.store.answer(sid, op)
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.store.number(name)
    }
}

impl<S: MetaStore> MetaStore for Recent<S> {
    fn check_available(&self) -> Result<()> {
        self.store.check_available()
    }

    fn epoch(&self) -> Result<u16> {
        self.store.epoch()
    }

    fn raise_epoch(&self) -> Result<u16> {
        self.store.raise_epoch()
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

    fn note_unused(&self, first: Ino, count: u32) {
        let mut rows = self.rows();
        for ino in first.0..first.0 + u64::from(count) {
            rows.unused.put(Ino(ino), ());
        }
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

    fn copy_to(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.store.copy_to(path, each)
    }
}

#[cfg(test)]
mod tests;
