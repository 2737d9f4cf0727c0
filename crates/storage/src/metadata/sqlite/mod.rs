//! The metadata store in one SQLite file.
//!
//! Owns the connections: one writer, which alone checkpoints, and a few readers. Each read is its
//! own transaction, so no reader delays a WAL reset for long. The caller holds the
//! [`DataDir`](crate::datadir::DataDir) lock, because SQLite's own locks would admit a second
//! process.
//!
//! Lock order: `syncing` and `writer` are never held together.
//!
//! # Durability
//!
//! A commit appends pages to the log `meta.db-wal`. `Strict` commits use `synchronous=FULL`, so
//! SQLite syncs the log before returning. `Relaxed` commits use `NORMAL`: the pages are in the
//! kernel and survive a process crash, and `flush` syncs the log through its own descriptor. That
//! suffices, because every page of a commit is either
//! * in the log file, which the sync makes durable (fsync(2) acts on the inode); or
//! * durable in the database: SQLite resets the log only after copying all of it (`walRestartLog`
//!   requires `nBackfill == mxFrame`), and counts pages as copied only after syncing the log and
//!   then the database (`walCheckpoint`). `NORMAL` keeps both syncs.
//!
//! The log file is not replaced or removed while a connection is open, so the descriptor stays
//! valid. An empty commit cannot replace the sync, because SQLite syncs nothing if no page changed.
//! Closing the descriptor drops this process's POSIX locks on that file, but SQLite locks only
//! `meta.db`.
//!
//! After a failed sync the on-disk state is unknown, and a retry may succeed without writing the
//! data (fsync(2), "EIO"). The store then rejects all commits and flushes until it is reopened.

mod connect;
#[cfg(test)]
mod corruption_tests;
mod counts;
mod open;
mod read;
mod records;
pub(super) mod salvage;
pub(super) mod schema;
mod shrink;
mod snapshot;
mod tables;
#[cfg(test)]
mod tests;
mod transfer;
mod write;

pub use snapshot::forget_bucket;

use super::CORRUPTION_HINT;
use dfs_core::{Code, FsError, Result};
use parking_lot::{Condvar, Mutex};
use rusqlite::{Connection, ErrorCode, ffi};
use std::fs::File;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

/// A [`MetaStore`](crate::metadata::MetaStore) in a single SQLite database.
pub struct SqliteStore {
    path: PathBuf,
    // Drop order matters: the last connection to close checkpoints, and that must be the writer.
    readers: Readers,
    writer: Mutex<write::Writer>,
    /// The log, for `flush`. One at a time: a second flush must not return before the first.
    syncing: Mutex<File>,
    /// Whether a commit may not have reached the disk yet.
    unsynced: AtomicBool,
    /// Whether a sync has failed.
    broken: AtomicBool,
}

impl SqliteStore {
    fn check_usable(&self) -> Result<()> {
        if self.broken.load(Ordering::Acquire) {
            let text =
                format!("metadata store {} stopped after a failed sync", self.path.display());
            return Err(FsError::new(Code::Io, text));
        }
        Ok(())
    }
}

/// Converts a SQLite error: `NoSpace` if the disk is full, otherwise `Io`.
fn failed(attempt: &str, err: &rusqlite::Error) -> FsError {
    let full = match err {
        rusqlite::Error::SqliteFailure(e, _) => {
            // The WAL index is also a file, and it grows first.
            e.code == ErrorCode::DiskFull || e.extended_code == ffi::SQLITE_IOERR_SHMSIZE
        }
        _ => false,
    };
    let code = if full { Code::NoSpace } else { Code::Io };
    let mut text = format!("metadata store: cannot {attempt}: {err}");
    if err.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) {
        text = format!("{text}; {CORRUPTION_HINT}");
    }
    FsError::new(code, text)
}

/// A transaction that rolls back on drop. The rusqlite type parses its statements every time, which
/// is a tenth of the cost of a small commit.
struct Transaction<'a> {
    conn: &'a Connection,
}

impl<'a> Transaction<'a> {
    /// `begin` is the statement that starts it.
    fn begin(conn: &'a Connection, begin: &str) -> rusqlite::Result<Transaction<'a>> {
        conn.prepare_cached(begin)?.execute(())?;
        Ok(Transaction { conn })
    }

    fn commit(self) -> rusqlite::Result<()> {
        self.conn.prepare_cached("COMMIT")?.execute(()).map(drop)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        // Committed, or rolled back by SQLite itself.
        if self.conn.is_autocommit() {
            return;
        }
        let rolled_back = self.conn.prepare_cached("ROLLBACK").and_then(|mut s| s.execute(()));
        if let Err(error) = rolled_back {
            tracing::error!(%error, "cannot roll back a metadata transaction");
        }
    }
}

/// A pool of read connections. Callers wait while all are in use.
struct Readers {
    idle: Mutex<Vec<Connection>>,
    returned: Condvar,
}

impl Readers {
    fn new(idle: Vec<Connection>) -> Readers {
        Readers { idle: Mutex::new(idle), returned: Condvar::new() }
    }

    fn acquire(&self) -> PooledReader<'_> {
        let mut idle = self.idle.lock();
        loop {
            if let Some(connection) = idle.pop() {
                return PooledReader { connection: Some(connection), readers: self };
            }
            self.returned.wait(&mut idle);
        }
    }
}

/// A connection borrowed from the pool; returned on drop.
struct PooledReader<'a> {
    connection: Option<Connection>,
    readers: &'a Readers,
}

impl Deref for PooledReader<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("only drop takes it")
    }
}

impl Drop for PooledReader<'_> {
    fn drop(&mut self) {
        let mut idle = self.readers.idle.lock();
        idle.extend(self.connection.take());
        self.readers.returned.notify_one();
    }
}
