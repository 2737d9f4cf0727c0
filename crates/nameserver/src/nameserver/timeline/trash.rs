//! Reads the trash by path, and removes entries from it.

use super::Timeline;
use super::prune::{Keep, Plan};
use super::trash_index::Index;
use crate::nameserver::old_paths::live_dir;
use crate::nameserver::removals::{latest_removal, removal};
use crate::nameserver::resolve::{self, Context};
use crate::storage::metadata::past::{At, FINAL, PastRow, RowKey, Value};
use crate::storage::metadata::records::{self, Point, Removal, Scan, Stored, Table, Totals};
use crate::storage::metadata::{Batch, COOKIES_PER_HASH, Dentry, Read, cookie_base};
use dfs_core::access::{Credentials, EXEC, Privilege};
use dfs_core::attr::{Attr, Kind};
use dfs_core::limits::PATH_COMPONENTS;
use dfs_core::name::Name;
use dfs_core::{Ino, Result};
use std::collections::{BTreeSet, HashMap};

/// Entries or files in one commit.
const PAGE: usize = 128;

/// An entry of the trash.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its ID; later removals have greater ones.
    pub id: u64,
    /// Its path from the caller's root, as if the removed directories were still there.
    pub path: Vec<Name>,
    /// The stored record.
    pub removal: Removal,
}

/// Finds the paths of live and removed directories.
struct Dirs<'a> {
    cx: &'a Context<'a>,
    store: &'a dyn Read,
    /// `None` if the caller cannot search the directory.
    paths: HashMap<Ino, Option<Vec<Name>>>,
    /// The names of the subdirectories of all directories that were scanned.
    names: HashMap<Ino, Name>,
}

impl Dirs<'_> {
    /// The parent and the name that a directory has, or last had.
    fn entry(&mut self, dir: Ino) -> Result<Option<(Ino, Name)>> {
        if let Some(attr) = live_dir(self.store, dir)? {
            if !self.names.contains_key(&dir) && dir != Ino::ROOT {
                resolve::find_entry(self.store, attr.parent, |entry| {
                    if entry.kind == Kind::Directory {
                        self.names.insert(entry.ino, entry.name.clone());
                    }
                    false
                })?;
            }
            return Ok(self.names.get(&dir).map(|name| (attr.parent, name.clone())));
        }
        removed_entry(self.store, dir)
    }

    fn may_search(&self, dir: Ino) -> Result<bool> {
        let last = At { store: self.store, point: FINAL };
        last.inode(dir)?.map_or(Ok(false), |row| resolve::permits(self.cx, &last, &row.attr, EXEC))
    }

    fn path(&mut self, dir: Ino) -> Result<Option<&Vec<Name>>> {
        let (mut at, mut below) = (dir, Vec::new());
        while !self.paths.contains_key(&at) {
            if at == self.cx.who.reach.root {
                self.paths.insert(at, self.may_search(at)?.then(Vec::new));
            } else if let Some((parent, name)) =
                self.entry(at)?.filter(|_| below.len() < PATH_COMPONENTS)
            {
                below.push((std::mem::replace(&mut at, parent), name));
            } else {
                self.paths.insert(at, None);
            }
        }
        for (dir, name) in below.into_iter().rev() {
            let is_open = self.paths[&at].is_some() && self.may_search(dir)?;
            let path = self.paths[&at]
                .as_ref()
                .filter(|_| is_open)
                .map(|above| [&above[..], &[name]].concat());
            self.paths.insert(dir, path);
            at = dir;
        }
        Ok(self.paths[&dir].as_ref())
    }
}

/// A path for each of these files that is in the trash.
pub fn paths_of(
    store: &dyn Read,
    files: impl Iterator<Item = Ino>,
) -> Result<Vec<(Ino, Vec<Name>)>> {
    // The key is only for lookups by name.
    let cx = &Context { who: &Credentials::root(), cookie_key: &[0; 16] };
    let mut dirs = Dirs { cx, store, paths: HashMap::new(), names: HashMap::new() };
    let mut paths = Vec::new();
    for ino in files {
        if let Some((dir, name)) = removed_entry(store, ino)?
            && let Some(above) = dirs.path(dir)?
        {
            paths.push((ino, [&above[..], &[name]].concat()));
        }
    }
    Ok(paths)
}

/// The directory and the name from which an inode in the trash was removed.
fn removed_entry(store: &dyn Read, ino: Ino) -> Result<Option<(Ino, Name)>> {
    let latest = latest_removal(store, ino)?;
    latest.map(|(_, removal)| Ok((Ino(removal.dir), Name::new(&removal.name)?))).transpose()
}

/// The entries that the caller may see at, above or below `path` whose own path `is_wanted`, oldest
/// first: those that it owned or removed, below its root and behind directories that it may search.
pub fn entries(
    cx: &Context<'_>,
    store: &dyn Read,
    path: &[Name],
    is_wanted: impl Fn(&[Name]) -> bool,
) -> Result<Vec<Entry>> {
    find(cx, store, path, |removal| is_shown(cx.who, removal), is_wanted)
}

/// The entries at or below `path` that [`entries`] omits because they are those of other users. The
/// caller may learn only their number.
pub(crate) fn entries_of_others(
    cx: &Context<'_>,
    store: &dyn Read,
    path: &[Name],
) -> Result<Vec<Entry>> {
    if cx.who.may(Privilege::Override) {
        return Ok(Vec::new());
    }
    find(cx, store, path, |removal| !is_shown(cx.who, removal), |other| other.starts_with(path))
}

fn is_shown(who: &Credentials, removal: &Removal) -> bool {
    who.may(Privilege::Override) || [removal.owner, removal.remover].contains(&who.uid)
}

fn find(
    cx: &Context<'_>,
    store: &dyn Read,
    path: &[Name],
    is_selected: impl Fn(&Removal) -> bool,
    is_wanted: impl Fn(&[Name]) -> bool,
) -> Result<Vec<Entry>> {
    let mut dirs = Dirs { cx, store, paths: HashMap::new(), names: HashMap::new() };
    let (who, mut found) = (cx.who, Vec::new());
    let mut add = |id, mut removal: Removal| {
        // Its directory may have been elsewhere at the time.
        let was_inside = std::mem::take(&mut removal.lineage).contains(&who.reach.root.0);
        if is_selected(&removal)
            && was_inside
            && let Some(above) = dirs.path(Ino(removal.dir))?
        {
            let path = [&above[..], &[Name::new(&removal.name)?]].concat();
            if is_wanted(&path) {
                found.push(Entry { id, path, removal });
            }
        }
        Ok(())
    };
    match Index::open(store)?.near(cx, path)? {
        Some(near) => near.into_iter().try_for_each(|(id, removal)| add(id, removal))?,
        None => Scan::new(Table::Removal.key(&[])).each(store, |key, value| {
            add(records::number_in(&key, 0)?, Removal::from_bytes(&value)?)
        })?,
    }
    Ok(found)
}

/// The files that have had one of these paths at a retained point, with their attributes then. A
/// restore makes a new inode, so the past of a file can belong to several.
pub(crate) fn former_files(
    cx: &Context<'_>,
    store: &dyn Read,
    paths: &[Vec<Name>],
) -> Result<Vec<Attr>> {
    let mut dirs = HashMap::from([(&[][..], BTreeSet::from([cx.who.reach.root]))]);
    let mut files = Vec::new();
    for path in paths {
        for depth in 1..=path.len() {
            if depth < path.len() && dirs.contains_key(&path[..depth]) {
                continue;
            }
            let (mut found, name) = (BTreeSet::new(), &path[depth - 1]);
            for dir in &dirs[&path[..depth - 1]] {
                let live = resolve::entry(cx.cookie_key, store, *dir, name)?.map(|it| (FINAL, it));
                for (point, entry) in past_entries(cx, store, *dir, name)?.into_iter().chain(live) {
                    if entry.kind == Kind::Directory {
                        found.insert(entry.ino);
                    } else if depth == path.len() {
                        files.extend(At { store, point }.inode(entry.ino)?.map(|row| row.attr));
                    }
                }
            }
            dirs.insert(&path[..depth], found);
        }
    }
    Ok(files)
}

/// The past rows of a name, with their points.
fn past_entries(
    cx: &Context<'_>,
    store: &dyn Read,
    dir: Ino,
    name: &Name,
) -> Result<Vec<(u64, Dentry)>> {
    let base = cookie_base(cx.cookie_key, name);
    let [from, to] = [base, base + COOKIES_PER_HASH].map(|at| RowKey::Name(dir, at).prefix());
    let mut found = Vec::new();
    for (key, value) in store.records(&from, &to, u16::MAX.into())? {
        if let PastRow { point, value: Some(Value::Name(entry)), .. } =
            PastRow::decode(&key, &value)?
        {
            found.extend((entry.name == *name).then_some((point, entry)));
        }
    }
    Ok(found)
}

/// Adds the removal of an entry to a batch.
pub(super) fn forget(id: u64, removal: &Removal, batch: &mut Batch, totals: &mut Totals) {
    batch.records.insert(Table::Removal.key(&[id]), None);
    batch.records.extend(removal.index_keys(id).map(|key| (key, None)));
    batch.records.insert(Table::Released.key(&[removal.ino, id]), Some(Vec::new()));
    totals.trash = totals.trash.wrapping_sub(removal.cost());
}

/// Adds the removal of those of these entries that still exist.
fn forget_all(store: &dyn Read, ids: &[u64], batch: &mut Batch, totals: &mut Totals) -> Result<()> {
    for &id in ids {
        if let Some(removal) = removal(store, id)? {
            forget(id, &removal, batch, totals);
        }
    }
    Ok(())
}

/// Those of these entries that no other entry needs, oldest first.
fn unneeded(store: &dyn Read, ids: &BTreeSet<u64>) -> Result<Vec<u64>> {
    let (index, mut found) = (Index::open(store)?, BTreeSet::new());
    // A directory is removed after its contents.
    for (id, removal) in index.read(ids)? {
        if removal.inode_kind() != Kind::Directory
            || index.entries_in(Ino(removal.ino), None)?.keys().all(|id| found.contains(id))
        {
            found.insert(id);
        }
    }
    Ok(Vec::from_iter(found))
}

impl Timeline {
    /// Removes entries from the trash, and returns their number. A directory stays while other
    /// entries need it for their paths.
    pub async fn forget(&self, ids: BTreeSet<u64>) -> Result<u64> {
        let ids = self.state.read(move |state| unneeded(&*state.store, &ids)).await?;
        for ids in ids.chunks(PAGE).map(<[u64]>::to_vec) {
            let _editing = self.state.catalog.editing.lock().await;
            let planned = self.state.read(move |state| {
                let (mut batch, mut totals) = Default::default();
                forget_all(&*state.store, &ids, &mut batch, &mut totals).map(|()| (batch, totals))
            });
            let (batch, totals) = planned.await?;
            self.write(batch, totals).await?;
        }
        Ok(ids.len() as u64)
    }

    /// Deletes the history of those of these files that have no name. With [`Keep::Snapshots`], a
    /// file that is still in the trash is spared.
    pub async fn purge(&self, files: Vec<Ino>, keep: Keep) -> Result<()> {
        self.purge_counting(files, keep).await.map(drop)
    }

    /// Like [`purge`](Timeline::purge). Returns the number of files that had history to delete, and
    /// of those that only the trash has spared.
    pub(crate) async fn purge_counting(&self, files: Vec<Ino>, keep: Keep) -> Result<(u64, u64)> {
        let (mut erased, mut spared) = (0, 0);
        for files in files.chunks(PAGE).map(<[Ino]>::to_vec) {
            let (editing, page) = (self.state.catalog.editing.lock().await, files.clone());
            let planned = self.state.read(move |state| {
                let (store, mut ids, mut dirs) = (&*state.store, Vec::new(), BTreeSet::new());
                let mut plan = Plan::new(store, &state.catalog);
                plan.purged.extend(&page);
                let mut counts = (erased, spared);
                for ino in page {
                    let markers = Scan::new(Table::RemovalOf.key(&[ino.0]))
                        .page(store, usize::from(u16::MAX))?;
                    let is_linked = store.inode(ino)?.is_some_and(|row| row.attr.nlink > 0);
                    if !is_linked && (keep == Keep::Nothing || markers.is_empty()) {
                        let before = plan.batch.records.len();
                        dirs.extend(plan.purge(ino, keep)?);
                        counts.0 += u64::from(plan.batch.records.len() > before);
                        ids.extend(markers.iter().map(|(key, _)| records::number_in(key, 1)));
                    } else if !is_linked {
                        counts.1 += 1;
                    }
                }
                let ids: Vec<u64> = ids.into_iter().collect::<Result<_>>()?;
                forget_all(store, &ids, &mut plan.batch, &mut plan.totals)?;
                Ok((plan.batch, plan.totals, Vec::from_iter(dirs), counts))
            });
            let (batch, totals, dirs, counts) = planned.await?;
            (erased, spared) = counts;
            self.write(batch, totals).await?;
            drop(editing);
            let is_affected = |point: &Point| keep == Keep::Nothing || !point.is_named();
            self.coherence.invalidate_in_views(&dirs, &files, is_affected).await?;
        }
        Ok((erased, spared))
    }
}
