//! Shows old trees among the live inodes, under the numbers of [`dfs_core::history::view`].
//!
//! The rows of an inode are correct at a point only if it was in the point's directory, and numbers
//! can be guessed. An old inode therefore exists only if entries lead to it from its view's root.

use super::catalog::Catalog;
use super::resolve::{self, Context};
use crate::storage::metadata::past::{At, FINAL};
use crate::storage::metadata::records::{Point, View};
use crate::storage::metadata::{
    Batch, Dentry, Durability, Inode, MetaStore, Read, Record, Recovered, Reference, Row, Stripe,
};
use dfs_core::access::{ACL_ACCESS, Acl, EXEC};
use dfs_core::attr::Kind;
use dfs_core::extent::ObjectName;
use dfs_core::history::view::{Numbered, in_view, is_old, numbered, snapshots_dir};
use dfs_core::limits::PATH_COMPONENTS;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, OpId, Result, Seq, SessionId};
use lru::LruCache;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

/// Old inodes whose entry is remembered.
const REACHED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");
/// An old program may have a known flaw, so it runs without privileges.
const SET_ID: u32 = 0o6000;
const CAPABILITY: &[u8] = b"security.capability";

/// The live store with all views.
pub struct StoreWithViews {
    store: Arc<dyn MetaStore>,
    catalog: Arc<Catalog>,
    reached: Mutex<LruCache<Ino, Dentry>>,
}

fn stale() -> FsError {
    FsError::new(Code::Stale, "this snapshot or time is no longer retained")
}

fn translated(view: u64, ino: Ino) -> Result<Ino> {
    let text = || format!("the number of inode {ino} is too large for history");
    in_view(view, ino).ok_or_else(|| FsError::new(Code::NotSupported, text()))
}

/// The numbers that the inodes of old trees have in the store.
fn live_numbers(inos: &[Ino]) -> Vec<Ino> {
    let live =
        |ino: &Ino| if let Numbered::Old(_, ino) = numbered(*ino) { Some(ino) } else { None };
    inos.iter().filter_map(live).collect()
}

/// Fails with `AccessDenied` unless, at a point, the caller could search `dir` and all directories
/// between it and the caller's root.
pub fn demand_old_path(cx: &Context<'_>, at: &At<'_>, dir: Ino) -> Result<()> {
    for dir in resolve::lineage(at, dir)? {
        if !resolve::permits(cx, at, &resolve::attr(at, dir)?, EXEC)?
            || !resolve::permits_now(cx, at.store, dir, EXEC)?
        {
            break;
        }
        if dir == cx.who.reach.root {
            return Ok(());
        }
    }
    let text = format!("user {} had no access to this path at that time", cx.who.uid);
    Err(FsError::new(Code::AccessDenied, text))
}

/// Fails as [`demand_old_path`] unless the caller could reach the directory `dir` at a point.
pub fn demand_old_dir(cx: &Context<'_>, at: &At<'_>, dir: Ino) -> Result<()> {
    match dir == cx.who.reach.root {
        true => Ok(()),
        false => demand_old_path(cx, at, resolve::attr(at, dir)?.parent),
    }
}

/// Who may use a directory: its owner, its group, its permissions and its ACL.
pub(super) type DirAccess = (u32, u32, u32, Option<Acl>);

/// The access to a live or an old directory; `None` for any other inode.
pub(super) fn dir_access(store: &dyn Read, ino: Ino) -> Result<Option<DirAccess>> {
    let dir = store.inode(ino)?.map(|row| row.attr);
    let Some(dir) = dir.filter(|attr| attr.kind == Kind::Directory) else {
        return Ok(None);
    };
    Ok(Some((dir.uid, dir.gid, dir.mode & 0o555, resolve::acl(store, &dir)?)))
}

/// Whether the live directory may refuse users that this old one admits. A client's kernel knows
/// only the old permissions, so it must not cache the names.
pub(super) fn has_other_access_now(store: &dyn Read, ino: Ino) -> Result<bool> {
    let Numbered::Old(_, live) = numbered(ino) else { return Ok(false) };
    let Some(now) = dir_access(&At { store, point: FINAL }, live)? else { return Ok(false) };
    Ok(dir_access(store, ino)? != Some(now))
}

/// Applies [`demand_old_dir`] to the view of an inode, if it is in one.
pub fn demand_view(cx: &Context<'_>, store: &dyn Read, catalog: &Catalog, ino: Ino) -> Result<()> {
    let Numbered::Old(number, _) = numbered(ino) else { return Ok(()) };
    let view = catalog.use_view(number).ok_or_else(stale)?;
    demand_old_dir(cx, &At { store, point: view.point }, Ino(view.root))
}

impl StoreWithViews {
    /// Adds the views of `catalog` to a store.
    pub fn new(store: Arc<dyn MetaStore>, catalog: Arc<Catalog>) -> StoreWithViews {
        // `new` would allocate the whole table.
        let mut reached = LruCache::unbounded();
        reached.resize(REACHED_MAX);
        StoreWithViews { store, catalog, reached: Mutex::new(reached) }
    }

    fn reached(&self) -> MutexGuard<'_, LruCache<Ino, Dentry>> {
        self.reached.lock().expect("no panic under this lock")
    }

    /// Reads rows of an old inode. Fails with `Stale` if it does not exist.
    fn read<T>(
        &self,
        (number, ino): (u64, Ino),
        read: impl FnOnce(At<'_>, View) -> Result<T>,
    ) -> Result<T> {
        let view = self.catalog.use_view(number).ok_or_else(stale)?;
        let at = At { store: &*self.store, point: view.point };
        self.find_path(&at, number, view, ino)?;
        let found = read(at, view)?;
        // Rows are pruned only after their point is dropped.
        self.catalog.use_view(number).map(|_| found).ok_or_else(stale)
    }

    /// Finds the entries that lead to an inode, unless they are remembered.
    fn find_path(&self, at: &At<'_>, number: u64, view: View, mut ino: Ino) -> Result<()> {
        let mut unknown = Vec::new();
        while ino.0 != view.root && self.reached().get(&translated(number, ino)?).is_none() {
            let parent = at.inode(ino)?.ok_or_else(stale)?.attr.parent;
            if unknown.len() == PATH_COMPONENTS || parent == ino {
                return Err(stale());
            }
            unknown.push((parent, ino));
            ino = parent;
        }
        for (dir, ino) in unknown.into_iter().rev() {
            // The siblings are likely to be needed next.
            let is_it = |entry: &Dentry| self.remember(number, entry).is_ok() && entry.ino == ino;
            resolve::find_entry(at, dir, is_it)?.ok_or_else(stale)?;
        }
        Ok(())
    }

    fn remember(&self, number: u64, entry: &Dentry) -> Result<Dentry> {
        let (dir, ino) = (translated(number, entry.dir)?, translated(number, entry.ino)?);
        let entry = Dentry { dir, ino, ..entry.clone() };
        self.reached().put(ino, entry.clone());
        Ok(entry)
    }

    fn old_inode(&self, number: u64, ino: Ino) -> Result<Inode> {
        self.read((number, ino), |at, view| {
            let mut row = at.inode(ino)?.filter(|row| row.attr.nlink > 0).ok_or_else(stale)?;
            let attr = &mut row.attr;
            attr.parent = match ino.0 == view.root {
                true => snapshots_dir(Ino(view.shown_in)).ok_or_else(stale)?,
                false => translated(number, attr.parent)?,
            };
            (attr.ino, attr.rdev) = (translated(number, ino)?, 0);
            if attr.kind != Kind::Directory {
                attr.mode &= !SET_ID;
            }
            Ok(row)
        })
    }

    /// The `.snapshots` of a directory, which has its owner and its read permissions.
    fn snapshots_inode(&self, dir: Ino, ino: Ino) -> Result<Option<Inode>> {
        let is_browsable = self.catalog.tables().settings.is_some_and(|all| all.browsable);
        let is_dir = |row: &Inode| row.attr.kind == Kind::Directory && row.attr.nlink > 0;
        Ok(self.store.inode(dir)?.filter(|row| is_browsable && is_dir(row)).map(|mut row| {
            let attr = &mut row.attr;
            // A link count of 1 tells programs that the number of subdirectories is unknown.
            (attr.ino, attr.parent, attr.nlink, attr.size) = (ino, dir, 1, 0);
            attr.mode &= 0o555;
            row
        }))
    }
}

impl Read for StoreWithViews {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        match numbered(ino) {
            Numbered::Live => self.store.inode(ino),
            Numbered::Snapshots(dir) => self.snapshots_inode(dir, ino),
            Numbered::Old(number, ino) => match self.old_inode(number, ino) {
                Err(error) if error.code == Code::Stale => Ok(None),
                row => row.map(Some),
            },
        }
    }

    fn inode_batch(&self, inos: &[Ino]) -> Result<Vec<Option<Inode>>> {
        if !inos.iter().any(|ino| is_old(*ino)) {
            return self.store.inode_batch(inos);
        }
        // One read brings the live rows into the cache.
        self.store.inode_batch(&live_numbers(inos))?;
        inos.iter().map(|ino| self.inode(*ino)).collect()
    }

    /// The entries of a `.snapshots` depend on the caller, so they are not found here.
    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        let Numbered::Old(number, dir) = numbered(dir) else {
            return self.store.dentries(dir, first, last, limit);
        };
        let entries = self.read((number, dir), |at, _| at.dentries(dir, first, last, limit))?;
        entries.iter().map(|entry| self.remember(number, entry)).collect()
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        let Numbered::Old(number, old) = numbered(ino) else { return self.store.names_of(ino) };
        self.read((number, old), |_, _| Ok(Vec::from_iter(self.reached().get(&ino).cloned())))
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let (mut all, is_shown): (_, fn(&[u8]) -> bool) = match numbered(ino) {
            Numbered::Live => return self.store.xattrs(ino),
            Numbered::Snapshots(dir) => (self.store.xattrs(dir)?, |name| name == ACL_ACCESS),
            Numbered::Old(number, ino) => {
                let all = self.read((number, ino), |at, _| resolve::visible_xattrs(&at, ino))?;
                (all, |name| name != CAPABILITY)
            }
        };
        all.retain(|(name, _)| is_shown(name));
        Ok(all)
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        match numbered(ino) {
            Numbered::Old(number, ino) => {
                self.read((number, ino), |at, _| at.stripes(ino, first, last))
            }
            _ => self.store.stripes(ino, first, last),
        }
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        self.store.answer(sid, op)
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.store.number(name)
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        self.store.records(from, to, limit)
    }

    fn point_of_view(&self, number: u64) -> Result<Option<Point>> {
        let tables = self.catalog.tables();
        Ok(tables.views.get(&number).and_then(|view| tables.points.get(&view.point)).cloned())
    }
}

/// Implements methods by calling those of the live store.
macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($arg: $kind),*) -> $result {
            self.store.$name($($arg),*)
        })*
    };
}

impl MetaStore for StoreWithViews {
    fn inode_before_commit(&self, ino: Ino) -> Result<Option<Inode>> {
        if is_old(ino) { self.inode(ino) } else { self.store.inode_before_commit(ino) }
    }

    fn first_stripes(&self, inos: &[Ino]) -> Result<Vec<Option<Stripe>>> {
        let first = |ino: &Ino| Ok(self.stripes(*ino, 0, 0)?.pop().map(|(_, stripe)| stripe));
        if !inos.iter().any(|ino| is_old(*ino)) {
            return self.store.first_stripes(inos);
        }
        // One read brings the live rows into the cache.
        self.store.first_stripes(&live_numbers(inos))?;
        inos.iter().map(first).collect()
    }

    forward! {
        fn check_available() -> Result<()>;
        fn standbys() -> crate::storage::metadata::Standbys;
        fn probe_commit() -> Result<()>;
        fn epoch() -> Result<u16>;
        fn raise_epoch() -> Result<u16>;
        fn recover() -> Result<Recovered>;
        fn inodes() -> Result<u64>;
        fn commit(epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()>;
        fn flush() -> Result<()>;
        fn finish() -> Result<()>;
        fn rows_about(inos: &[Ino]) -> Result<Batch>;
        fn note_unused(first: Ino, count: u32) -> ();
        fn index_names() -> Result<()>;
        fn shrink(at_least: u64) -> Result<()>;
        fn each_object(each: &mut dyn FnMut(ObjectName)) -> Result<()>;
        fn counts(names: &[ObjectName]) -> Result<Vec<Option<RefCount>>>;
        fn garbage(after: Option<ObjectName>, limit: usize) -> Result<Vec<(ObjectName, RefCount)>>;
        fn xattrs_named(name: &[u8], first: Ino, limit: usize) -> Result<Vec<(Ino, Vec<u8>)>>;
        fn each_reference(each: &mut dyn FnMut(Reference)) -> Result<()>;
        fn each_name(each: &mut dyn FnMut(Dentry)) -> Result<()>;
        fn each_row(each: &mut dyn FnMut(Result<Row>)) -> Result<()>;
        fn local_bytes() -> Result<u64>;
        fn copy_to(path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()>;
    }
}
