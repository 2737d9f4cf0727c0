//! Counts the usage of the whole tree, to enable quotas or to repair them.

use crate::storage::metadata::records::{self, Scan, Table};
use crate::storage::metadata::{Batch, MetaStore, Row};
use dfs_core::attr::Kind;
use dfs_core::quota::{Account, Usage};
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet};

/// What differs from a count.
pub(super) struct Recount {
    /// The files whose home is wrong, with the right one.
    pub homes: Vec<(Ino, Ino)>,
    /// The records of usage that are wrong, with their right values.
    pub records: Batch,
}

struct InodeUsage {
    usage: Usage,
    /// The stored parent or home.
    parent: Ino,
    /// A directory that has an entry for it, which is `parent` if possible.
    found_in: Option<Ino>,
}

/// Reads the whole tree, which must not change meanwhile. Fails with `Io` for an unreadable row.
pub(super) fn recount(store: &dyn MetaStore) -> Result<Recount> {
    let (mut inodes, mut totals) = (BTreeMap::new(), BTreeMap::<Account, Usage>::new());
    let mut add = |account, usage| {
        let total = totals.entry(account).or_default();
        *total = total.plus(usage);
    };
    let mut failure = Ok(());
    store.each_row(&mut |row| match row {
        Ok(Row::Inode(row)) if row.attr.nlink > 0 && row.attr.ino != Ino::ROOT => {
            let (usage, parent) = (Usage::of(&row.attr), row.attr.parent);
            add(Account::User(row.attr.uid), usage);
            add(Account::Group(row.attr.gid), usage);
            inodes.insert(row.attr.ino, InodeUsage { usage, parent, found_in: None });
        }
        Ok(Row::Name(entry)) if entry.kind != Kind::Directory => {
            if let Some(file) = inodes.get_mut(&entry.ino)
                && file.found_in != Some(file.parent)
            {
                file.found_in = Some(entry.dir);
            }
        }
        Ok(_) => {}
        Err(error) => failure = Err(error),
    })?;
    failure?;
    let (mut homes, mut direct) = (Vec::new(), BTreeMap::<Ino, Usage>::new());
    for (ino, counted) in &inodes {
        let home = counted.found_in.unwrap_or(counted.parent);
        homes.extend((home != counted.parent).then_some((*ino, home)));
        let total = direct.entry(home).or_default();
        *total = total.plus(counted.usage);
    }
    for (mut dir, usage) in direct {
        let mut seen = BTreeSet::new();
        while let Some(counted) = inodes.get(&dir).filter(|_| seen.insert(dir)) {
            add(Account::Directory(std::mem::replace(&mut dir, counted.parent)), usage);
        }
        if dir == Ino::ROOT {
            add(Account::Directory(dir), usage);
        }
    }
    Ok(Recount { homes, records: corrections(store, totals)? })
}

fn corrections(store: &dyn MetaStore, totals: BTreeMap<Account, Usage>) -> Result<Batch> {
    let record = |(account, usage)| (Table::Usage.key_of(account), records::store_usage(usage));
    let mut records: BTreeMap<_, _> = totals.into_iter().map(record).collect();
    Scan::new(Table::Usage.key(&[])).each(store, |key, stored| {
        if *records.entry(key.clone()).or_default() == Some(stored) {
            records.remove(&key);
        }
        Ok(())
    })?;
    Ok(Batch { records, ..Batch::default() })
}
