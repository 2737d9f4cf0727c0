//! Row checksums and key indexes: how corruption of the database file is detected.
//!
//! The last column of every table is `sum`, the [`RowChecksum`] of the other columns. A checksum
//! cannot report a row that a corrupt b-tree hides, so tables in which an absent row has a meaning
//! have a second index on their key, `TABLE_key`. A read must find the same keys in both b-trees.

use super::{CORRUPTION_HINT, failed};
use crate::metadata::checksum::{self, RowChecksum};
use crate::row_counts::METADATA_READ;
use dfs_core::{Code, FsError, Result};
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, Params, Row, Statement, ToSql};

/// A table of the database.
pub(super) struct Table {
    pub(super) name: &'static str,
    /// The key columns, which come first.
    pub(super) key: &'static [&'static str],
    /// Whether it has the index `TABLE_key`.
    pub(super) has_key_index: bool,
}

const fn table(name: &'static str, key: &'static [&'static str], has_key_index: bool) -> Table {
    Table { name, key, has_key_index }
}

pub(super) const CONFIG: Table = table("config", &["name"], false);
pub(super) const LEADER: Table = table("leader", &["id"], false);
pub(super) const NUMBER: Table = table("number", &["name"], true);
pub(super) const INODE: Table = table("inode", &["ino"], true);
pub(super) const DENTRY: Table = table("dentry", &["dir", "cookie"], true);
pub(super) const XATTR: Table = table("xattr", &["ino", "name"], true);
pub(super) const STRIPE: Table = table("stripe", &["ino", "idx"], true);
pub(super) const OBJECT: Table = table("object", &["name"], true);
pub(super) const RECORD: Table = table("record", &["key"], true);
pub(super) const SESSION: Table = table("session", &["sid"], false);
pub(super) const LOST: Table = table("lost", &["sid", "ino", "locks", "fence"], false);
pub(super) const ANSWER: Table = table("answer", &["sid", "op"], false);

/// All tables; inodes, names and stripes in this order.
pub(super) const ALL: [&Table; 12] = [
    &CONFIG, &LEADER, &NUMBER, &INODE, &DENTRY, &XATTR, &STRIPE, &OBJECT, &SESSION, &LOST, &ANSWER,
    &RECORD,
];

/// Turns a verified row into a value. The inner error is about a value that no row may have.
pub(super) type ParseResult<T> = rusqlite::Result<Result<T>>;

impl Table {
    /// Runs a statement that writes one row. Its parameters are `columns` and their checksum.
    pub(super) fn put(
        &self,
        statement: &mut Statement<'_>,
        columns: &[&dyn ToSql],
    ) -> rusqlite::Result<usize> {
        let mut sum = RowChecksum::new(self.name);
        for (column, parameter) in columns.iter().zip(1..) {
            let value = column.to_sql()?;
            sum = match &value {
                ToSqlOutput::Borrowed(value) => add(sum, *value),
                ToSqlOutput::Owned(value) => add(sum, value.into()),
                _ => unreachable!("columns are plain values"),
            };
            statement.raw_bind_parameter::<usize, _>(parameter, value)?;
        }
        statement.raw_bind_parameter(columns.len() + 1, sum.finish())?;
        statement.raw_execute()
    }

    /// Checks a row of `SELECT *`. Fails with `Io`.
    pub(super) fn verify(&self, row: &Row<'_>) -> Result<()> {
        let last = row.as_ref().column_count().saturating_sub(1);
        let sum = add_columns(RowChecksum::new(self.name), row, last);
        if row.get_ref(last) == Ok(ValueRef::Integer(sum.finish().into())) {
            return Ok(());
        }
        let error = checksum::mismatch(self.describe(row));
        Err(FsError::new(error.code, format!("{}; {CORRUPTION_HINT}", error.message)))
    }

    /// Verifies and parses a row of `SELECT *`.
    pub(super) fn parse<T>(
        &self,
        row: &Row<'_>,
        parse: impl FnOnce(&Row<'_>) -> ParseResult<T>,
    ) -> Result<T> {
        self.verify(row)?;
        parse(row).map_err(|e| failed(&format!("read {}", self.describe(row)), &e))?
    }

    /// Calls `each` for the rows of a query, until it fails. The rows are not verified.
    pub(super) fn scan(
        &self,
        conn: &Connection,
        sql: &str,
        params: impl Params,
        mut each: impl FnMut(&Row<'_>) -> Result<()>,
    ) -> Result<()> {
        let fail = |e| failed(&format!("read the table {}", self.name), &e);
        let mut statement = conn.prepare_cached(sql).map_err(fail)?;
        let mut rows = statement.query(params).map_err(fail)?;
        while let Some(row) = rows.next().map_err(fail)? {
            METADATA_READ.add(1);
            each(row)?;
        }
        Ok(())
    }

    /// The verified rows of a query that starts with `SELECT *`.
    pub(super) fn all<T>(
        &self,
        conn: &Connection,
        sql: &str,
        params: impl Params,
        mut parse: impl FnMut(&Row<'_>) -> ParseResult<T>,
    ) -> Result<Vec<T>> {
        let mut found = Vec::new();
        self.scan(conn, sql, params, |row| self.parse(row, &mut parse).map(|v| found.push(v)))?;
        Ok(found)
    }

    /// Names a row by its key, which may itself be corrupt.
    pub(super) fn describe(&self, row: &Row<'_>) -> String {
        let column = |(at, name): (usize, &&str)| match row.get_ref(at) {
            Ok(ValueRef::Integer(number)) => format!("{name} {}", number.cast_unsigned()),
            Ok(ValueRef::Text(bytes) | ValueRef::Blob(bytes)) => {
                format!("{name} '{}'", bytes[..bytes.len().min(255)].escape_ascii())
            }
            _ => format!("{name} unknown"),
        };
        let key: Vec<String> = self.key.iter().enumerate().map(column).collect();
        format!("the {} row with {}", self.name, key.join(", "))
    }

    /// The condition that selects one row by the first parameters.
    pub(super) fn by_key(&self) -> String {
        let terms = self.key.iter().zip(1..).map(|(name, at)| format!("{name} = ?{at}"));
        terms.collect::<Vec<_>>().join(" AND ")
    }

    /// Adds the checksums and the key index to a table of format 2.
    pub(super) fn migrate(&self, txn: &Connection) -> rusqlite::Result<()> {
        let (name, keys) = (self.name, self.key.len());
        txn.execute_batch(&format!("ALTER TABLE {name} ADD sum INTEGER NOT NULL DEFAULT 0"))?;
        let update = format!("UPDATE {name} SET sum = ?{} WHERE {}", keys + 1, self.by_key());
        let mut update = txn.prepare(&update)?;
        let mut select = txn.prepare(&format!("SELECT * FROM {name}"))?;
        let columns = select.column_count() - 1;
        let mut rows = select.query(())?;
        // SQLite allows changing the current row of a query; at worst it is visited again.
        while let Some(row) = rows.next()? {
            bind_columns(&mut update, row, keys)?;
            let sum = add_columns(RowChecksum::new(name), row, columns);
            update.raw_bind_parameter(keys + 1, sum.finish())?;
            update.raw_execute()?;
        }
        if self.has_key_index {
            let key = self.key.join(", ");
            txn.execute_batch(&format!("CREATE INDEX {name}_key ON {name} ({key})"))?;
        }
        Ok(())
    }
}

/// A read that detects missing rows.
pub(super) struct Lookup {
    pub(super) table: &'static Table,
    /// Selects the rows without the key index.
    pub(super) rows: &'static str,
    /// Selects their keys, in the same order, from the key index.
    pub(super) keys: &'static str,
    /// The read is by the whole primary key, so a row that it finds is the complete result.
    pub(super) is_unique: bool,
}

impl Lookup {
    /// The verified rows. `txn` is in a transaction, so that both queries see one snapshot.
    pub(super) fn run<T>(
        &self,
        txn: &Connection,
        params: impl Params + Copy,
        mut parse: impl FnMut(&Row<'_>) -> ParseResult<T>,
    ) -> Result<Vec<T>> {
        let (table, keys) = (self.table, self.table.key.len());
        let (mut in_table, mut in_index) = (RowChecksum::new(""), RowChecksum::new(""));
        let found = table.all(txn, self.rows, params, |row| {
            in_table = add_columns(in_table, row, keys);
            parse(row)
        })?;
        if self.is_unique && !found.is_empty() {
            return Ok(found);
        }
        table.scan(txn, self.keys, params, |row| {
            in_index = add_columns(in_index, row, keys);
            Ok(())
        })?;
        if in_table == in_index {
            return Ok(found);
        }
        let name = table.name;
        let text =
            format!("metadata store: table {name} is corrupt: rows are missing; {CORRUPTION_HINT}");
        Err(FsError::new(Code::Io, text))
    }
}

/// Binds the first `count` columns of a row as the first parameters of a statement.
pub(super) fn bind_columns(
    statement: &mut Statement<'_>,
    row: &Row<'_>,
    count: usize,
) -> rusqlite::Result<()> {
    (0..count).try_for_each(|at| {
        statement.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(row.get_ref(at)?))
    })
}

fn add_columns(sum: RowChecksum, row: &Row<'_>, count: usize) -> RowChecksum {
    (0..count).fold(sum, |sum, at| add(sum, row.get_ref(at).unwrap_or(ValueRef::Null)))
}

fn add(sum: RowChecksum, value: ValueRef<'_>) -> RowChecksum {
    match value {
        ValueRef::Integer(number) => sum.int(number),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => sum.bytes(bytes),
        // No column has these types; leaving the value out makes the checksum differ.
        ValueRef::Null | ValueRef::Real(_) => sum,
    }
}
