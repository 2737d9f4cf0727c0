//! The replica table: the replicas that each file store has reported. Every new leader rebuilds it
//! in a temporary database.
//!
//! Reads apply each store's watermark to the stored versions. Rows name their store by a number, so
//! forgetting a store takes constant time; its rows are purged later. Lock order: `rows`, then
//! `tracking`.

use crate::storage::row_counts::{CountedConnection, REPLICAS_READ};
use dfs_core::{Code, FsError, Ino, Result, stores};
use dfs_proto::convert::held_from;
use dfs_proto::v1;
use parking_lot::Mutex;
use rusqlite::{Connection, Row, params};
use std::collections::{BTreeMap, BTreeSet};

const SCHEMA: &str = "
CREATE TABLE copy (
  name TEXT NOT NULL, store INTEGER NOT NULL, version INTEGER NOT NULL, tombstone INTEGER NOT NULL, len INTEGER NOT NULL,
  born INTEGER NOT NULL, PRIMARY KEY (name, store)
) WITHOUT ROWID;
CREATE INDEX copy_store ON copy (store);
CREATE INDEX copy_born ON copy (born) WHERE born != 0;
CREATE INDEX copy_uncovered ON copy (version) WHERE (tombstone OR version <= born);
";
/// The number of names per page.
pub const PAGE: usize = 2048;
/// Most changed names that are remembered between two renewals.
pub const CHANGED_MAX: usize = 250_000;

/// The replicas, indexed by name and by store.
pub struct Table {
    rows: std::sync::Mutex<Connection>,
    tracking: Mutex<Tracking>,
}

/// The stores that the rows belong to, and what renewals need to know about the rows.
#[derive(Default)]
struct Tracking {
    /// The address for each store number that is in use.
    stores: BTreeMap<i64, String>,
    last_number: i64,
    /// The numbers of forgotten stores that still have rows.
    forgotten: Vec<i64>,
    watermarks: BTreeMap<String, u64>,
    /// The names whose replicas have changed; `None` if that is not known.
    changed: Option<BTreeSet<String>>,
    /// How often a store was forgotten.
    generation: u64,
}

impl Tracking {
    fn number(&self, store: &str) -> Option<i64> {
        self.stores.iter().find(|(_, address)| *address == store).map(|(number, _)| *number)
    }

    fn number_or_new(&mut self, store: &str) -> i64 {
        self.number(store).unwrap_or_else(|| {
            self.last_number += 1;
            self.stores.insert(self.last_number, store.to_owned());
            self.last_number
        })
    }
}

/// The replicas of one name, by store address.
pub type Holders = BTreeMap<String, v1::Copy>;

/// Converts holders to the form that `dfs_core::stores` uses.
pub fn held(holders: &Holders) -> stores::Holders {
    holders.iter().map(|(store, copy)| (store.clone(), held_from(copy))).collect()
}

fn failed(error: rusqlite::Error) -> FsError {
    FsError::new(Code::Io, format!("replica table: {error}"))
}

/// A replica and its store; `None` if that was forgotten.
fn row_of(row: &Row<'_>, tracking: &Tracking) -> rusqlite::Result<Option<(String, v1::Copy)>> {
    REPLICAS_READ.add(1);
    let Some(store) = tracking.stores.get(&row.get::<_, i64>(1)?).cloned() else { return Ok(None) };
    let copy = v1::Copy {
        name: row.get(0)?,
        version: row.get::<_, i64>(2)? as u64,
        tombstone: row.get(3)?,
        len: row.get::<_, i64>(4)? as u64,
        born: row.get::<_, i64>(5)? as u64,
    };
    let watermark = tracking.watermarks.get(&store).copied().unwrap_or_default();
    Ok(Some((store, v1::Copy { version: held_from(&copy).version_under(watermark), ..copy })))
}

impl Table {
    /// Creates an empty table. SQLite deletes its file when the process exits.
    pub fn new() -> Result<Table> {
        let table = Connection::open("").map_err(failed)?;
        table.execute_batch(SCHEMA).map_err(failed)?;
        Ok(Table { rows: table.into(), tracking: Mutex::default() })
    }

    fn lock(&self) -> CountedConnection<'_> {
        CountedConnection::lock(&self.rows)
    }

    fn number(&self, store: &str) -> Option<i64> {
        self.tracking.lock().number(store)
    }

    /// Locks the rows in order to change those of these names.
    fn lock_to_change<'a>(&self, names: impl Iterator<Item = &'a String>) -> CountedConnection<'_> {
        let (table, mut tracking) = (self.lock(), self.tracking.lock());
        if let Some(changed) = &mut tracking.changed {
            changed.extend(names.cloned());
        }
        tracking.changed.take_if(|changed| changed.len() > CHANGED_MAX);
        table
    }

    /// The names whose replicas have changed since the last call; `None` if that is not known.
    pub fn take_changed(&self) -> Option<BTreeSet<String>> {
        self.tracking.lock().changed.replace(BTreeSet::new())
    }

    /// A number that changes whenever a store is forgotten, as it is before each registration.
    pub fn generation(&self) -> u64 {
        self.tracking.lock().generation
    }

    /// Records the watermark of a store, unless a store was forgotten since `generation`.
    pub fn set_watermark(&self, store: &str, watermark: u64, generation: u64) {
        let mut tracking = self.tracking.lock();
        if tracking.generation == generation {
            tracking.watermarks.insert(store.to_owned(), watermark);
        }
    }

    /// Records replicas of a store. Reports older than the known state are ignored.
    pub fn add(&self, store: &str, copies: &[v1::Copy]) -> Result<()> {
        // Before the wait for the rows, so that these do not outlast the store's registration.
        let store = self.tracking.lock().number_or_new(store);
        let mut table = self.lock_to_change(copies.iter().map(|copy| &copy.name));
        if !self.tracking.lock().stores.contains_key(&store) {
            return Ok(());
        }
        // The table must not grow with each registration of a store.
        self.purge_rows(&table, copies.len())?;
        let change = table.transaction().map_err(failed)?;
        // The order of `dfs_core::stores::ReplicaRecord`.
        let write = "INSERT INTO copy VALUES (?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT DO UPDATE SET \
                     version = ?3, tombstone = ?4, len = ?5, born = ?6 \
                     WHERE (?6, ?4, ?3) >= (born, tombstone, version)";
        {
            let mut write = change.prepare_cached(write).map_err(failed)?;
            for copy in copies {
                let v1::Copy { name, version, tombstone, len, .. } = copy;
                let born = held_from(copy).born;
                let row =
                    params![name, store, *version as i64, tombstone, *len as i64, born as i64];
                write.execute(row).map_err(failed)?;
            }
        }
        change.commit().map_err(failed)
    }

    /// Removes all entries of a store, without waiting for the rows.
    pub fn forget(&self, store: &str) {
        let mut tracking = self.tracking.lock();
        if let Some(number) = tracking.number(store) {
            tracking.stores.remove(&number);
            tracking.forgotten.push(number);
        }
        tracking.watermarks.remove(store);
        tracking.generation += 1;
        tracking.changed = None;
    }

    /// Deletes a page of the rows of forgotten stores. Returns false once there are none.
    pub fn purge(&self) -> Result<bool> {
        self.purge_rows(&self.lock(), PAGE)
    }

    fn purge_rows(&self, table: &Connection, limit: usize) -> Result<bool> {
        let Some(store) = self.tracking.lock().forgotten.first().copied() else { return Ok(false) };
        let delete = "DELETE FROM copy WHERE (name, store) IN \
                      (SELECT name, store FROM copy WHERE store = ?1 LIMIT ?2)";
        let mut delete = table.prepare_cached(delete).map_err(failed)?;
        if delete.execute((store, limit as i64)).map_err(failed)? < limit {
            self.tracking.lock().forgotten.retain(|number| *number != store);
        }
        Ok(true)
    }

    /// Removes these replicas of a store.
    pub fn remove(&self, store: &str, names: &[String]) -> Result<()> {
        let mut table = self.lock_to_change(names.iter());
        let store = self.number(store);
        let change = table.transaction().map_err(failed)?;
        for name in names {
            let gone = "DELETE FROM copy WHERE name = ?1 AND store = ?2";
            change.execute(gone, (name, store)).map_err(failed)?;
        }
        change.commit().map_err(failed)
    }

    /// Removes a replica that a store has lost, unless the store has since reported a newer state.
    pub fn lost(&self, store: &str, copy: &v1::Copy) -> Result<()> {
        let lost = "DELETE FROM copy WHERE name = ?1 AND store = ?2 \
                    AND version <= ?3 AND born = ?4 AND NOT tombstone";
        let table = self.lock_to_change([&copy.name].into_iter());
        let store = self.number(store);
        let gone = table.execute(lost, (&copy.name, store, copy.version as i64, copy.born as i64));
        gone.map(drop).map_err(failed)
    }

    /// Removes the replicas with a version below `minver`.
    pub fn raise(&self, minver: u64) -> Result<()> {
        let table = self.lock();
        let uncovered = "DELETE FROM copy INDEXED BY copy_uncovered \
                         WHERE (tombstone OR version <= born) AND version < ?1";
        table.execute(uncovered, [minver as i64]).map_err(failed)?;
        let behind = {
            let Tracking { stores, watermarks, .. } = &*self.tracking.lock();
            let behind = stores.iter().filter(|(_, store)| watermarks.get(*store) < Some(&minver));
            Vec::from_iter(behind.map(|(number, _)| *number))
        };
        for store in behind {
            let old = "DELETE FROM copy WHERE store = ?1 AND version < ?2";
            table.execute(old, (store, minver as i64)).map_err(failed)?;
        }
        Ok(())
    }

    /// The files that were written with this version.
    pub fn names_born(&self, born: u64) -> Result<Vec<String>> {
        let table = self.lock();
        let read =
            "SELECT DISTINCT name FROM copy INDEXED BY copy_born WHERE born != 0 AND born = ?1";
        let mut read = table.prepare_cached(read).map_err(failed)?;
        let found = read.query_map([born as i64], |row| row.get(0)).map_err(failed)?;
        found.collect::<rusqlite::Result<_>>().map_err(failed)
    }

    /// The number of replicas of a store.
    pub fn count(&self, store: &str) -> Result<u64> {
        let read = "SELECT count(*) FROM copy WHERE store = ?1 AND NOT tombstone";
        let store = self.number(store);
        let count = self.lock().query_row(read, [store], |row| row.get::<_, i64>(0));
        Ok(count.map_err(failed)? as u64)
    }

    /// The replicas of a name.
    pub fn holders(&self, name: &str) -> Result<Holders> {
        let (table, tracking) = (self.lock(), self.tracking.lock());
        let mut read =
            table.prepare_cached("SELECT * FROM copy WHERE name = ?1").map_err(failed)?;
        let found = read.query_map([name], |row| row_of(row, &tracking)).map_err(failed)?;
        found
            .filter_map(rusqlite::Result::transpose)
            .collect::<rusqlite::Result<_>>()
            .map_err(failed)
    }

    /// The next page of names after `after`, in order, with their replicas.
    pub fn page(&self, after: &str) -> Result<Vec<(String, Holders)>> {
        // Every name begins with a digit or `/`.
        self.between(after, "~")
    }

    /// The objects of an inode, with their replicas.
    pub fn objects_of(&self, ino: Ino) -> Result<Vec<(String, Holders)>> {
        let mut all = Vec::<(String, Holders)>::new();
        loop {
            let after = all.last().map_or_else(|| format!("{ino}."), |(name, _)| name.clone());
            // `/` follows `.` in ASCII.
            match self.between(&after, &format!("{ino}/"))? {
                page if page.is_empty() => return Ok(all),
                page => all.extend(page),
            }
        }
    }

    /// Empty only if there is no such name, however many forgotten rows come first.
    fn between(&self, after: &str, before: &str) -> Result<Vec<(String, Holders)>> {
        let mut after = after.to_owned();
        loop {
            let mut page = self.stored_between(&after, before)?;
            let Some((last, _)) = page.last() else { return Ok(page) };
            after.clone_from(last);
            page.retain(|(_, holders)| !holders.is_empty());
            if !page.is_empty() {
                return Ok(page);
            }
        }
    }

    fn stored_between(&self, after: &str, before: &str) -> Result<Vec<(String, Holders)>> {
        let (table, tracking) = (self.lock(), self.tracking.lock());
        let read = format!(
            "SELECT * FROM copy WHERE name IN (SELECT DISTINCT name FROM copy \
             WHERE name > ?1 AND name < ?2 ORDER BY name LIMIT {PAGE}) ORDER BY name"
        );
        let mut read = table.prepare_cached(&read).map_err(failed)?;
        let named = |row: &Row<'_>| Ok((row.get::<_, String>(0)?, row_of(row, &tracking)?));
        let mut page: Vec<(String, Holders)> = Vec::new();
        for row in read.query_map([after, before], named).map_err(failed)? {
            let (name, replica) = row.map_err(failed)?;
            if page.last().is_none_or(|(last, _)| *last != name) {
                page.push((name, Holders::new()));
            }
            if let Some((_, holders)) = page.last_mut() {
                holders.extend(replica);
            }
        }
        Ok(page)
    }
}

#[test]
fn rows_of_a_forgotten_store_are_invisible_until_they_are_purged() {
    let table = Table::new().unwrap();
    let copy = |n| v1::Copy { name: format!("1.1.{n:05}"), version: 1, ..v1::Copy::default() };
    table.add("s1", &Vec::from_iter((0..3 * PAGE).map(copy))).unwrap();
    table.forget("s1");
    let last = copy(3 * PAGE - 1);
    table.add("s1", std::slice::from_ref(&last)).unwrap();
    let expected = [(last.name.clone(), Holders::from([("s1".to_owned(), last)]))];
    assert_eq!(table.page("").unwrap(), expected);
    assert_eq!((table.count("s1"), table.holders(&copy(9).name)), (Ok(1), Ok(Holders::new())));
    while table.purge().unwrap() {}
    assert_eq!(table.stored_between("", "~").unwrap(), expected);
}

#[test]
fn table_keeps_the_newest_report_of_each_store() {
    let table = Table::new().unwrap();
    let copy = |version, tombstone| v1::Copy {
        name: "/a".into(),
        version,
        tombstone,
        born: version,
        ..v1::Copy::default()
    };
    table.add("s1", &[copy(5, false), copy(4, true)]).unwrap();
    table.add("s2", &[copy(5, false), copy(5, true), copy(5, false)]).unwrap();
    let holders = table.holders("/a").unwrap();
    assert_eq!((holders["s1"].tombstone, holders["s2"].tombstone), (false, true));
    assert_eq!(table.page("").unwrap(), [("/a".to_owned(), holders)]);
    assert_eq!(table.page("/a").unwrap(), []);
    table.lost("s1", &copy(4, false)).unwrap();
    table.lost("s2", &copy(5, false)).unwrap();
    assert_eq!(table.holders("/a").unwrap().len(), 2, "both have newer reports");
    table.lost("s1", &copy(5, false)).unwrap();
    assert_eq!(table.holders("/a").unwrap().len(), 1);
    table.forget("s2");
    table.raise(6).unwrap();
    assert_eq!(table.holders("/a").unwrap(), Holders::new());
}

#[test]
fn watermark_applies_to_one_registration_of_one_store() {
    let table = Table::new().unwrap();
    let object = [v1::Copy { name: "1.2.3".into(), version: 2, ..v1::Copy::default() }];
    let versions = || Vec::from_iter(table.holders("1.2.3").unwrap().values().map(|c| c.version));
    assert_eq!(table.take_changed(), None);
    for store in ["s1", "s2"] {
        table.add(store, &object).unwrap();
    }
    assert_eq!(table.take_changed(), Some(BTreeSet::from(["1.2.3".to_owned()])));
    let generation = table.generation();
    table.set_watermark("s2", 9, generation);
    assert_eq!(versions(), [2, 9]);
    table.raise(9).unwrap();
    assert_eq!(versions(), [9]);
    // The store returns with an older copy of its directory, and a delayed reply follows.
    table.forget("s2");
    table.add("s2", &object).unwrap();
    table.set_watermark("s2", 9, generation);
    assert_eq!((versions(), table.take_changed()), (vec![2], None));
}
