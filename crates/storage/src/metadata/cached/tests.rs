use super::super::{MemoryStore, suite};
use super::*;
use dfs_core::extent::Source;
use dfs_core::range::Range;

#[test]
fn cached_store_passes_the_suite() {
    suite::run(|| (Box::new(CachedStore::new(MemoryStore::new())), ()));
}

#[test]
fn newly_allocated_inodes_pass_the_suite() {
    suite::run_with(8, || {
        let cached = CachedStore::new(MemoryStore::new());
        cached.note_unused(Ino(0), 8);
        (Box::new(cached), ())
    });
}

#[test]
fn ten_times_the_capacity_is_read_from_the_store() {
    let cached = CachedStore::with_capacity(MemoryStore::new(), NonZeroUsize::new(10).unwrap(), 10);
    let (epoch, parent) = (cached.raise_epoch().unwrap(), Ino(1000));
    let entry = |n: u64| {
        let name = dfs_core::name::Name::new(n.to_string().as_bytes()).unwrap();
        let cookie = n * COOKIES_PER_HASH;
        Dentry { dir: parent, cookie, name, ino: Ino(n), kind: Kind::Directory }
    };
    let dir = |n: u64| {
        let mut row = suite::inode(Ino(n), 1);
        (row.attr.kind, row.attr.dir_ver) = (Kind::Directory, 0);
        Some(row)
    };
    cached.note_unused(Ino(1), 100);
    for n in 1..=100 {
        let mut batch = Batch::default();
        batch.inodes.insert(Ino(n), dir(n));
        batch.dentries.insert((parent, entry(n).cookie), Some(entry(n)));
        cached.commit(epoch, Seq(n), &batch, Durability::Strict).unwrap();
        assert!(cached.rows().name_hash_count <= 10, "empty directories count too");
    }
    for n in 1..=100 {
        let (first, last) = (entry(n).cookie, entry(n + 1).cookie - 1);
        assert_eq!(cached.dentries(parent, first, last, usize::MAX), Ok(vec![entry(n)]));
        assert_eq!(cached.inode(Ino(n)), Ok(dir(n)));
    }
}

/// A store that fails all reads of directory entries, extended attributes and stripes.
struct FailingReads(MemoryStore);

impl Read for FailingReads {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        self.0.inode(ino)
    }
    fn dentries(&self, _: Ino, _: u64, _: u64, _: usize) -> Result<Vec<Dentry>> {
        Err(dfs_core::FsError::from(dfs_core::Code::Io))
    }
    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        self.0.names_of(ino)
    }
    fn xattrs(&self, _: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        Err(dfs_core::FsError::from(dfs_core::Code::Io))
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

impl MetaStore for FailingReads {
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
    let cached = CachedStore::new(FailingReads(MemoryStore::new()));
    let epoch = cached.raise_epoch().unwrap();
    let commit = |n, batch: &Batch| cached.commit(epoch, Seq(n), batch, Durability::Strict);
    let hash = |n: u64| n * COOKIES_PER_HASH;
    let look = |dir, n| cached.dentries(dir, hash(n), hash(n + 1) - 1, usize::MAX);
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
    let list = |dir| cached.dentries(dir, 0, u64::MAX, 1);
    assert_eq!(list(new), Ok(Vec::new()), "the emptiness check of rmdir");
    assert!(list(old).is_err());
    let mut batch = Batch::default();
    let name = dfs_core::name::Name::new(b"a").unwrap();
    let dentry = Dentry { dir: new, cookie: hash(1), name, ino: old, kind: Kind::Directory };
    batch.dentries.insert((new, hash(1)), Some(dentry.clone()));
    batch.inodes.insert(new, dir(new, 1));
    commit(2, &batch).unwrap();
    assert_eq!(look(new, 1), Ok(vec![dentry]), "the committed entry is cached");
    cached.rows().names.evict(&(new, hash(1)), 0);
    assert!(look(new, 1).is_err(), "it has a name of this hash");
    assert!(list(new).is_err());
    assert_eq!(look(new, 2), Ok(Vec::new()));
    let mut batch = Batch::default();
    batch.inodes.insert(new, None);
    commit(3, &batch).unwrap();
    assert!(look(new, 2).is_err(), "a deleted directory is not tracked");
    assert_eq!(cached.rows().name_hash_count, 0);
}

#[test]
fn committed_stripes_are_cached_unless_large() {
    let cached = CachedStore::new(FailingReads(MemoryStore::new()));
    let epoch = cached.raise_epoch().unwrap();
    let stripe = |len: u64| {
        let source = Source::Inline(vec![1; len as usize].into());
        vec![Extent { range: Range::new(0, len), source }]
    };
    for (n, len) in [(1, INLINE_MAX), (2, INLINE_MAX + 1), (3, 0)] {
        let row = (len > 0).then(|| stripe(len));
        let mut batch = Batch::default();
        batch.stripes.insert((Ino(5), 7), row.clone());
        cached.commit(epoch, Seq(n), &batch, Durability::Strict).unwrap();
        let known = cached.stripes(Ino(5), 7, 7).ok();
        let want = row.map(|row| (7, row)).into_iter().collect::<Vec<_>>();
        assert_eq!(known, (len <= INLINE_MAX).then_some(want), "of {len} bytes");
    }
    assert!(cached.stripes(Ino(5), 7, 8).is_err() && cached.stripes(Ino(5), 6, 6).is_err());
}

/// A row read before a commit must not be cached in place of the committed one.
#[test]
fn row_read_during_a_commit_is_not_cached() {
    let cached = CachedStore::new(MemoryStore::new());
    let epoch = cached.raise_epoch().unwrap();
    let ino = Ino(5);
    let mut batch = Batch::default();
    batch.inodes.insert(ino, Some(suite::inode(ino, 1)));
    let read = cached.get(
        |rows| &mut rows.inodes,
        ino,
        || {
            let old = cached.store.inode(ino);
            cached.commit(epoch, Seq(1), &batch, Durability::Strict).unwrap();
            cached.rows().inodes.evict(&ino, 1);
            old
        },
        |_| true,
    );
    assert_eq!(read, Ok(None), "it was read before");
    assert_eq!(cached.inode(ino), Ok(Some(suite::inode(ino, 1))));
}

/// While a client sends changes without waiting, some commit is always running.
#[test]
fn row_read_during_a_commit_of_other_rows_is_cached() {
    let cached = CachedStore::new(MemoryStore::new());
    let batch = Batch { inodes: [(Ino(5), None)].into(), ..Batch::default() };
    cached.rows().begin(&batch);
    assert_eq!(cached.inode(Ino(5)), Ok(None));
    assert_eq!(cached.inode_batch(&[Ino(5), Ino(6)]), Ok(vec![None, None]));
    assert_eq!(cached.inode(Ino(7)), Ok(None));
    cached.rows().end(None);
    let is_cached = |ino| cached.rows().inodes.get(&Ino(ino)).is_some();
    assert_eq!([5, 6, 7].map(is_cached), [false, true, true]);
}

#[test]
fn new_files_are_read_and_removed_without_a_store_read() {
    let (cached, dir, files) =
        (CachedStore::new(FailingReads(MemoryStore::new())), Ino(5), 10..1010);
    let commit = |n, batch: &Batch| cached.commit(0, Seq(n), batch, Durability::Strict).unwrap();
    let mut row = suite::inode(dir, 1);
    (row.attr.kind, row.attr.dir_ver) = (Kind::Directory, 0);
    commit(1, &Batch { inodes: [(dir, Some(row))].into(), ..Batch::default() });
    cached.note_unused(Ino(10), 1000);
    let name = dfs_core::name::Name::new(b"a").unwrap();
    // Two names have each hash.
    let entry = |n| {
        let cookie = n / 2 * COOKIES_PER_HASH + n % 2;
        Dentry { dir, cookie, name: name.clone(), ino: Ino(n), kind: Kind::File }
    };
    let look = |n| {
        let first = first_of(entry(n).cookie);
        cached.dentries(dir, first, first + COOKIES_PER_HASH - 1, usize::MAX).unwrap()
    };
    let (mut created, mut removed) = (Batch::default(), Batch::default());
    for n in files.clone() {
        created.inodes.insert(Ino(n), Some(suite::inode(Ino(n), 5)));
        created.dentries.insert((dir, entry(n).cookie), Some(entry(n)));
        created.stripes.insert((Ino(n), 0), Some(suite::stripe(n)));
    }
    commit(2, &created);
    for n in files.clone().step_by(2) {
        assert_eq!(look(n), [entry(n), entry(n + 1)]);
        assert_eq!(cached.stripes(Ino(n), 0, u64::MAX), Ok(vec![(0, suite::stripe(n))]));
        assert_eq!(cached.xattrs(Ino(n)), Ok(Vec::new()));
        removed.dentries.insert((dir, entry(n).cookie), None);
    }
    commit(3, &removed);
    files.step_by(2).for_each(|n| assert_eq!(look(n), [entry(n + 1)]));
}

#[test]
fn entries_of_a_failed_commit_are_not_cached() {
    let cached = CachedStore::new(MemoryStore::new());
    let look = || cached.dentries(Ino(1), 512, 511 + COOKIES_PER_HASH, usize::MAX).unwrap().len();
    assert_eq!(look(), 0);
    cached.commit(9, Seq(1), &suite::whole_tree(), Durability::Strict).unwrap_err();
    assert_eq!(look(), 0);
    cached.commit(0, Seq(1), &Batch::default(), Durability::Strict).unwrap();
    assert_eq!(look(), 0);
    cached.commit(0, Seq(2), &suite::whole_tree(), Durability::Strict).unwrap();
    assert_eq!(look(), 1);
}

#[test]
fn unused_inode_numbers_need_no_read_until_a_batch_uses_them() {
    let cached = CachedStore::new(FailingReads(MemoryStore::new()));
    cached.note_unused(Ino(5), 2);
    let stripes = |ino| cached.stripes(Ino(ino), 0, 9).ok();
    assert_eq!([4, 5, 6, 7].map(stripes), [None, Some(vec![]), Some(vec![]), None]);
    assert_eq!(cached.inode(Ino(5)), Ok(None));
    assert!(cached.rows().inodes.get(&Ino(5)).is_none(), "the store was not read");
    let mut batch = Batch::default();
    batch.inodes.insert(Ino(5), Some(suite::inode(Ino(5), 1)));
    batch.stripes.insert((Ino(6), 0), None);
    cached.commit(0, Seq(1), &batch, Durability::Strict).unwrap();
    assert_eq!([5, 6].map(stripes), [Some(vec![]), Some(vec![])], "no stripe was stored");
    batch.stripes.insert((Ino(6), 1), Some(suite::stripe(1)));
    batch.xattrs.insert((Ino(6), b"user.a".to_vec()), Some(Vec::new()));
    cached.commit(0, Seq(2), &batch, Durability::Strict).unwrap();
    assert_eq!([5, 6].map(stripes), [Some(vec![]), None]);
    assert_eq!([5, 6].map(|ino| cached.xattrs(Ino(ino)).ok()), [Some(vec![]), None]);
    assert_eq!(cached.inode(Ino(5)), Ok(Some(suite::inode(Ino(5), 1))));
}

#[test]
fn directory_is_known_as_it_was_before_the_running_commit() {
    let (cached, ino) = (CachedStore::new(MemoryStore::new()), Ino(5));
    let [old, new] = [1, 2].map(|dir_ver| {
        let mut row = suite::inode(ino, 2);
        (row.attr.kind, row.attr.dir_ver) = (Kind::Directory, dir_ver);
        Batch { inodes: [(ino, Some(row))].into(), ..Batch::default() }
    });
    cached.commit(0, Seq(1), &old, Durability::Strict).unwrap();
    cached.rows().begin(&new);
    cached.store.commit(0, Seq(2), &new, Durability::Strict).unwrap();
    assert_eq!(cached.inode_before_commit(ino).unwrap(), old.inodes[&ino]);
    assert_eq!(cached.inode(ino).unwrap(), new.inodes[&ino]);
    cached.rows().end(Some(&new));
    assert_eq!(cached.inode_before_commit(ino).unwrap(), new.inodes[&ino]);
}

#[test]
fn first_stripes_are_read_together_and_cached() {
    let cached = CachedStore::new(MemoryStore::new());
    let source = Source::Inline(vec![1; 3].into());
    let stripe = vec![Extent { range: Range::new(0, 3), source }];
    let batch = Batch { stripes: [((Ino(5), 0), Some(stripe.clone()))].into(), ..Batch::default() };
    cached.store.commit(0, Seq(1), &batch, Durability::Strict).unwrap();
    for _ in 0..2 {
        assert_eq!(cached.first_stripes(&[Ino(6), Ino(5)]), Ok(vec![None, Some(stripe.clone())]));
        assert_eq!(cached.rows().stripes.get(&(Ino(5), 0)), Some(&Some(stripe.clone())));
    }
}
