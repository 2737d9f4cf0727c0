//! Copies the intact rows of a corrupt database into a new one.

use super::connect::connect;
use super::open::check_or_create;
use super::schema::{Leader, loaded, stored};
use super::tables::{self, Table, bind_columns};
use super::{failed, read, snapshot};
use dfs_core::{Code, FsError, Result};
use rusqlite::{Connection, Row, params};
use std::collections::BTreeSet;
use std::path::Path;

const CACHE_KIB: i64 = 64 * 1024;
/// If the limit of inode numbers is lost, numbering resumes this far above the highest inode.
const INO_MARGIN: u64 = 1 << 24;

/// Describes everything that is corrupt in a database.
pub(in crate::metadata) fn check(path: &Path) -> Result<Vec<String>> {
    let (conn, mut found) = (connect(path, CACHE_KIB)?, Vec::new());
    check_or_create(&conn, path)?;
    snapshot::walk(&conn, &mut |row| found.extend(row.err().map(|error| error.message)))?;
    Ok(found)
}

/// Creates the database `to` from the intact rows of `from`. Returns the rows that it left out.
pub(in crate::metadata) fn copy_intact(from: &Path, to: &Path) -> Result<BTreeSet<String>> {
    let (old, new) = (connect(from, CACHE_KIB)?, connect(to, CACHE_KIB)?);
    read::cookie_key(&old).map_err(|_| {
        FsError::new(Code::Io, "the ID of the file system is corrupt: restore a backup")
    })?;
    check_or_create(&new, to)?;
    let fail = |e| failed("write the salvaged database", &e);
    let txn = new.unchecked_transaction().map_err(fail)?;
    let mut dropped = BTreeSet::new();
    for table in tables::ALL {
        copy_table(table, &old, &txn, &mut dropped)?;
    }
    restore_counters(&old, &txn).and_then(|()| txn.commit()).map_err(fail)?;
    new.close().map_err(|(_, e)| fail(e))?;
    Ok(dropped)
}

/// A scan ends at a corrupt page, so rows are collected from both ends and then by their keys.
fn copy_table(
    table: &Table,
    old: &Connection,
    new: &Connection,
    dropped: &mut BTreeSet<String>,
) -> Result<()> {
    let (name, key) = (table.name, table.key.join(", "));
    let (mut failure, all) = (None, format!("SELECT * FROM {name}"));
    let mut copy = |row: &Row<'_>| {
        if table.verify(row).is_err() {
            dropped.insert(table.describe(row));
        } else if let Err(error) = insert(table, new, row) {
            failure.get_or_insert(failed("write the salvaged database", &error));
        }
        Ok(())
    };
    let backwards = format!("{all} ORDER BY {} DESC", table.key.join(" DESC, "));
    if table.scan(old, &all, (), &mut copy).is_err() {
        // This scan ends at a corrupt page too.
        let _ = table.scan(old, &backwards, (), &mut copy);
    }
    let (mut missing, one) = (Vec::new(), format!("{all} WHERE {}", table.by_key()));
    if table.has_key_index {
        let keys = format!("SELECT {key} FROM {name} INDEXED BY {name}_key ORDER BY {key}");
        // If the index is corrupt, the table is not, and the scans have found all rows.
        let _ = table.scan(old, &keys, (), |key| {
            let find = |conn: &Connection, each: &mut dyn FnMut(&Row<'_>) -> Result<()>| {
                let mut statement = conn.prepare_cached(&one)?;
                bind_columns(&mut statement, key, table.key.len())?;
                let found = statement.raw_query().next()?.map(each).is_some();
                Ok::<_, rusqlite::Error>(found)
            };
            if find(new, &mut |_| Ok(())) != Ok(true) && find(old, &mut copy) != Ok(true) {
                missing.push(table.describe(key));
            }
            Ok(())
        });
    }
    dropped.extend(missing);
    failure.map_or(Ok(()), Err)
}

fn insert(table: &Table, new: &Connection, row: &Row<'_>) -> rusqlite::Result<usize> {
    let columns = row.as_ref().column_count();
    let sql = format!("REPLACE INTO {} VALUES ({})", table.name, vec!["?"; columns].join(", "));
    let mut statement = new.prepare_cached(&sql)?;
    bind_columns(&mut statement, row, columns)?;
    statement.raw_execute()
}

/// Writes the rows that a server cannot do without, whether they were intact or not.
fn restore_counters(old: &Connection, new: &Connection) -> rusqlite::Result<()> {
    let pair = |row: &Row<'_>| Ok((loaded(row, 0)?, loaded(row, 1)?));
    let (epoch, seq) = old.query_row("SELECT epoch, seq FROM leader", (), pair)?;
    let totals = "SELECT count(*), coalesce(max(ino), 0) FROM inode";
    let (inodes, highest) = new.query_row(totals, (), pair)?;
    Leader { epoch: epoch as u16, seq, inodes }.write(new)?;
    let mut put = new.prepare("INSERT OR IGNORE INTO number VALUES (?1, ?2, ?3)")?;
    let limit = stored(highest.saturating_add(INO_MARGIN));
    tables::NUMBER.put(&mut put, params!["ino_limit", limit]).map(drop)
}
