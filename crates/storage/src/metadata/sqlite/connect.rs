//! Connections to the database file.

use super::failed;
use dfs_core::{Code, FsError, Result};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use std::path::Path;

/// Page cache of a reader. SQLite clears it after every commit, so a larger one does not help.
pub(super) const READER_CACHE_KIB: i64 = 16 * 1024;
/// The single-process VFS. It locks the database once instead of around each transaction, where
/// locking would cost more system calls than the reads.
const VFS: &str = "unix-excl";
/// Capacity of the prepared statement cache; enough for all statements.
const STATEMENTS: usize = 64;

/// A connection that cannot write.
pub(super) fn connect_reader(path: &Path) -> Result<Connection> {
    let conn = connect(path, READER_CACHE_KIB)?;
    conn.pragma_update(None, "query_only", true).map_err(|e| failed("set up a reader", &e))?;
    Ok(conn)
}

/// A connection with a page cache of this size.
pub(super) fn connect(path: &Path, cache_kib: i64) -> Result<Connection> {
    // A connection is used by one thread at a time, SQLite needs no mutex for that.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
        | OpenFlags::SQLITE_OPEN_CREATE
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    dfs_private::prepare_database(path);
    let set_up = || -> rusqlite::Result<Connection> {
        let conn = Connection::open_with_flags_and_vfs(path, flags, VFS)?;
        conn.set_prepared_statement_cache_capacity(STATEMENTS);
        // Otherwise SQLite, built with STAT4, replans a statement whenever a parameter changes,
        // which costs several times as much as a lookup.
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        conn.pragma_update(None, "cache_size", -cache_kib)?;
        // Reads through a mapping turn I/O errors into SIGBUS.
        conn.pragma_update(None, "mmap_size", 0)?;
        conn.pragma_update(None, "trusted_schema", false)?;
        Ok(conn)
    };
    set_up().map_err(|e| open_failed(path, &e))
}

pub(super) fn open_failed(path: &Path, err: &rusqlite::Error) -> FsError {
    match err.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => foreign_database(path),
        _ => failed(&format!("open {}", path.display()), err),
    }
}

pub(super) fn foreign_database(path: &Path) -> FsError {
    FsError::new(Code::Invalid, format!("{} is not a dfs metadata store", path.display()))
}
