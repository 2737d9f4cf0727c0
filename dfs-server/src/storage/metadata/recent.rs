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
use std::collections::HashSet;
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
    /// The number of commits started. Reads are not cached while one is running.
    begun: u64,
    ended: u64,
}

impl<S> Recent<S> {
    /// Wraps `store`, which must have no other writer.
    pub fn new(store: S) -> Recent<S> {
        let rows = Rows {
            inodes: LruCache::new(KEPT),
            names: LruCache::new(KEPT),
            stripes: LruCache::new(STRIPES),
            whole: LruCache::unbounded(),
            whole_names: 0,
            begun: 0,
            ended: 0,
        };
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
}

impl Rows {
    /// Starts a commit of `batch` by evicting the rows that it changes.
    fn begin(&mut self, batch: &Batch) {
        self.begun += 1;
        for ino in batch.inodes.keys() {
            self.inodes.pop(ino);
        }
        for stripe in batch.stripes.keys() {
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
        self.get(|rows| &mut rows.inodes, ino, || self.store.inode(ino), |_| true)
    }

    fn inode_batch(&self, inos: &[Ino]) -> Result<Vec<Option<Inode>>> {
        let (kept, begun) = {
            let mut rows = self.rows();
            let kept: Vec<_> = inos.iter().map(|ino| rows.inodes.get(ino).cloned()).collect();
            (kept, (rows.begun == rows.ended).then_some(rows.begun))
        };
        let missing = inos.iter().zip(&kept).filter(|(_, row)| row.is_none());
        let missing: Vec<Ino> = missing.map(|(ino, _)| *ino).collect();
        let read = self.store.inode_batch(&missing)?;
        let mut rows = self.rows();
        if begun == Some(rows.begun) {
            for (ino, row) in missing.iter().zip(&read) {
                rows.inodes.put(*ino, row.clone());
            }
        }
        let mut read = read.into_iter();
        Ok(kept.into_iter().map(|row| row.or_else(|| read.next()).flatten()).collect())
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
mod tests {
    use super::super::{MemoryStore, suite};
    use super::*;
    use dfs_core::extent::Source;
    use dfs_core::range::Range;

    #[test]
    fn recent_rows_pass_the_suite() {
        suite::run(|| (Box::new(Recent::new(MemoryStore::new())), ()));
    }

    /// A store that fails all reads of directory entries and stripes.
    struct Unasked(MemoryStore);

    impl Read for Unasked {
        fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
            self.0.inode(ino)
        }
        fn dentries(&self, _: Ino, _: u64, _: u64, _: usize) -> Result<Vec<Dentry>> {
            Err(dfs_core::FsError::from(dfs_core::Code::Io))
        }
        fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
            self.0.names_of(ino)
        }
        fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
            self.0.xattrs(ino)
        }
        fn stripes(&self, _: Ino, _: u64, _: u64) -> Result<Vec<(u64, Stripe)>> {
            Err(dfs_core::FsError::from(dfs_core::Code::Io))
        }
        fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
            self.0.answer(sid, op)
        }
        fn number(&self, name: &str) -> Result<Option<u64>> {
            self.0.number(name)
        }
    }

    impl MetaStore for Unasked {
        fn epoch(&self) -> Result<u16> {
            self.0.epoch()
        }
        fn raise_epoch(&self) -> Result<u16> {
            self.0.raise_epoch()
        }
        fn recover(&self) -> Result<Recovered> {
            self.0.recover()
        }
        fn inodes(&self) -> Result<u64> {
            self.0.inodes()
        }
        fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, how: Durability) -> Result<()> {
            self.0.commit(epoch, seq, batch, how)
        }
        fn flush(&self) -> Result<()> {
            self.0.flush()
        }
        fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
            self.0.each_object(each)
        }
        fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
            self.0.counts(names)
        }
        fn garbage(
            &self,
            after: Option<ObjectName>,
            limit: usize,
        ) -> Result<Vec<(ObjectName, RefCount)>> {
            self.0.garbage(after, limit)
        }
        fn each_reference(&self, each: &mut dyn FnMut(Reference)) -> Result<()> {
            self.0.each_reference(each)
        }
        fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()> {
            self.0.each_name(each)
        }
        fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
            self.0.each_row(each)
        }
    }

    #[test]
    fn negative_lookups_in_a_new_directory_are_cached() {
        let recent = Recent::new(Unasked(MemoryStore::new()));
        let epoch = recent.raise_epoch().unwrap();
        let commit = |n, batch: &Batch| recent.commit(epoch, Seq(n), batch, Durability::Strict);
        let hash = |n: u64| n * COOKIES_PER_HASH;
        let look = |dir, n| recent.dentries(dir, hash(n), hash(n + 1) - 1, usize::MAX);
        let dir = |ino, dir_ver| {
            let mut row = suite::inode(ino, 1);
            (row.attr.kind, row.attr.dir_ver) = (Kind::Directory, dir_ver);
            Some(row)
        };
        let (new, old) = (Ino(5), Ino(6));
        let mut batch = Batch::default();
        batch.inodes.extend([(new, dir(new, 0)), (old, dir(old, 3))]);
        commit(1, &batch).unwrap();
        assert_eq!(look(new, 1), Ok(Vec::new()));
        assert!(look(old, 1).is_err(), "it may have names");
        let list = |dir| recent.dentries(dir, 0, u64::MAX, 1);
        assert_eq!(list(new), Ok(Vec::new()), "the emptiness check of rmdir");
        assert!(list(old).is_err());
        let mut batch = Batch::default();
        let name = dfs_core::name::Name::new(b"a").unwrap();
        let dentry = Dentry { dir: new, cookie: hash(1), name, ino: old, kind: Kind::Directory };
        batch.dentries.insert((new, hash(1)), Some(dentry));
        batch.inodes.insert(new, dir(new, 1));
        commit(2, &batch).unwrap();
        assert!(look(new, 1).is_err(), "it has a name of this hash");
        assert!(list(new).is_err());
        assert_eq!(look(new, 2), Ok(Vec::new()));
        let mut batch = Batch::default();
        batch.inodes.insert(new, None);
        commit(3, &batch).unwrap();
        assert!(look(new, 2).is_err(), "a deleted directory is not tracked");
        assert_eq!(recent.rows().whole_names, 0);
    }

    #[test]
    fn committed_stripes_are_cached_unless_large() {
        let recent = Recent::new(Unasked(MemoryStore::new()));
        let epoch = recent.raise_epoch().unwrap();
        let stripe = |len: u64| {
            let source = Source::Inline(vec![1; len as usize].into());
            vec![Extent { range: Range::new(0, len), source }]
        };
        for (n, len) in [(1, INLINE_MAX), (2, INLINE_MAX + 1), (3, 0)] {
            let row = (len > 0).then(|| stripe(len));
            let mut batch = Batch::default();
            batch.stripes.insert((Ino(5), 7), row.clone());
            recent.commit(epoch, Seq(n), &batch, Durability::Strict).unwrap();
            let known = recent.stripes(Ino(5), 7, 7).ok();
            let want = row.map(|row| (7, row)).into_iter().collect::<Vec<_>>();
            assert_eq!(known, (len <= INLINE_MAX).then_some(want), "of {len} bytes");
        }
        assert!(recent.stripes(Ino(5), 7, 8).is_err() && recent.stripes(Ino(5), 6, 6).is_err());
    }

    /// A row read before a commit must not be cached in place of the committed one.
    #[test]
    fn row_read_during_a_commit_is_not_cached() {
        let recent = Recent::new(MemoryStore::new());
        let epoch = recent.raise_epoch().unwrap();
        let ino = Ino(5);
        let mut batch = Batch::default();
        batch.inodes.insert(ino, Some(suite::inode(ino, 1)));
        let read = recent.get(
            |rows| &mut rows.inodes,
            ino,
            || {
                let old = recent.store.inode(ino);
                recent.commit(epoch, Seq(1), &batch, Durability::Strict).unwrap();
                recent.rows().inodes.clear();
                old
            },
            |_| true,
        );
        assert_eq!(read, Ok(None), "it was read before");
        assert_eq!(recent.inode(ino), Ok(Some(suite::inode(ino, 1))));
    }
}
