//! Opening, creating and migrating the database file.

use super::connect::{READER_CACHE_KIB, connect, connect_reader, foreign_database, open_failed};
use super::{Readers, SqliteStore, counts, failed, records, schema, tables, write::Writer};
use crate::disk;
use dfs_core::{Code, FsError, Result};
use parking_lot::Mutex;
use rand::TryRng;
use rusqlite::{Connection, params};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

/// The number of read connections. Further callers wait, typically for microseconds.
const READERS: usize = 4;
/// Page caches of the writer and all readers (`docs/admin/sizing.md`).
const CACHES_KIB: i64 = 256 * 1024;
/// Page cache of the writer. Kept across its own commits.
const WRITER_CACHE_KIB: i64 = CACHES_KIB - READERS as i64 * READER_CACHE_KIB;
/// The size to which the log returns after a large transaction or a long read.
const WAL_KEPT_BYTES: i64 = 16 << 20;

impl SqliteStore {
    /// Opens or creates the database at `path`. The caller holds the data directory lock. Fails
    /// with `NotSupported` (a newer format), `Invalid` (not a dfs database), `NoSpace` or `Io`.
    pub fn open(path: &Path) -> Result<SqliteStore> {
        let writer = connect(path, WRITER_CACHE_KIB)?;
        check_or_create(&writer, path)?;
        set_up_writer(&writer).map_err(|e| failed("set up the write connection", &e))?;
        // Make the directory entries of the database and its WAL durable.
        disk::sync_directory(
            path.parent().filter(|p| *p != Path::new("")).unwrap_or(Path::new(".")),
        )?;
        let mut readers = Vec::with_capacity(READERS);
        for _ in 0..READERS {
            readers.push(connect_reader(path)?);
        }
        let file = File::options().write(true).open(path);
        let file = file.map_err(|e| disk::failed(format_args!("open {}", path.display()), &e))?;
        Ok(SqliteStore {
            syncing: Mutex::new(open_log(path)?),
            path: path.to_path_buf(),
            readers: Readers::new(readers),
            writer: Mutex::new(Writer::new(writer, file)),
            // A process that was killed may have left commits that no sync has covered.
            unsynced: AtomicBool::new(true),
            broken: AtomicBool::new(false),
        })
    }
}

impl SqliteStore {
    /// Adopts the directory cookie key of another store whose entries will be copied here.
    pub fn set_cookie_key(&self, key: [u8; 16]) -> Result<()> {
        let conn = connect(&self.path, 0)?;
        let put = conn.prepare("REPLACE INTO config VALUES (?1, ?2, ?3)");
        let set = put.and_then(|mut put| tables::CONFIG.put(&mut put, params!["cookie_key", key]));
        set.map(drop).map_err(|e| failed("set the directory cookie key", &e))
    }
}

fn open_log(path: &Path) -> Result<File> {
    let mut name = path.as_os_str().to_owned();
    name.push("-wal");
    let log = PathBuf::from(name);
    File::open(&log).map_err(|e| disk::failed(format_args!("open {}", log.display()), &e))
}

fn set_up_writer(conn: &Connection) -> rusqlite::Result<()> {
    // The reserve of a small disk must cover the log.
    let disk = conn.path().and_then(|path| disk::Space::of(Path::new(path)).ok());
    let pages = disk.map_or(u64::MAX, |disk| disk.total >> 20).clamp(64, 1000);
    conn.pragma_update(None, "wal_autocheckpoint", pages as i64)?;
    conn.pragma_update_and_check(None, "journal_size_limit", WAL_KEPT_BYTES, |_| Ok(()))?;
    conn.pragma_update(None, "synchronous", "FULL")?;
    // A corrupt cell pointer must not lead to an old version of a row, whose checksum is valid.
    conn.pragma_update_and_check(None, "secure_delete", "FAST", |_| Ok(()))?;
    // Opens the log, which `open_log` expects.
    conn.query_row("SELECT epoch FROM leader", (), |_| Ok(()))
}

pub(super) fn check_or_create(conn: &Connection, path: &Path) -> Result<()> {
    let pragma = |name| conn.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
    let tables = conn.query_row("SELECT count(*) FROM sqlite_schema", (), |r| r.get::<_, i64>(0));
    let tables = tables.map_err(|e| open_failed(path, &e))?;
    let read = |e: rusqlite::Error| failed("read the format number", &e);
    let id = pragma("application_id").map_err(read)?;
    if tables == 0 && id == 0 {
        return create_schema(conn, path);
    }
    if id != schema::APPLICATION_ID {
        return Err(foreign_database(path));
    }
    let format = pragma("user_version").map_err(read)?;
    if (1..schema::FORMAT).contains(&format) {
        tracing::info!(from = format, to = schema::FORMAT, "migrating the metadata");
        let run = || {
            let txn = conn.unchecked_transaction()?;
            migrate(&txn, format)?;
            txn.commit()?;
            // The write-ahead log has grown to the size of the database.
            super::shrink::empty_log(conn).map(drop)
        };
        let attempt = format!("migrate {} to format {}", path.display(), schema::FORMAT);
        return run().map_err(|e| failed(&attempt, &e));
    }
    if format != schema::FORMAT {
        let text = format!(
            "metadata store {} has format {format}, this program knows {}: use a newer dfs-server",
            path.display(),
            schema::FORMAT
        );
        return Err(FsError::new(Code::NotSupported, text));
    }
    Ok(())
}

/// Turns the tables of an earlier format into the current ones. The caller's transaction makes that
/// atomic: after a crash or on a full disk the old format is intact.
fn migrate(txn: &Connection, from: i64) -> rusqlite::Result<()> {
    txn.execute_batch(records::TABLE)?;
    if from < 3 {
        txn.execute_batch(counts::TABLE)?;
        tables::ALL.iter().try_for_each(|table| table.migrate(txn))?;
    } else {
        tables::RECORD.migrate(txn)?;
    }
    let mut put = txn.prepare("REPLACE INTO config VALUES (?1, ?2, ?3)")?;
    tables::CONFIG.put(&mut put, params!["format", schema::FORMAT])?;
    txn.pragma_update(None, "user_version", schema::FORMAT)
}

fn create_schema(conn: &Connection, path: &Path) -> Result<()> {
    let mut cookie_key = [0; 16];
    rand::rngs::SysRng
        .try_fill_bytes(&mut cookie_key)
        .map_err(|e| FsError::new(Code::Io, format!("cannot draw random numbers: {e}")))?;
    let start_log = || -> rusqlite::Result<String> {
        conn.pragma_update(None, "page_size", 4096)?;
        conn.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
        conn.pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get(0))
    };
    if start_log().map_err(|e| failed("start the log", &e))? != "wal" {
        let text = format!("{} is not on a local disk: SQLite cannot use WAL", path.display());
        return Err(FsError::new(Code::NotSupported, text));
    }
    let run = || -> rusqlite::Result<()> {
        conn.pragma_update(None, "synchronous", "FULL")?;
        let txn = conn.unchecked_transaction()?;
        txn.execute_batch(schema::TABLES)?;
        txn.execute("INSERT INTO config VALUES ('cookie_key', ?1)", [&cookie_key])?;
        txn.execute("INSERT INTO leader VALUES (0, 0, 0, 0)", ())?;
        txn.pragma_update(None, "application_id", schema::APPLICATION_ID)?;
        migrate(&txn, 2)?;
        txn.commit()
    };
    run().map_err(|e| failed("create the tables", &e))
}
