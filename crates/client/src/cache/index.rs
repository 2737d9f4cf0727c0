//! The SQLite index of the clean data in each working file.
//!
//! The index is written lazily, so after a crash a row may be older than its file. That is safe: a
//! row is trusted only for the version it names, holes are served from the row rather than the
//! file, and every other byte must match its checksum. A corrupt index is discarded.
//!
//! It also stores the data of small files, which have no working file
//! (docs/internals/design/client-cache.md).

use super::directory::CacheDir;
use super::sums::Sums;
use super::{descriptors, disk};
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, Transaction, params};
use std::fs::{File, Metadata};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Schema version. The previous version is migrated; any other is discarded.
const FORMAT: i64 = 4;
/// The previous version, which kept small files in a separate file and their offsets here.
const BEFORE: i64 = 3;
/// SQLite's single-process VFS, which locks the database once rather than per transaction. The lock
/// on the cache directory guarantees exclusive access.
const VFS: &str = "unix-excl";
/// Maximum time that one connection waits for the other.
const BUSY_WAIT: Duration = Duration::from_secs(5);
/// Files up to this size are stored in the index, and in memory until it is written.
pub const SMALL_MAX: u64 = CHECKSUM_BLOCK;
const TABLES: &str = "
    CREATE TABLE file (ino INTEGER PRIMARY KEY, ver INTEGER NOT NULL, size INTEGER NOT NULL,
        disk INTEGER NOT NULL, used INTEGER NOT NULL, sum INTEGER NOT NULL, holes BLOB NOT NULL);
    CREATE TABLE sums (ino INTEGER, chunk INTEGER, pieces BLOB NOT NULL,
        PRIMARY KEY (ino, chunk)) WITHOUT ROWID;
    CREATE TABLE content (ino INTEGER PRIMARY KEY, bytes BLOB NOT NULL);";

/// The summary of a file that is loaded at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSummary {
    /// Inode number.
    pub ino: Ino,
    /// Version of the cached data.
    pub ver: u64,
    /// Size of that version.
    pub size: u64,
    /// Disk usage in bytes.
    pub disk: u64,
    /// Logical time of the last use, for LRU order.
    pub used: u64,
    /// The data is stored in the index rather than in a working file.
    pub data_in_index: bool,
}

/// A changed row.
#[derive(Clone, Debug)]
pub struct Row {
    /// The row without its blobs.
    pub listed: FileSummary,
    /// Holes of the version.
    pub holes: RangeSet,
    /// Changed rows of checksums; an empty one is removed.
    pub chunks: Vec<(u64, Vec<u8>)>,
    /// Checksum rows that are not in `chunks` are obsolete.
    pub whole: bool,
    /// The data, if there is no working file.
    pub content: Option<Vec<u8>>,
}

/// The index's record of a file's clean data.
#[derive(Clone, Debug, Default)]
pub struct IndexedData {
    /// Bytes that are zero.
    pub holes: RangeSet,
    /// Checksums of the other bytes.
    pub sums: Sums,
    /// The data, if there is no working file.
    pub content: Option<Vec<u8>>,
}

/// Changes written in one transaction.
#[derive(Debug, Default)]
pub struct Batch {
    /// Files that left the cache.
    pub gone: Vec<Ino>,
    /// Files whose content changed.
    pub rows: Vec<Row>,
    /// Files of which only the time of last use changed.
    pub used: Vec<(Ino, u64)>,
}

/// The open index. Reading does not wait for a write that is running.
#[derive(Debug)]
pub struct Index {
    path: PathBuf,
    write: Mutex<Connection>,
    read: Mutex<Connection>,
    /// Identifies the file that the connections have open.
    file: Mutex<Metadata>,
}

impl Index {
    /// Opens the index and lists its files, least recently used first. An index that is corrupt or
    /// has an unknown format is replaced by an empty one.
    pub fn open(directory: &CacheDir) -> Result<(Index, Vec<FileSummary>)> {
        let path = directory.index();
        match try_open(directory) {
            Ok(opened) => Ok(opened),
            Err(e) => {
                tracing::warn!(path = %path.display(), error = %e,
                    "the cache index cannot be used: starting with an empty cache");
                open_empty(directory)
            }
        }
    }

    /// Whether its path still leads to the open index.
    pub fn is_at_its_path(&self) -> bool {
        descriptors::leads_to(&self.path, &self.file.lock())
    }

    /// Replaces an index that has lost its path by an empty one.
    pub fn recreate(&self, directory: &CacheDir) -> Result<()> {
        let (mut write, mut read) = (self.write.lock(), self.read.lock());
        // Closing a connection may remove the log by its path, so it must come first.
        for db in [&mut *write, &mut *read] {
            *db = Connection::open_in_memory().map_err(|e| sql_error("close", &self.path, &e))?;
        }
        let (new, _) = open_empty(directory)?;
        std::mem::swap(&mut *write, &mut new.write.lock());
        std::mem::swap(&mut *read, &mut new.read.lock());
        std::mem::swap(&mut *self.file.lock(), &mut new.file.lock());
        Ok(())
    }

    /// Loads the record for version `ver` of a file. `None` if the row is for another version or is
    /// corrupt.
    pub fn load(&self, ino: Ino, ver: u64, size: u64) -> Result<Option<IndexedData>> {
        let known = load(&self.read.lock(), ino, ver, size);
        known.map_err(|e| sql_error("read", &self.path, &e))
    }

    /// Writes all changes or none.
    pub fn save(&self, batch: &Batch) -> Result<()> {
        let mut db = self.write.lock();
        let mut write = || {
            let tx = db.transaction()?;
            save(&tx, batch)?;
            tx.commit()
        };
        write().map_err(|e| sql_error("write", &self.path, &e))
    }
}

fn open_empty(directory: &CacheDir) -> Result<(Index, Vec<FileSummary>)> {
    for suffix in ["", "-wal", "-shm"] {
        disk::remove(&directory.root().join(format!("index.db{suffix}")))?;
    }
    try_open(directory)
}

fn sql_error(what: &str, path: &Path, e: &rusqlite::Error) -> FsError {
    let code = match e.sqlite_error_code() {
        Some(rusqlite::ErrorCode::DiskFull) => Code::NoSpace,
        _ => Code::Io,
    };
    FsError::new(code, format!("cannot {what} {}: {e}", path.display()))
}

fn try_open(directory: &CacheDir) -> Result<(Index, Vec<FileSummary>)> {
    let path = directory.index();
    let failed = |e| sql_error("open", &path, &e);
    let (write, read) = (connect(&path).map_err(failed)?, connect(&path).map_err(failed)?);
    let mut format = format(&write).map_err(failed)?;
    if format == BEFORE {
        format = migrate(&write, &directory.small()).map_err(failed)?;
    }
    // Left over from the previous format.
    disk::remove(&directory.small())?;
    if format != FORMAT {
        let text = format!("{} has format {format}, not {FORMAT}", path.display());
        return Err(FsError::new(Code::Io, text));
    }
    let files = list(&read).map_err(failed)?;
    let file = Mutex::new(path.metadata().map_err(|e| disk::io_error("inspect", &path, &e))?);
    Ok((Index { path, write: Mutex::new(write), read: Mutex::new(read), file }, files))
}

/// Migrates small files from the previous format into the index. Unreadable bytes become zeros,
/// fail their checksums and are fetched again.
fn migrate(db: &Connection, small: &Path) -> rusqlite::Result<i64> {
    let file = File::open(small);
    let bytes = |place: Range| {
        let mut bytes = Vec::new();
        if let Ok(file) = &file {
            // See above.
            let _ = disk::read_zero_filled(file, place, &mut bytes);
        }
        bytes
    };
    let tx = db.unchecked_transaction()?;
    tx.execute_batch("ALTER TABLE content RENAME TO place")?;
    tx.execute_batch("CREATE TABLE content (ino INTEGER PRIMARY KEY, bytes BLOB NOT NULL)")?;
    let mut locations = tx.prepare("SELECT ino, at, len FROM place")?;
    let mut rows = locations.query([])?;
    while let Some(row) = rows.next()? {
        let (at, len) = (row.get::<_, i64>(1)?, row.get::<_, i64>(2)?);
        if at >= 0 && (0..=SMALL_MAX as i64).contains(&len) {
            let content = bytes(Range::of_len(at as u64, len as u64));
            tx.execute(
                "INSERT INTO content VALUES (?, ?)",
                params![row.get::<_, i64>(0)?, content],
            )?;
        }
    }
    drop(rows);
    drop(locations);
    tx.execute_batch("DROP TABLE place")?;
    tx.pragma_update(None, "user_version", FORMAT)?;
    tx.commit()?;
    Ok(FORMAT)
}

/// Returns the schema version, creating the tables if there are none.
fn format(db: &Connection) -> rusqlite::Result<i64> {
    let format = db.query_row("PRAGMA user_version", [], |row| row.get(0))?;
    if format != 0 {
        return Ok(format);
    }
    db.execute_batch(TABLES)?;
    db.pragma_update(None, "user_version", FORMAT)?;
    Ok(FORMAT)
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    // A connection is used by one thread at a time, SQLite needs no mutex for that.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
        | OpenFlags::SQLITE_OPEN_CREATE
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    dfs_private::prepare_database(path);
    let db = Connection::open_with_flags_and_vfs(path, flags, VFS)?;
    // Otherwise SQLite, built with STAT4, replans a statement whenever a parameter changes, which
    // costs several times as much as a read.
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    db.busy_timeout(BUSY_WAIT)?;
    db.pragma_update(None, "journal_mode", "wal")?;
    db.pragma_update(None, "synchronous", "normal")?;
    Ok(db)
}

fn list(db: &Connection) -> rusqlite::Result<Vec<FileSummary>> {
    let mut query = db.prepare(
        "SELECT f.ino, ver, size, disk, used, c.ino IS NOT NULL
         FROM file f LEFT JOIN content c ON c.ino = f.ino",
    )?;
    let files = query.query_map([], |row| {
        Ok(FileSummary {
            ino: Ino(row.get::<_, i64>(0)? as u64),
            ver: row.get::<_, i64>(1)? as u64,
            size: row.get::<_, i64>(2)? as u64,
            disk: row.get::<_, i64>(3)? as u64,
            used: row.get::<_, i64>(4)? as u64,
            data_in_index: row.get(5)?,
        })
    })?;
    let mut files = files.collect::<rusqlite::Result<Vec<FileSummary>>>()?;
    files.sort_by_key(|file| file.used);
    Ok(files)
}

/// Loads a row with its checksums and inline data. A single statement reads a consistent snapshot
/// without the cost of an explicit transaction.
fn load(db: &Connection, ino: Ino, ver: u64, size: u64) -> rusqlite::Result<Option<IndexedData>> {
    let mut query = db.prepare_cached(
        "SELECT f.sum, f.holes, c.bytes, s.chunk, s.pieces
         FROM file f LEFT JOIN content c ON c.ino = f.ino LEFT JOIN sums s ON s.ino = f.ino
         WHERE f.ino = ? AND f.ver = ? AND f.size = ? ORDER BY s.chunk",
    )?;
    let mut rows = query.query(params![ino.0 as i64, ver as i64, size as i64])?;
    let mut known = None;
    while let Some(row) = rows.next()? {
        if known.is_none() {
            let holes = row.get_ref(1)?.as_blob()?;
            if row.get::<_, i64>(0)? != row_sum(ino, ver, size, holes) {
                tracing::warn!(%ino, "corrupt cache index row: the data will be fetched again");
                return Ok(None);
            }
            let (holes, content) = (decode_ranges(holes), row.get(2)?);
            known = Some(IndexedData { holes, content, ..IndexedData::default() });
        }
        if let (Some(known), Some(chunk)) = (&mut known, row.get::<_, Option<i64>>(3)?) {
            known.sums.decode(chunk as u64, row.get_ref(4)?.as_blob()?);
        }
    }
    Ok(known)
}

fn save(tx: &Transaction<'_>, batch: &Batch) -> rusqlite::Result<()> {
    let mut drop_file = tx.prepare("DELETE FROM file WHERE ino = ?")?;
    let mut drop_sums = tx.prepare("DELETE FROM sums WHERE ino = ?")?;
    let mut drop_chunk = tx.prepare("DELETE FROM sums WHERE ino = ? AND chunk = ?")?;
    let mut put_file = tx.prepare("INSERT OR REPLACE INTO file VALUES (?, ?, ?, ?, ?, ?, ?)")?;
    let mut put_chunk = tx.prepare("INSERT OR REPLACE INTO sums VALUES (?, ?, ?)")?;
    let mut drop_content = tx.prepare("DELETE FROM content WHERE ino = ?")?;
    let mut put_content = tx.prepare("INSERT OR REPLACE INTO content VALUES (?, ?)")?;
    let mut put_used = tx.prepare("UPDATE file SET used = ? WHERE ino = ?")?;
    for ino in &batch.gone {
        drop_file.execute([ino.0 as i64])?;
        drop_sums.execute([ino.0 as i64])?;
        drop_content.execute([ino.0 as i64])?;
    }
    for row in &batch.rows {
        let FileSummary { ino, ver, size, disk, used, .. } = row.listed;
        let holes = encode_ranges(&row.holes);
        let sum = row_sum(ino, ver, size, &holes);
        let ino = ino.0 as i64;
        put_file.execute(params![
            ino,
            ver as i64,
            size as i64,
            disk as i64,
            used as i64,
            sum,
            holes
        ])?;
        match &row.content {
            Some(bytes) => put_content.execute(params![ino, bytes])?,
            None => drop_content.execute([ino])?,
        };
        if row.whole {
            drop_sums.execute([ino])?;
        }
        for (chunk, pieces) in &row.chunks {
            match pieces.is_empty() {
                true => drop_chunk.execute(params![ino, *chunk as i64])?,
                false => put_chunk.execute(params![ino, *chunk as i64, pieces])?,
            };
        }
    }
    for (ino, used) in &batch.used {
        put_used.execute(params![*used as i64, ino.0 as i64])?;
    }
    Ok(())
}

/// Binds holes to the version they belong to; the other bytes have checksums of their own.
fn row_sum(ino: Ino, ver: u64, size: u64, holes: &[u8]) -> i64 {
    let head = [ino.0, ver, size].map(u64::to_le_bytes);
    i64::from(crc32c::crc32c_append(crc32c::crc32c(head.as_flattened()), holes))
}

fn encode_ranges(set: &RangeSet) -> Vec<u8> {
    set.iter().flat_map(|r| [r.start, r.end]).flat_map(u64::to_le_bytes).collect()
}

fn decode_ranges(bytes: &[u8]) -> RangeSet {
    let numbers = bytes.as_chunks::<8>().0.iter().map(|b| u64::from_le_bytes(*b));
    let numbers: Vec<u64> = numbers.collect();
    numbers.as_chunks::<2>().0.iter().map(|[start, end]| Range::new(*start, *end)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(ino: u64, ver: u64) -> Row {
        let mut sums = Sums::default();
        sums.add(0, &[7; 100]);
        Row {
            listed: FileSummary {
                ino: Ino(ino),
                ver,
                size: 500,
                disk: 4096,
                used: if ino < 100 { 100 - ino } else { 100 },
                data_in_index: ino == 1,
            },
            holes: [Range::new(200, 300), Range::new(400, 500)].into_iter().collect(),
            chunks: sums.take_changed(),
            whole: true,
            content: (ino == 1).then(|| vec![7; 100]),
        }
    }

    #[test]
    fn index_returns_what_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let (index, files) = Index::open(&directory).unwrap();
        assert!(files.is_empty());
        let big = Ino(u64::MAX - 3);
        let rows = vec![row(1, 5), row(2, 6), row(big.0, 7)];
        index.save(&Batch { rows, ..Batch::default() }).unwrap();
        drop(index);
        let (index, files) = Index::open(&directory).unwrap();
        assert_eq!(files.len(), 3);
        let order: Vec<Ino> = files.iter().map(|f| f.ino).collect();
        assert_eq!(order, [Ino(2), Ino(1), big]);
        assert_eq!(files.iter().map(|f| f.data_in_index).collect::<Vec<_>>(), [false, true, false]);
        let known = index.load(Ino(1), 5, 500).unwrap().unwrap();
        assert_eq!(known.holes, row(1, 5).holes);
        assert_eq!(known.sums.iter().collect::<Vec<_>>(), [Range::new(0, 100)]);
        assert_eq!(known.content, Some(vec![7; 100]));
        assert_eq!(index.load(Ino(2), 6, 500).unwrap().unwrap().content, None);
        assert!(index.load(Ino(1), 6, 500).unwrap().is_none());
        assert!(index.load(big, 7, 500).unwrap().is_some());
        index
            .save(&Batch { gone: vec![Ino(1)], used: vec![(Ino(2), 1)], ..Batch::default() })
            .unwrap();
        let (_, files) = Index::open(&directory).unwrap();
        assert_eq!(files.iter().map(|f| f.ino).collect::<Vec<_>>()[0], Ino(2));
        assert!(index.load(Ino(1), 5, 500).unwrap().is_none());
    }

    #[test]
    fn index_row_with_corrupt_holes_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let (index, _) = Index::open(&directory).unwrap();
        index.save(&Batch { rows: vec![row(1, 5)], ..Batch::default() }).unwrap();
        let db = connect(&directory.index()).unwrap();
        db.execute("UPDATE file SET holes = zeroblob(16)", []).unwrap();
        assert!(index.load(Ino(1), 5, 500).unwrap().is_none());
    }

    #[test]
    fn corrupt_index_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        std::fs::write(directory.index(), [0x5a; 10_000]).unwrap();
        let (index, files) = Index::open(&directory).unwrap();
        assert!(files.is_empty());
        index.save(&Batch { rows: vec![row(1, 5)], ..Batch::default() }).unwrap();
    }

    #[test]
    fn index_of_previous_format_is_migrated_with_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let (index, _) = Index::open(&directory).unwrap();
        let content = |n: u8| Row { content: Some(vec![n; 100]), ..row(n.into(), 5) };
        index.save(&Batch { rows: vec![content(1), content(2)], ..Batch::default() }).unwrap();
        drop(index);
        let db = connect(&directory.index()).unwrap();
        db.execute_batch(
            "DROP TABLE content;
             CREATE TABLE content (ino INTEGER PRIMARY KEY, at INTEGER NOT NULL, len INTEGER NOT NULL);
             INSERT INTO content VALUES (1, 4096, 100), (2, 0, 100);
             PRAGMA user_version = 3",
        )
        .unwrap();
        drop(db);
        let mut small = [0; 8192];
        small[..100].fill(2);
        small[4096..4196].fill(1);
        std::fs::write(directory.small(), small).unwrap();
        for _ in 0..2 {
            let (index, files) = Index::open(&directory).unwrap();
            assert!(files.len() == 2 && files.iter().all(|file| file.data_in_index));
            for n in [1, 2] {
                let known = index.load(Ino(n), 5, 500).unwrap().unwrap();
                assert_eq!(known.content, Some(vec![n as u8; 100]));
            }
            assert!(!directory.small().exists());
        }
    }
}
