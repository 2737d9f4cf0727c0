//! Counts the database rows that this process reads and writes. The metrics export the counts, and
//! tests use them to check that background work follows change, not size.

use rusqlite::Connection;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Rows that queries of the metadata have returned.
pub static METADATA_READ: RowCounter = RowCounter::new();
/// Rows that queries of a replica table or a replica index have returned.
pub static REPLICAS_READ: RowCounter = RowCounter::new();
/// Rows that were inserted, updated or deleted in a replica table or a replica index.
pub static REPLICAS_WRITTEN: RowCounter = RowCounter::new();

/// A number of rows.
pub struct RowCounter(AtomicU64);

impl RowCounter {
    const fn new() -> RowCounter {
        RowCounter(AtomicU64::new(0))
    }

    /// Counts more rows.
    pub fn add(&self, rows: u64) {
        self.0.fetch_add(rows, Ordering::Relaxed);
    }

    /// The rows since the process started.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A locked connection whose changes are added to [`REPLICAS_WRITTEN`] when it is unlocked.
pub struct CountedConnection<'a> {
    connection: MutexGuard<'a, Connection>,
    changes_before: u64,
}

impl CountedConnection<'_> {
    /// Locks a connection.
    pub fn lock(connection: &Mutex<Connection>) -> CountedConnection<'_> {
        let connection = connection.lock().unwrap_or_else(PoisonError::into_inner);
        CountedConnection { changes_before: connection.total_changes(), connection }
    }
}

impl Drop for CountedConnection<'_> {
    fn drop(&mut self) {
        REPLICAS_WRITTEN.add(self.connection.total_changes() - self.changes_before);
    }
}

impl Deref for CountedConnection<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl DerefMut for CountedConnection<'_> {
    fn deref_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }
}
