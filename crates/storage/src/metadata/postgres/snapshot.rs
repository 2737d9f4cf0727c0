//! Reads of whole tables in one transaction, on a connection of their own.
//!
//! A snapshot cannot continue on another connection, so it fails with `Unavailable` if its
//! connection breaks or stays silent.

use super::PostgresStore;
use super::connection::{Connection, Failure, Query, STATEMENT_TIMEOUT};
use super::database::Primary;
use super::position::{self, Position};
use super::table::{self, Table};
use crate::metadata::Row as TreeRow;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_postgres::Row;

/// Rows per round trip. A stripe can hold a small file, so this also bounds the memory.
const FETCH: usize = 1024;
/// One page may take a scan of a whole table.
const FETCH_TIMEOUT: Duration = Duration::from_secs(300);
const OPERATION: &str = "read a snapshot of the metadata";

/// An open read-only transaction.
pub(super) struct Snapshot<'a> {
    store: &'a PostgresStore,
    primary: Primary,
    connection: Arc<Connection>,
    /// The position that the transaction sees.
    pub position: Position,
    _admission: Option<OwnedSemaphorePermit>,
}

impl PostgresStore {
    /// Begins a snapshot, once the database is reachable. Fails with `NotFound` without tables.
    pub(super) fn snapshot(&self) -> Result<Snapshot<'_>> {
        if self.cookie_key().is_none() {
            let text = "the PostgreSQL database holds no file system";
            return Err(FsError::new(Code::NotFound, text));
        }
        let ((primary, connection, position), _admission) = self.run(|database| async move {
            let admission = database.admit_snapshot().await;
            let (database, before) = (&*database, *database.expected.lock());
            // Without the locks, a table that a dump replaces meanwhile would look empty.
            let tables = table::ALL.map(|table| table.name).join(", ");
            let lock = &format!("LOCK TABLE leader, {tables} IN ACCESS SHARE MODE");
            let begun = database.retry(STATEMENT_TIMEOUT, |primary| async move {
                let mut connection = database.connect(primary).await?;
                connection.begin("ISOLATION LEVEL REPEATABLE READ READ ONLY", lock).await?;
                let leader = Query::new(format!("SELECT {} FROM leader", position::COLUMNS));
                match connection.query_once(&leader).await?.first() {
                    Some(row) => Ok((primary, Arc::new(connection), Position::of(row)?)),
                    None => Err(Failure::Mismatch("the table leader is empty".into())),
                }
            });
            let begun = begun.await.map_err(|failure| database.failed(OPERATION, failure))?;
            database.verify(before, &begun.2)?;
            Ok((begun, admission))
        })?;
        Ok(Snapshot { store: self, primary, connection, position, _admission })
    }
}

impl Snapshot<'_> {
    fn query(&self, sql: String) -> Result<Vec<Row>> {
        self.run(Query::new(sql).within(FETCH_TIMEOUT))
    }

    fn run(&self, query: Query) -> Result<Vec<Row>> {
        let (primary, connection) = (self.primary, self.connection.clone());
        self.store.run(move |database| async move {
            let rows = timeout(
                query.timeout,
                database.while_primary(primary, connection.query_once(&query)),
            );
            let rows = rows.await.unwrap_or_else(|_| Err(Failure::Transient("no answer".into())));
            rows.map_err(|failure| database.failed(OPERATION, failure))
        })
    }

    /// Calls `each` with pages of the rows that `rest` selects, without verifying them.
    pub(super) fn pages(
        &self,
        table: &Table,
        rest: &str,
        mut each: impl FnMut(&[Row]) -> Result<()>,
    ) -> Result<()> {
        self.query(format!("DECLARE walk NO SCROLL CURSOR FOR {}", table.select(rest)))?;
        loop {
            let rows = self.query(format!("FETCH {FETCH} FROM walk"))?;
            each(&rows)?;
            if rows.len() < FETCH {
                return self.query("CLOSE walk".into()).map(drop);
            }
        }
    }

    /// Calls `each` for every row that `rest` selects. A corrupt row is an error in its place.
    pub(super) fn rows(
        &self,
        table: &Table,
        rest: &str,
        mut each: impl FnMut(Result<&Row>) -> Result<()>,
    ) -> Result<()> {
        let verify =
            |row: &Row| if self.position.has_checksums { table.verify(row) } else { Ok(()) };
        self.pages(table, rest, |rows| {
            rows.iter().try_for_each(|row| each(verify(row).map(|()| row)))
        })
    }

    /// Calls `each` for all inodes, then all directory entries, then all stripes.
    pub(super) fn tree(&self, each: &mut dyn FnMut(Result<TreeRow>) -> Result<()>) -> Result<()> {
        self.rows(&table::INODE, "", |row| {
            each(row.and_then(table::inode_of).map(|(_, inode)| TreeRow::Inode(inode)))
        })?;
        self.rows(&table::DENTRY, "", |row| {
            each(row.and_then(table::dentry_of).map(TreeRow::Name))
        })?;
        self.rows(&table::STRIPE, "", |row| {
            let stripe = row.and_then(table::stripe_of);
            each(stripe.map(|(ino, index, stripe)| TreeRow::Stripe(ino, index, stripe)))
        })
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        // PgBouncer closes its own connection if a client disconnects inside a transaction. If the
        // statement fails, closing the connection ends the transaction.
        let _ = self.run(Query::new("ROLLBACK"));
    }
}
