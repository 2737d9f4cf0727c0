//! Connections to the database file.

use super::failed;
use dfs_core::{Code, FsError, Result};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use std::path::Path;

/// Page cache of a reader. SQLite empties it after every commit of the writer: more is no use.
const READER_CACHE_KIB: i64 = 16 * 1024;
/// SQLite's access to files for one process alone: it locks the database once and not around each
/// transaction, which costs more system calls than the reads.
const VFS: &str = "unix-excl";
/// Prepared statements a connection keeps: all there are.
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
    let set_up = || -> rusqlite::Result<Connection> {
        let conn = Connection::open_with_flags_and_vfs(path, flags, VFS)?;
        conn.set_prepared_statement_cache_capacity(STATEMENTS);
        // Else SQLite, built with STAT4 as here, plans a statement anew whenever the value of a
        // parameter changes: several times the cost of a lookup.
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
        Some(ErrorCode::NotADatabase) => not_ours(path),
        _ => failed(&format!("open {}", path.display()), err),
    }
}

pub(super) fn not_ours(path: &Path) -> FsError {
    FsError::new(Code::Invalid, format!("{} is not a dfs metadata store", path.display()))
}
