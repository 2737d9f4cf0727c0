//! The last synchronized state of each path, and the replacements in progress. It is stored in
//! SQLite, outside the synced directory. Every change survives a kill. A power loss can lose the
//! latest changes; their paths are then compared again and found equal.

mod permissions;

pub use permissions::Skipped;

use crate::local::fs::{CONFLICT, Stamp};
use dfs_core::sync::{EntryContent, Inodes, RemoteState, State, SyncedAttrs, Watermark, below};
use dfs_core::time::Timestamp;
use dfs_paths::failure::{Context, Failure, Result};
use rusqlite::{Connection, OptionalExtension, Row, params};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The format version (`docs/internals/formats.md`). `TABLES` stores it.
const FORMAT: u32 = 2;
const TABLES: &str = "
    PRAGMA user_version = 2;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    CREATE TABLE IF NOT EXISTS about (key TEXT PRIMARY KEY, value BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS agreed (path BLOB PRIMARY KEY, kind INTEGER NOT NULL,
        size INTEGER NOT NULL, content BLOB NOT NULL, mode INTEGER NOT NULL, seconds INTEGER NOT NULL,
        nanos INTEGER NOT NULL, version INTEGER NOT NULL, ino INTEGER NOT NULL,
        changed INTEGER NOT NULL, changed_nanos INTEGER NOT NULL, own_seconds INTEGER NOT NULL,
        own_nanos INTEGER NOT NULL, there INTEGER NOT NULL, xattrs BLOB NOT NULL) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS agreed_here ON agreed (ino);
    CREATE INDEX IF NOT EXISTS agreed_there ON agreed (there);
    CREATE TABLE IF NOT EXISTS held (name TEXT PRIMARY KEY, path BLOB NOT NULL, ino INTEGER NOT NULL,
        size INTEGER NOT NULL, seconds INTEGER NOT NULL, nanos INTEGER NOT NULL,
        new_ino INTEGER, new_size INTEGER, new_seconds INTEGER, new_nanos INTEGER);
    CREATE TABLE IF NOT EXISTS aside (name BLOB PRIMARY KEY, path BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS parked AS SELECT * FROM agreed WHERE 0;
    CREATE UNIQUE INDEX IF NOT EXISTS parked_path ON parked (path);
    CREATE TABLE IF NOT EXISTS modes (path BLOB NOT NULL, here INTEGER NOT NULL,
        ino INTEGER NOT NULL, mode INTEGER NOT NULL, PRIMARY KEY (path, here));";

/// Upgrades a journal of format 1 or without a version. The server's inode numbers are filled in
/// later, and no entry had extended attributes.
const TO_2: &str = "
    BEGIN;
    ALTER TABLE agreed ADD COLUMN there INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE agreed ADD COLUMN xattrs BLOB NOT NULL DEFAULT x'';
    PRAGMA user_version = 2;
    COMMIT;";

/// The last synchronized state of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The entry on the server.
    pub stored: RemoteState,
    /// The local file at that time.
    pub stamp: Stamp,
}

/// A local file on its way from the tree to the kept files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Its private name in the work directory.
    pub name: String,
    /// Its original path.
    pub path: Vec<u8>,
    /// Its state before the move.
    pub stamp: Stamp,
    /// The downloaded file that replaces it, and that has the private name until the exchange.
    pub new: Option<Stamp>,
}

/// A write permission that was added temporarily.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModeChange {
    /// The path.
    pub path: Vec<u8>,
    /// Whether the local entry is meant, or the server's.
    pub is_local: bool,
    /// Its inode number.
    pub ino: u64,
    /// The mode to restore.
    pub mode: u32,
}

/// The journal of one directory and one server.
#[derive(Debug)]
pub struct Journal {
    file: PathBuf,
    db: Connection,
    records: BTreeMap<Vec<u8>, Record>,
    /// The number of records that are not directories.
    files: usize,
    /// The paths of conflict copies.
    copies: BTreeSet<Vec<u8>>,
    skipped: BTreeMap<Vec<u8>, Skipped>,
    watermark: Watermark,
    /// The records have changed since the last checkpoint began.
    pub needs_checkpoint: bool,
}

/// Whether a record is that of a conflict copy.
fn is_copy(path: &[u8], record: &Record) -> bool {
    is_file(record) && path.windows(CONFLICT.len()).any(|part| part == CONFLICT)
}

fn is_file(record: &Record) -> bool {
    record.stored.state.thing != EntryContent::Directory
}

impl Journal {
    /// Opens the journal, creating it if necessary.
    pub fn open(state_dir: &Path) -> Result<Journal> {
        let file = state_dir.join("journal.db");
        let about = |db: &Connection| db.query_row("PRAGMA user_version", [], |row| row.get(0));
        let db = Connection::open(&file).and_then(|db| Ok((about(&db)?, db)));
        let (format, db): (u32, _) = db.map_err(|error| failure(&file, &error))?;
        if format > FORMAT {
            let text = format!("has format {format}, but this program supports only {FORMAT}");
            return Err(Failure::new(dfs_paths::text::shown(&file), text).hint("update dfs"));
        }
        let begun = || {
            let sql = "SELECT count(*) > 0 FROM sqlite_master WHERE name = 'agreed'";
            db.query_row(sql, [], |row| row.get::<_, bool>(0))
        };
        let open = || -> rusqlite::Result<_> {
            if format < FORMAT && begun()? {
                db.execute_batch(TO_2)?;
            }
            db.execute_batch(TABLES)?;
            db.execute_batch(permissions::TABLES)?;
            let entry = |row: &Row<'_>| Ok((row.get::<_, Vec<u8>>(0)?, record(row)?));
            db.prepare("SELECT * FROM agreed")?.query_map([], entry)?.collect()
        };
        let records: BTreeMap<_, _> = open().map_err(|error| failure(&file, &error))?;
        let files = records.values().filter(|record| is_file(record)).count();
        let copies = records.iter().filter(|(path, record)| is_copy(path, record));
        let copies = copies.map(|(path, _)| path.clone()).collect();
        let watermark = watermark(&records);
        let skipped = permissions::read_skipped(&db).map_err(|error| failure(&file, &error))?;
        Ok(Journal { file, db, records, files, copies, skipped, watermark, needs_checkpoint: true })
    }

    /// Whether a state directory has a journal.
    pub fn exists(state_dir: &Path) -> bool {
        state_dir.join("journal.db").exists()
    }

    /// A temporary state directory with a copy of the journal, if `from` has one.
    pub fn temporary_copy(from: &Path) -> Result<tempfile::TempDir> {
        let to = tempfile::tempdir().at_path(&std::env::temp_dir())?;
        dfs_private::restrict(to.path()).at_path(to.path())?;
        let file = from.join("journal.db");
        if file.exists() {
            let copy = to.path().join("journal.db").to_string_lossy().into_owned();
            let copied =
                Connection::open(&file).and_then(|db| db.execute("VACUUM INTO ?1", [copy]));
            copied.map_err(|error| failure(&file, &error))?;
        }
        Ok(to)
    }

    /// A watermark that covers all records.
    pub fn watermark(&self) -> Watermark {
        self.watermark
    }

    /// The record of a path.
    pub fn get(&self, path: &[u8]) -> Option<&Record> {
        self.records.get(path)
    }

    /// All records below a directory.
    pub fn below(&self, dir: &[u8]) -> impl Iterator<Item = (&Vec<u8>, &Record)> {
        self.records.range(below(dir))
    }

    /// The paths of all records below a directory.
    pub fn paths_below(&self, dir: &[u8]) -> Vec<Vec<u8>> {
        self.below(dir).map(|(path, _)| path.clone()).collect()
    }

    /// The number of records that are not directories.
    pub fn files(&self) -> usize {
        self.files
    }

    /// The conflict copies that both sides have.
    pub fn copies(&self) -> &BTreeSet<Vec<u8>> {
        &self.copies
    }

    /// Records the synchronized state of a path; `None` if neither side has it.
    pub fn set(&mut self, path: &[u8], record: Option<Record>) -> Result<()> {
        if let Some(record) = &record {
            insert(&self.db, path, record).map_err(|error| failure(&self.file, &error))?;
        } else {
            self.run("DELETE FROM agreed WHERE path = ?1", params![path])?;
            self.set_skipped(path, Skipped::default())?;
        }
        self.needs_checkpoint = true;
        self.watermark = record.iter().fold(self.watermark, |mark, new| mark.with(&new.stored));
        match record.as_ref().is_some_and(|record| is_copy(path, record)) {
            true => self.copies.insert(path.to_vec()),
            false => self.copies.remove(path),
        };
        self.files += usize::from(record.as_ref().is_some_and(is_file));
        let before = match record {
            Some(record) => self.records.insert(path.to_vec(), record),
            None => self.records.remove(path),
        };
        self.files -= usize::from(before.as_ref().is_some_and(is_file));
        Ok(())
    }

    /// Records several paths in one transaction.
    pub fn set_all(&mut self, records: Vec<(Vec<u8>, Record)>) -> Result<()> {
        self.run("BEGIN", params![])?;
        records.into_iter().try_for_each(|(path, record)| self.set(&path, Some(record)))?;
        self.run("COMMIT", params![])
    }

    /// The paths that had one of these inode numbers.
    pub fn paths_of(&self, inodes: Inodes) -> Result<Vec<Vec<u8>>> {
        let number = |ino: Option<u64>| ino.unwrap_or_default() as i64;
        let find = || -> rusqlite::Result<Vec<Vec<u8>>> {
            let sql = "SELECT path FROM agreed WHERE ino = ?1 AND ?1 != 0
                UNION SELECT path FROM agreed WHERE there = ?2 AND ?2 != 0";
            let numbers = [number(inodes.here), number(inodes.there)];
            self.db.prepare_cached(sql)?.query_map(numbers, |row| row.get(0))?.collect()
        };
        find().map_err(|error| failure(&self.file, &error))
    }

    /// Moves the records of `from` and its descendants to `to`.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        let all =
            |journal: &Journal, at: &[u8]| journal.paths_below(at).into_iter().chain([at.to_vec()]);
        self.run("BEGIN", params![])?;
        for old in all(self, to) {
            self.set(&old, None)?;
        }
        for old in all(self, from) {
            let record = self.records.get(&old).cloned();
            let new = [to, &old[from.len()..]].concat();
            let left = self.move_permissions(&old, &new)?;
            self.set(&old, None)?;
            self.set_skipped(&old, left)?;
            self.set(&new, record)?;
        }
        self.run("COMMIT", params![])
    }

    /// Drops all records, so that the next scan acts like a first run.
    pub fn forget(&mut self) -> Result<()> {
        self.run("DELETE FROM agreed", params![])?;
        self.records.clear();
        self.files = 0;
        self.copies.clear();
        self.watermark = Watermark::default();
        self.forget_permissions()?;
        self.forget_parked()
    }

    /// Drops the records of these paths atomically.
    pub fn forget_paths(&mut self, paths: &[Vec<u8>]) -> Result<()> {
        self.run("BEGIN", params![])?;
        paths.iter().try_for_each(|path| self.set(path, None))?;
        self.watermark = watermark(&self.records);
        self.run("COMMIT", params![])
    }

    /// Sets the records of ignored paths aside.
    pub fn park(&mut self, paths: &[Vec<u8>]) -> Result<()> {
        self.run("BEGIN", params![])?;
        for path in paths {
            let sql = "INSERT OR REPLACE INTO parked SELECT * FROM agreed WHERE path = ?1";
            self.run(sql, params![path])?;
            self.set(path, None)?;
        }
        self.run("COMMIT", params![])
    }

    /// The records that were set aside.
    pub fn parked(&self) -> Result<Vec<(Vec<u8>, Record)>> {
        self.list("SELECT * FROM parked", |row| Ok((row.get(0)?, record(row)?)))
    }

    /// Removes parked records. Those that are given become valid again.
    pub fn unpark(&mut self, records: Vec<(Vec<u8>, Option<Record>)>) -> Result<()> {
        self.run("BEGIN", params![])?;
        for (path, record) in records {
            self.run("DELETE FROM parked WHERE path = ?1", params![path])?;
            if record.is_some() && self.get(&path).is_none() {
                self.set(&path, record)?;
            }
        }
        self.run("COMMIT", params![])
    }

    /// Drops all parked records.
    pub fn forget_parked(&self) -> Result<()> {
        self.run("DELETE FROM parked", params![])
    }

    /// Records a mode change before it is made.
    pub fn add_mode_change(&self, change: &ModeChange) -> Result<()> {
        let ModeChange { path, is_local, ino, mode } = change;
        let sql = "INSERT OR REPLACE INTO modes VALUES (?1, ?2, ?3, ?4)";
        self.run(sql, params![path, is_local, *ino as i64, mode])
    }

    /// The mode changes that are not undone yet.
    pub fn mode_changes(&self) -> Result<Vec<ModeChange>> {
        self.list("SELECT * FROM modes", |row| {
            let ino = row.get::<_, i64>(2)? as u64;
            Ok(ModeChange { path: row.get(0)?, is_local: row.get(1)?, ino, mode: row.get(3)? })
        })
    }

    /// Drops a mode change that was undone.
    pub fn remove_mode_change(&self, change: &ModeChange) -> Result<()> {
        let sql = "DELETE FROM modes WHERE path = ?1 AND here = ?2";
        self.run(sql, params![change.path, change.is_local])
    }

    /// Reads a value from the key-value table.
    pub fn value(&self, key: &str) -> Result<Option<Vec<u8>>> {
        let found =
            self.db.query_row("SELECT value FROM about WHERE key = ?1", [key], |r| r.get(0));
        found.optional().map_err(|error| failure(&self.file, &error))
    }

    /// Writes a value to the key-value table.
    pub fn set_value(&self, key: &str, value: &[u8]) -> Result<()> {
        self.run("INSERT OR REPLACE INTO about VALUES (?1, ?2)", params![key, value])
    }

    /// Removes a value.
    pub fn remove_value(&self, key: &str) -> Result<()> {
        self.run("DELETE FROM about WHERE key = ?1", params![key])
    }

    /// Sets values atomically, and flushes them together with all earlier changes.
    pub fn set_durably(&self, values: &[(&str, &[u8])]) -> Result<()> {
        let batch = |sql| self.db.execute_batch(sql).map_err(|error| failure(&self.file, &error));
        batch("PRAGMA synchronous = FULL; BEGIN")?;
        values.iter().try_for_each(|(key, value)| self.set_value(key, value))?;
        batch("COMMIT; PRAGMA synchronous = NORMAL")
    }

    /// A local file is about to be replaced or removed.
    pub fn begin_replacement(&mut self, held: &Replacement) -> Result<()> {
        let Stamp { ino, size, mtime, .. } = held.stamp;
        let new = held.new.as_ref();
        self.run(
            "INSERT OR REPLACE INTO held VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)",
            params![
                held.name,
                held.path,
                ino as i64,
                size as i64,
                mtime.seconds,
                mtime.nanos,
                new.map(|new| new.ino as i64),
                new.map(|new| new.size as i64),
                new.map(|new| new.mtime.seconds),
                new.map(|new| new.mtime.nanos),
            ],
        )
    }

    /// Ends a hold: the file was disposed of, or is back in the tree.
    pub fn end_replacement(&mut self, name: &str) -> Result<()> {
        self.run("DELETE FROM held WHERE name = ?1", params![name])
    }

    /// The files whose replacement or removal is not finished.
    pub fn replacements(&self) -> Result<Vec<Replacement>> {
        self.list("SELECT * FROM held", |row| {
            let stamp = |first| {
                let Some(ino) = row.get::<_, Option<i64>>(first)? else { return Ok(None) };
                Ok::<_, rusqlite::Error>(Some(Stamp {
                    ino: ino as u64,
                    size: row.get::<_, i64>(first + 1)? as u64,
                    mtime: Timestamp { seconds: row.get(first + 2)?, nanos: row.get(first + 3)? },
                    ctime: Timestamp::default(),
                }))
            };
            let (old, new) = (stamp(2)?.unwrap_or_default(), stamp(6)?);
            Ok(Replacement { name: row.get(0)?, path: row.get(1)?, stamp: old, new })
        })
    }

    /// Drops an entry of [`Journal::legacy_removals`] after its name was restored.
    pub fn end_legacy_removal(&self, name: &[u8]) -> Result<()> {
        self.run("DELETE FROM aside WHERE name = ?1", params![name])
    }

    /// The server entries that an earlier release renamed in order to remove them, as pairs of
    /// temporary name and original path.
    pub fn legacy_removals(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.list("SELECT * FROM aside", |row| Ok((row.get(0)?, row.get(1)?)))
    }

    fn run(&self, sql: &str, values: &[&dyn rusqlite::ToSql]) -> Result<()> {
        let run = self.db.prepare_cached(sql).and_then(|mut statement| statement.execute(values));
        run.map(drop).map_err(|error| failure(&self.file, &error))
    }

    fn list<T>(&self, sql: &str, read: fn(&Row<'_>) -> rusqlite::Result<T>) -> Result<Vec<T>> {
        let all = || -> rusqlite::Result<Vec<T>> {
            self.db.prepare_cached(sql)?.query_map([], read)?.collect()
        };
        all().map_err(|error| failure(&self.file, &error))
    }
}

fn watermark(records: &BTreeMap<Vec<u8>, Record>) -> Watermark {
    records.values().fold(Watermark::default(), |mark, record| mark.with(&record.stored))
}

fn failure(file: &Path, error: &rusqlite::Error) -> Failure {
    let failure = Failure::new(dfs_paths::text::shown(file), error).fatal();
    failure.hint("is the disk full? A corrupt journal can be removed: the next run deletes nothing")
}

fn insert(db: &Connection, path: &[u8], record: &Record) -> rusqlite::Result<usize> {
    let Record { stored, stamp } = record;
    let (kind, size, content) = match &stored.state.thing {
        EntryContent::File { size, checksum } => {
            (0, *size, checksum.unwrap_or_default().to_be_bytes().to_vec())
        }
        EntryContent::Directory => (1, 0, Vec::new()),
        EntryContent::Link(target) => (2, stamp.size, target.clone()),
    };
    let SyncedAttrs { mode, mtime, xattrs } = stored.state.kept;
    let xattrs = if xattrs == 0 { Vec::new() } else { xattrs.to_be_bytes().to_vec() };
    let sql = "INSERT OR REPLACE INTO agreed
        VALUES (?1,?2,?3,?4,?5,?6,?7,?8,?9,?10,?11,?12,?13,?14,?15)";
    db.prepare_cached(sql)?.execute(params![
        path,
        kind,
        size as i64,
        content,
        mode,
        mtime.seconds,
        mtime.nanos,
        stored.version as i64,
        stamp.ino as i64,
        stamp.ctime.seconds,
        stamp.ctime.nanos,
        stamp.mtime.seconds,
        stamp.mtime.nanos,
        stored.ino as i64,
        xattrs,
    ])
}

fn record(row: &Row<'_>) -> rusqlite::Result<Record> {
    let size = row.get::<_, i64>(2)? as u64;
    let content: Vec<u8> = row.get(3)?;
    let content = match row.get(1)? {
        0 => {
            let checksum = <[u8; 16]>::try_from(content.as_slice()).map(u128::from_be_bytes);
            EntryContent::File { size, checksum: checksum.ok() }
        }
        1 => EntryContent::Directory,
        _ => EntryContent::Link(content),
    };
    let kept = SyncedAttrs {
        mode: row.get(4)?,
        mtime: Timestamp { seconds: row.get(5)?, nanos: row.get(6)? },
        xattrs: <[u8; 16]>::try_from(row.get::<_, Vec<u8>>(14)?).map_or(0, u128::from_be_bytes),
    };
    let stamp = Stamp {
        ino: row.get::<_, i64>(8)? as u64,
        size,
        mtime: Timestamp { seconds: row.get(11)?, nanos: row.get(12)? },
        ctime: Timestamp { seconds: row.get(9)?, nanos: row.get(10)? },
    };
    let (version, ino) = (row.get::<_, i64>(7)? as u64, row.get::<_, i64>(13)? as u64);
    let stored = RemoteState { state: State { thing: content, kept }, version, ino };
    Ok(Record { stored, stamp })
}

#[cfg(test)]
mod tests;
