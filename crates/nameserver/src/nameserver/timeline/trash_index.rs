//! Finds entries of the trash by their place in the tree, so that a command about one path does not
//! read the whole trash.

use crate::nameserver::resolve::{self, Context};
use crate::storage::metadata::Read;
use crate::storage::metadata::number_names::TRASH_INDEX_FROM;
use crate::storage::metadata::records::{self, Removal, Scan, Stored, Table, Totals};
use dfs_core::attr::Kind;
use dfs_core::name::Name;
use dfs_core::quota::Account;
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The index by directory.
pub(super) struct Index<'a> {
    store: &'a dyn Read,
    /// The keys that earlier releases have not written, until their entries expire.
    missing: BTreeSet<Vec<u8>>,
}

impl<'a> Index<'a> {
    pub fn open(store: &'a dyn Read) -> Result<Index<'a>> {
        let first_indexed = store.number(TRASH_INDEX_FROM)?.unwrap_or(0);
        let mut missing = BTreeSet::new();
        let older = Scan::between(Table::Removal.key(&[]), Table::Removal.key(&[first_indexed]));
        older.each(store, |key, value| {
            missing.extend(Removal::from_bytes(&value)?.index_keys(records::number_in(&key, 0)?));
            Ok(())
        })?;
        Ok(Index { store, missing })
    }

    /// The entries in a directory. With a name, those of it and perhaps of a few others.
    pub fn entries_in(&self, dir: Ino, name: Option<&Name>) -> Result<BTreeMap<u64, Removal>> {
        let hash = name.map(|name| Removal::hash_of(name.as_bytes()));
        let prefix = Table::RemovalIn.key(&Vec::from_iter([dir.0].into_iter().chain(hash)));
        let mut keys =
            Vec::from_iter(self.missing.range(prefix.clone()..records::end_of(&prefix)).cloned());
        Scan::new(prefix).each(self.store, |key, _| {
            keys.push(key);
            Ok(())
        })?;
        let ids = keys.iter().map(|key| records::number_in(key, 2));
        self.read(&ids.collect::<Result<_>>()?)
    }

    /// The entries with these IDs. Those of one deletion are adjacent, and share their reads.
    pub fn read(&self, ids: &BTreeSet<u64>) -> Result<BTreeMap<u64, Removal>> {
        let (mut found, mut next) = (BTreeMap::new(), 0);
        let end = Table::Removal.key(&[ids.last().map_or(0, |last| last + 1)]);
        let limit = ids.len().min(records::PAGE);
        while let Some(first) = ids.range(next..).next() {
            let page = self.store.records(&Table::Removal.key(&[*first]), &end, limit)?;
            for (key, value) in &page {
                let id = records::number_in(key, 0)?;
                if ids.contains(&id) {
                    found.insert(id, Removal::from_bytes(value)?);
                }
                next = id + 1;
            }
            if page.len() < limit {
                break;
            }
        }
        Ok(found)
    }

    /// At least the entries at, above and below a path, whoever may see them. `None` if reading the
    /// whole trash is less work.
    pub fn near(&self, cx: &Context<'_>, path: &[Name]) -> Result<Option<BTreeMap<u64, Removal>>> {
        let mut found = BTreeMap::new();
        let (mut live, mut removed) = (Some(cx.who.reach.root), Vec::new());
        for name in path {
            for dir in std::mem::take(&mut removed).into_iter().chain(live) {
                let mut entries = self.entries_in(dir, Some(name))?;
                removed.extend(directories(&entries));
                found.append(&mut entries);
            }
            let entry = live.map(|dir| resolve::entry(cx.cookie_key, self.store, dir, name));
            let entry = entry.transpose()?.flatten();
            live = entry.filter(|entry| entry.kind == Kind::Directory).map(|entry| entry.ino);
        }
        if live.map_or(Ok(false), |dir| self.outweighs_trash(dir))? {
            return Ok(None);
        }
        let mut live = Vec::from_iter(live);
        while let Some(dir) = live.pop() {
            let entries = resolve::all_entries(self.store, dir)?.into_iter();
            live.extend(entries.filter(|it| it.kind == Kind::Directory).map(|it| it.ino));
            removed.push(dir);
        }
        while let Some(dir) = removed.pop() {
            let entries = self.entries_in(dir, None)?;
            removed.extend(directories(&entries));
            found.extend(entries);
        }
        Ok(Some(found))
    }

    /// Whether a live directory has more inodes below it than the trash can have entries.
    fn outweighs_trash(&self, dir: Ino) -> Result<bool> {
        let totals = records::get(self.store, &Table::Totals.key(&[]))?.unwrap_or_default();
        let entries_max = Totals::from_bytes(&totals)?.trash / Removal::default().cost();
        let below = records::usage(self.store, Account::Directory(dir))?;
        Ok(dir == Ino::ROOT || below.inodes > entries_max)
    }
}

fn directories(entries: &BTreeMap<u64, Removal>) -> impl Iterator<Item = Ino> {
    entries.values().filter(|it| it.inode_kind() == Kind::Directory).map(|it| Ino(it.ino))
}

#[test]
fn entries_that_an_earlier_release_has_written_are_found() {
    use crate::storage::metadata::number_names::VER_LIMIT;
    use crate::storage::metadata::{Batch, Durability, MemoryStore, MetaStore};
    let store = MemoryStore::new();
    let serve = |id: u64, is_earlier_release: bool| {
        let (epoch, mut batch) = (store.raise_epoch().unwrap(), Batch::default());
        let removal = Removal { dir: 5, name: b"f".into(), ..Removal::default() };
        if !is_earlier_release {
            crate::nameserver::takeover::record(&store, epoch, false, &mut batch).unwrap();
            batch.records.extend(removal.index_keys(id).map(|key| (key, Some(Vec::new()))));
        }
        batch.records.insert(Table::Removal.key(&[id]), Some(removal.to_bytes()));
        batch.numbers.insert(VER_LIMIT.into(), id + 1);
        store.commit(epoch, dfs_core::Seq(id), &batch, Durability::Strict).unwrap();
    };
    let all = [1, 2, 3, 4, 5].map(|n| n * 1_000_000);
    for (id, is_earlier_release) in all.into_iter().zip([true, false, true, false, false]) {
        serve(id, is_earlier_release);
    }
    let index = Index::open(&store).unwrap();
    let ids = |dir, name| {
        let entries = index.entries_in(Ino(dir), Some(&Name::new(name).unwrap())).unwrap();
        Vec::from_iter(entries.into_keys())
    };
    assert_eq!([ids(5, b"f"), ids(5, b"g"), ids(6, b"f")], [all.to_vec(), vec![], vec![]]);
    assert_eq!(index.missing.len(), 2 * 3, "later entries are not read");
}
