//! Divides automatic history and the trash among the owners of their files, so that one user's part
//! can give way alone.

use crate::nameserver::state::{Shortage, State};
use crate::storage::metadata::Read;
use crate::storage::metadata::past::{FINAL, PastRow, RowKey, Value};
use crate::storage::metadata::records::{Removal, Scan, Stored, Table};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The space of a row beside its value: its key, its indexes and its part of an entry of the trash.
pub(super) const ROW_OVERHEAD: u64 = 256;

/// The history of one user's files.
#[derive(Default)]
pub(super) struct Holding {
    pub uid: u32,
    /// The estimated bytes on the disk that is short.
    pub bytes: u64,
    /// The files that automatic points retain, with the oldest such point.
    pub files: BTreeMap<Ino, u64>,
}

/// All history, by user.
pub(super) struct Holdings {
    /// The largest first. It has every user who could lose something with a point.
    pub users: Vec<Holding>,
    /// The bytes of the users, and those of directories, which belong to nobody.
    pub bytes: u64,
}

/// Finds the owners of past rows that are read in the order of their keys.
pub(super) struct Owners<'a> {
    store: &'a dyn Read,
    ino: Ino,
    is_live: bool,
    owner: Option<u32>,
}

impl<'a> Owners<'a> {
    pub fn new(store: &'a dyn Read) -> Owners<'a> {
        Owners { store, ino: Ino(0), is_live: false, owner: None }
    }

    /// The last known owner of the row's file; `None` for a directory.
    pub fn of(&mut self, row: &PastRow) -> Result<Option<u32>> {
        let owner = |attr: &Attr| (attr.kind != Kind::Directory).then_some(attr.uid);
        if self.ino != row.key.ino() {
            let live = self.store.inode(row.key.ino())?;
            (self.ino, self.is_live) = (row.key.ino(), live.is_some());
            self.owner = live.and_then(|live| owner(&live.attr));
        }
        if let (false, Some(Value::Inode(old))) = (self.is_live, &row.value) {
            self.owner = owner(&old.attr);
        }
        Ok(self.owner)
    }
}

/// Reads all past rows and the trash.
pub(super) fn survey(state: &State, shortage: Shortage) -> Result<Holdings> {
    let store: &dyn Read = &*state.store;
    let automatic = BTreeSet::from_iter(state.catalog.tables().automatic().map(|(id, _)| id));
    let (mut users, mut total) = (BTreeMap::<u32, Holding>::new(), 0u64);
    let mut owners = Owners::new(store);
    Scan::new(RowKey::prefix_of(Ino(0))[..1].to_vec()).each(store, |key, value| {
        let row = PastRow::decode(&key, &value)?;
        let is_automatic = automatic.contains(&row.point);
        let bytes = match shortage {
            Shortage::Data if is_automatic => row.bytes,
            Shortage::Metadata if is_automatic || row.point == FINAL => {
                value.len() as u64 + ROW_OVERHEAD
            }
            _ => 0,
        };
        total = total.saturating_add(bytes);
        if let (Some(uid), Some(_)) = (owners.of(&row)?, &row.value) {
            let holding = users.entry(uid).or_default();
            holding.bytes = holding.bytes.saturating_add(bytes);
            if is_automatic {
                holding.files.entry(row.key.ino()).or_insert(row.point);
            }
        }
        Ok(())
    })?;
    Scan::new(Table::Removal.key(&[])).each(store, |_, value| {
        let removal = Removal::from_bytes(&value)?;
        let holding = users.entry(removal.owner).or_default();
        if shortage == Shortage::Data {
            holding.bytes = holding.bytes.saturating_add_signed(removal.cost());
            total = total.saturating_add_signed(removal.cost());
        }
        Ok(())
    })?;
    let mut users = Vec::from_iter(users.into_iter().map(|(uid, it)| Holding { uid, ..it }));
    users.sort_by_key(|holding| std::cmp::Reverse(holding.bytes));
    Ok(Holdings { users, bytes: total })
}
