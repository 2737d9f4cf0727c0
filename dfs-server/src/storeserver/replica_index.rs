//! The durable replica index of a file store: the version of each replica, and tombstones.
//!
//! A deletion is recorded twice: in the replica's row, until a newer replica replaces it, and in a
//! table of its own ([`deletions`]).

mod watermark;

use super::deletions::{self, failed};
use super::names::Name;
use crate::storage::row_counts::{CountedConnection, REPLICAS_READ};
use dfs_core::stores::{Digest, ReplicaRecord, later, merged};
use dfs_core::{FsError, Result};
use dfs_proto::convert::held_from;
use dfs_proto::v1;
use rusqlite::{Connection, OptionalExtension, Params, Row, params};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use watermark::{LEGACY_MINVER, MINVER};

const SCHEMA: &str = "
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
CREATE TABLE IF NOT EXISTS copy (
  name TEXT PRIMARY KEY, version INTEGER NOT NULL, tombstone INTEGER NOT NULL, len INTEGER NOT NULL,
  born INTEGER NOT NULL, is_new INTEGER NOT NULL
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS copy_version ON copy (version);
CREATE INDEX IF NOT EXISTS copy_tombstone ON copy (name) WHERE tombstone;
CREATE INDEX IF NOT EXISTS copy_new ON copy (version) WHERE is_new;
CREATE TABLE IF NOT EXISTS number (name TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS note (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
";
/// The totals of the objects: counted once, then kept in memory by triggers. A replaced row fires
/// the trigger for deletions only with `recursive_triggers`.
const TOTALS: &str = "
PRAGMA temp_store = MEMORY;
PRAGMA recursive_triggers = ON;
CREATE TEMP TABLE totals AS SELECT count(*) AS objects, coalesce(sum(len), 0) AS bytes
  FROM copy WHERE NOT tombstone AND name NOT LIKE '/%';
CREATE TEMP TRIGGER added AFTER INSERT ON copy WHEN NOT new.tombstone AND new.name NOT LIKE '/%'
  BEGIN UPDATE totals SET objects = objects + 1, bytes = bytes + new.len; END;
CREATE TEMP TRIGGER removed AFTER DELETE ON copy WHEN NOT old.tombstone AND old.name NOT LIKE '/%'
  BEGIN UPDATE totals SET objects = objects - 1, bytes = bytes - old.len; END;
";
/// The columns that [`copy_of`] reads.
const COLUMNS: &str =
    "name, version, tombstone, len, born, (SELECT value FROM number WHERE name = 'watermark')";
/// The number of replicas per message.
pub const PAGE: usize = 4096;

/// The replica index, in SQLite.
pub struct ReplicaIndex {
    table: Mutex<Connection>,
    /// The digest of all tombstones. Lock order: `table`, then `digest`.
    digest: Mutex<Digest>,
}

/// An entry with the watermark applied.
fn copy_of(row: &Row<'_>) -> rusqlite::Result<v1::Copy> {
    REPLICAS_READ.add(1);
    let stored = v1::Copy {
        name: row.get(0)?,
        version: row.get::<_, i64>(1)? as u64,
        tombstone: row.get(2)?,
        len: row.get::<_, i64>(3)? as u64,
        born: row.get::<_, i64>(4)? as u64,
    };
    let watermark = row.get::<_, Option<i64>>(5)?.unwrap_or_default() as u64;
    Ok(v1::Copy { version: held_from(&stored).version_under(watermark), ..stored })
}

impl ReplicaIndex {
    /// Opens the index at `path`, creating it if missing.
    pub fn open(path: &Path) -> Result<ReplicaIndex> {
        let open = || {
            dfs_private::prepare_database(path);
            let table = Connection::open(path).map_err(failed)?;
            for statements in [SCHEMA, watermark::SCHEMA, TOTALS] {
                table.execute_batch(statements).map_err(failed)?;
            }
            let digest = Mutex::new(deletions::open(&table)?);
            Ok(ReplicaIndex { table: Mutex::new(table), digest })
        };
        open().map_err(|FsError { code, message }| {
            let hint = "if the file is corrupt, remove it: the store rebuilds it from its objects";
            FsError::new(code, format!("cannot open {}: {message}; {hint}", path.display()))
        })
    }

    fn lock(&self) -> CountedConnection<'_> {
        CountedConnection::lock(&self.table)
    }

    /// The digest of all tombstones.
    pub fn digest(&self) -> MutexGuard<'_, Digest> {
        self.digest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn number(&self, name: &str) -> Result<u64> {
        let read = "SELECT value FROM number WHERE name = ?1";
        let found = self.lock().query_row(read, [name], |row| row.get::<_, i64>(0)).optional();
        Ok(found.map_err(failed)?.unwrap_or_default() as u64)
    }

    fn raise_number(&self, name: &str, value: u64) -> Result<()> {
        let write =
            "INSERT INTO number VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = max(value, ?2)";
        self.lock().execute(write, (name, value as i64)).map(drop).map_err(failed)
    }

    /// The minimum replica version; replicas below it are obsolete.
    pub fn minver(&self) -> Result<u64> {
        Ok(self.number(MINVER)?.max(self.number(LEGACY_MINVER)?))
    }

    /// The fencing token of the latest leader that this store knows.
    pub fn leader(&self) -> Result<u64> {
        self.number("leader")
    }

    /// Records a newer leader.
    pub fn follow(&self, leader: u64) -> Result<()> {
        self.raise_number("leader", leader)
    }

    /// The highest version that this store knows.
    pub fn highest(&self) -> Result<u64> {
        let read = "SELECT max((SELECT coalesce(max(version), 0) FROM copy), coalesce(max(value), 0)) FROM number";
        let highest = self.lock().query_row(read, (), |row| row.get::<_, i64>(0));
        Ok(highest.map_err(failed)? as u64)
    }

    /// Reads a persisted value; empty if it is unset.
    pub fn noted(&self, name: &str) -> Result<Vec<u8>> {
        let read = "SELECT value FROM note WHERE name = ?1";
        let found = self.lock().query_row(read, [name], |row| row.get(0)).optional();
        Ok(found.map_err(failed)?.unwrap_or_default())
    }

    /// Persists a value.
    pub fn note(&self, name: &str, value: &[u8]) -> Result<()> {
        let write = "INSERT OR REPLACE INTO note VALUES (?1, ?2)";
        self.lock().execute(write, (name, value)).map(drop).map_err(failed)
    }

    /// Commits a transaction that leaves no row behind.
    pub(super) fn probe_writing(&self) -> Result<()> {
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        let write = "INSERT INTO note VALUES ('', x''); DELETE FROM note WHERE name = ''";
        change.execute_batch(write).and_then(|()| change.commit()).map_err(failed)
    }

    /// The entries that `rest`, the end of a query of the table `copy`, selects.
    fn select(&self, rest: &str, params: impl Params) -> Result<Vec<v1::Copy>> {
        let (table, read) = (self.lock(), format!("SELECT {COLUMNS} FROM copy {rest}"));
        let mut read = table.prepare_cached(&read).map_err(failed)?;
        let found = read.query_map(params, copy_of).map_err(failed)?;
        found.collect::<rusqlite::Result<_>>().map_err(failed)
    }

    /// Raises `minver` and returns the entries below it.
    pub fn raise(&self, minver: u64) -> Result<Vec<v1::Copy>> {
        self.raise_number(MINVER, minver)?;
        deletions::raise(&self.lock(), minver, &mut self.digest())?;
        self.below(minver)
    }

    /// The entry for a name.
    pub fn get(&self, name: &Name) -> Result<Option<v1::Copy>> {
        get(&self.lock(), &name.to_string())
    }

    /// Records a written replica. `is_new` marks a file without a directory entry yet. Fails with
    /// `StaleVersion` if the version is too low or a newer deletion exists.
    pub fn put(&self, copy: &v1::Copy, is_new: bool) -> Result<()> {
        let minver = self.minver()?;
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        let has = get(&change, &copy.name)?.as_ref().map(held_from);
        let known = later(has, deletions::get(&change, &copy.name)?);
        let Some(held) = merged(known, held_from(copy), minver) else {
            let why = match known {
                Some(known) if copy.version >= minver => format!("has version {}", known.version),
                _ => format!("version {} is below {minver}", copy.version),
            };
            fail!(StaleVersion, "{}: {why}", copy.name);
        };
        write(&change, copy, held, is_new)?;
        change.commit().map_err(failed)
    }

    /// Records tombstones in one transaction. Returns those that changed the index, each with the
    /// replica that it replaced.
    pub fn delete(&self, deleted: &[v1::Copy]) -> Result<Vec<(v1::Copy, Option<v1::Copy>)>> {
        let minver = self.minver()?;
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        let (mut changes, mut recorded) = (Vec::new(), Vec::new());
        for tombstone in deleted {
            let (name, new) =
                (&tombstone.name, ReplicaRecord { tombstone: true, ..held_from(tombstone) });
            changes.extend(deletions::put(&change, name, new, minver)?.map(|noted| (name, noted)));
            let has = get(&change, name)?;
            if let Some(held) = merged(has.as_ref().map(held_from), new, minver) {
                write(&change, &v1::Copy { len: 0, ..tombstone.clone() }, held, false)?;
                let ReplicaRecord { version, tombstone, born } = held;
                let now = v1::Copy { name: name.clone(), version, tombstone, len: 0, born };
                recorded.push((now, has.filter(|has| !has.tombstone)));
            }
        }
        change.commit().map_err(failed)?;
        let mut digest = self.digest();
        changes.iter().for_each(|(name, noted)| noted.note(name, &mut digest));
        Ok(recorded)
    }

    /// The tombstones in some parts of the digest, and the parts covered, which may be fewer than
    /// requested.
    pub fn deleted(&self, parts: &[usize]) -> Result<(Vec<usize>, Vec<v1::Copy>)> {
        deletions::of(&self.lock(), parts)
    }

    /// Adds the objects that are not indexed yet, in one transaction.
    pub fn add(&self, copies: &[v1::Copy]) -> Result<()> {
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        {
            let write = "INSERT OR IGNORE INTO copy VALUES (?1, ?2, 0, ?3, 0, 0)";
            let mut write = change.prepare_cached(write).map_err(failed)?;
            for copy in copies {
                let row = (&copy.name, copy.version as i64, copy.len as i64);
                write.execute(row).map_err(failed)?;
            }
        }
        change.commit().map_err(failed)
    }

    /// Records that this version of a file needs no directory entry any more.
    pub fn named(&self, copy: &v1::Copy) -> Result<()> {
        let write = "UPDATE copy SET is_new = 0 WHERE name = ?1 AND born = ?2";
        self.lock().execute(write, (&copy.name, copy.born as i64)).map(drop).map_err(failed)
    }

    /// The files that have no directory entry yet.
    pub fn unnamed(&self) -> Result<Vec<v1::Copy>> {
        self.select("WHERE is_new ORDER BY version", ())
    }

    /// Removes an entry unless it was written with a higher version since.
    pub fn forget(&self, copy: &v1::Copy) -> Result<bool> {
        let write = "DELETE FROM copy WHERE name = ?1 AND version <= ?2";
        let gone = self.lock().execute(write, (&copy.name, copy.version as i64)).map_err(failed)?;
        Ok(gone > 0)
    }

    /// Removes many entries in one transaction, like [`forget`](ReplicaIndex::forget).
    pub fn forget_all(&self, copies: &[v1::Copy]) -> Result<()> {
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        for copy in copies {
            let write = "DELETE FROM copy WHERE name = ?1 AND version <= ?2";
            change.execute(write, (&copy.name, copy.version as i64)).map_err(failed)?;
        }
        change.commit().map_err(failed)
    }

    /// Empties the index.
    pub fn clear(&self) -> Result<()> {
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        let all = "DELETE FROM copy; DELETE FROM deletion; DELETE FROM number; DELETE FROM note;";
        change.execute_batch(all).and_then(|()| change.commit()).map_err(failed)?;
        *self.digest() = Digest::default();
        Ok(())
    }

    /// Raises the version of the replicas that match `expected`, and returns their names.
    pub fn bump(&self, expected: &[v1::Copy], version: u64) -> Result<Vec<String>> {
        let mut table = self.lock();
        let change = table.transaction().map_err(failed)?;
        let mut bumped = Vec::new();
        for copy in expected {
            let Some(has) = get(&change, &copy.name)? else { continue };
            let same = |has: &v1::Copy| v1::Copy { version: 0, ..has.clone() };
            if same(&has) != same(copy) || has.version < copy.version {
                continue;
            }
            if has.version < version {
                let write = "UPDATE copy SET version = ?2 WHERE name = ?1";
                change.execute(write, (&copy.name, version as i64)).map_err(failed)?;
            }
            bumped.push(has.name);
        }
        change.commit().map_err(failed)?;
        Ok(bumped)
    }

    /// The next page of entries after a name, in name order.
    pub fn page(&self, after: &str) -> Result<Vec<v1::Copy>> {
        self.first(PAGE, after)
    }

    /// The first `count` entries after a name, in name order.
    pub(super) fn first(&self, count: usize, after: &str) -> Result<Vec<v1::Copy>> {
        self.select(&format!("WHERE name > ?1 ORDER BY name LIMIT {count}"), [after])
    }

    /// The number and total size of the replicas. Whole files count through their objects.
    pub fn totals(&self) -> Result<(u64, u64)> {
        let read = "SELECT objects, bytes FROM totals";
        let both = |row: &Row<'_>| Ok((row.get::<_, i64>(0)? as u64, row.get::<_, i64>(1)? as u64));
        self.lock().query_row(read, (), both).map_err(failed)
    }
}

fn write(table: &Connection, copy: &v1::Copy, held: ReplicaRecord, is_new: bool) -> Result<()> {
    let write = "INSERT OR REPLACE INTO copy VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
    let mut write = table.prepare_cached(write).map_err(failed)?;
    let ReplicaRecord { version, tombstone, born } = held;
    let (version, len, born) = (version as i64, copy.len as i64, born as i64);
    let row = params![copy.name, version, tombstone, len, born, is_new];
    write.execute(row).map(drop).map_err(failed)
}

fn get(table: &Connection, name: &str) -> Result<Option<v1::Copy>> {
    let read = format!("SELECT {COLUMNS} FROM copy WHERE name = ?1");
    let mut read = table.prepare_cached(&read).map_err(failed)?;
    read.query_row([name], copy_of).optional().map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::Code;

    fn copy(name: &str, version: u64) -> v1::Copy {
        let born = if name.starts_with('/') { version } else { 0 };
        v1::Copy { name: name.into(), version, len: 5, born, ..v1::Copy::default() }
    }

    #[test]
    fn deleted_and_obsolete_replicas_cannot_return() {
        let dir = tempfile::tempdir().unwrap();
        let open = || ReplicaIndex::open(&dir.path().join("copies.db")).unwrap();
        let copies = open();
        let put =
            |copies: &ReplicaIndex, copy: v1::Copy| copies.put(&copy, false).map_err(|e| e.code);
        put(&copies, copy("/a", 5)).unwrap();
        let gone = |name, version| v1::Copy { tombstone: true, len: 0, ..copy(name, version) };
        let deleted = copies.delete(&[gone("/a", 6), gone("/never", 6)]).unwrap();
        let was = |has| (gone("/a", 6), has);
        assert_eq!(deleted, [was(Some(copy("/a", 5))), (gone("/never", 6), None)]);
        let digest = copies.digest().clone();
        drop(copies);
        let copies = open();
        assert_eq!(*copies.digest(), digest);
        assert_eq!(put(&copies, copy("/a", 6)), Err(Code::StaleVersion), "the deletion wins");
        put(&copies, copy("/a", 7)).unwrap();
        put(&copies, copy("/b", 3)).unwrap();
        // Needed replicas get a newer version; the others are dropped.
        assert_eq!(copies.bump(&[copy("/a", 7), copy("/b", 4), copy("/c", 1)], 9).unwrap(), ["/a"]);
        let old: Vec<_> = copies.raise(9).unwrap().into_iter().map(|copy| copy.name).collect();
        assert_eq!(old, ["/b", "/never"]);
        assert!(copies.forget(&copy("/b", 3)).unwrap() && !copies.forget(&copy("/a", 7)).unwrap());
        assert_eq!(put(&copies, copy("/b", 8)), Err(Code::StaleVersion));
        assert_eq!(copies.page("").unwrap().len(), 2);
        assert_eq!(
            (copies.highest().unwrap(), copies.digest().root()),
            (9, Digest::default().root())
        );
    }

    #[test]
    fn tombstones_of_an_earlier_release_are_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("copies.db");
        let old = Connection::open(&path).unwrap();
        // The schema of the first release.
        let schema = "CREATE TABLE copy (name TEXT PRIMARY KEY, version INTEGER NOT NULL, tombstone INTEGER NOT NULL, \
                      len INTEGER NOT NULL, born INTEGER NOT NULL, is_new INTEGER NOT NULL) WITHOUT ROWID; \
                      CREATE TABLE number (name TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID; \
                      INSERT INTO copy VALUES ('/gone', 6, 1, 0, 0, 0), ('/kept', 5, 0, 9, 5, 0); \
                      INSERT INTO number VALUES ('minver', 3);";
        old.execute_batch(schema).unwrap();
        drop(old);
        let copies = ReplicaIndex::open(&path).unwrap();
        let (_, deleted) = copies.deleted(&copies.digest().differing(&[])).unwrap();
        let gone = v1::Copy { tombstone: true, len: 0, ..copy("/gone", 6) };
        assert_eq!((deleted, copies.minver().unwrap()), (vec![gone], 3));
        assert_eq!(copies.put(&copy("/gone", 6), false).unwrap_err().code, Code::StaleVersion);
        copies.put(&copy("/gone", 7), false).unwrap();
        assert_eq!(copies.page("").unwrap().len(), 2);
    }

    #[test]
    fn totals_follow_every_change_and_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || ReplicaIndex::open(&dir.path().join("copies.db")).unwrap();
        let copies = open();
        copies.add(&["1.1.1", "1.1.2", "1.1.3", "1.1.1"].map(|name| copy(name, 1))).unwrap();
        assert_eq!(copies.totals(), Ok((3, 15)));
        copies.put(&v1::Copy { len: 7, ..copy("1.1.1", 2) }, false).unwrap();
        assert_eq!(copies.totals(), Ok((3, 17)), "replaced");
        copies.delete(&[v1::Copy { tombstone: true, ..copy("1.1.2", 2) }]).unwrap();
        copies.forget_all(&[copy("1.1.2", 2), copy("1.1.3", 1)]).unwrap();
        assert_eq!((copies.totals(), open().totals()), (Ok((1, 7)), Ok((1, 7))));
        copies.clear().unwrap();
        assert_eq!(copies.totals(), Ok((0, 0)));
    }

    #[test]
    fn files_are_pending_until_they_have_a_directory_entry() {
        let dir = tempfile::tempdir().unwrap();
        let copies = ReplicaIndex::open(&dir.path().join("copies.db")).unwrap();
        copies.put(&copy("/a", 1), true).unwrap();
        copies.put(&copy("1.2.3", 1), false).unwrap();
        assert_eq!(copies.unnamed().unwrap(), [copy("/a", 1)]);
        copies.named(&copy("/a", 2)).unwrap();
        assert_eq!(copies.unnamed().unwrap(), [copy("/a", 1)], "another version was named");
        copies.named(&copy("/a", 1)).unwrap();
        assert_eq!(copies.unnamed().unwrap(), []);
        assert_eq!(copies.totals().unwrap(), (1, 5), "the file's own bytes are in objects");
    }
}
