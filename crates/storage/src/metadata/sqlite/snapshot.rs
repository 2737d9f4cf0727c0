//! Scans or copies a read snapshot of the whole store while commits continue.
//!
//! Each is one long read on a dedicated connection. SQLite cannot reset its WAL meanwhile, so the
//! WAL grows with every write.

use super::connect::{connect, connect_reader};
use super::{CORRUPTION_HINT, SqliteStore, failed, read, records, schema, tables};
use crate::disk::Space;
use crate::metadata::codec::stripe;
use crate::metadata::logged;
use crate::metadata::number_names::{BUCKET_FILLED, BUCKET_HOME, BUCKET_KEY, BUCKET_VOLUME};
use crate::metadata::rows::Row;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use rusqlite::Connection;
use rusqlite::types::{ToSqlOutput, ValueRef};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Page cache of a connection that makes a single pass.
const CACHE_KIB: i64 = 8 * 1024;
/// A copy leaves this many bytes free for ongoing changes, or this part of a small disk.
const LEFT_FREE: u64 = 64 * 1024 * 1024;
const LEFT_FREE_PART: u64 = 20;
/// SQLite's own check stops after this many findings.
const FINDINGS_MAX: i64 = 20;
/// Deletes client state, because clients of a copy open new sessions.
const FORGET_CLIENTS: &str = "DELETE FROM session; DELETE FROM lost; DELETE FROM answer;";

/// See [`MetaStore::each_row`](crate::metadata::MetaStore::each_row).
pub(super) fn each_row(store: &SqliteStore, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
    walk(&connect_reader(&store.path)?, each)
}

/// Verifies every row of every table and the structure of the file, in one snapshot. Calls `each`
/// for the rows of the tree, and with an error for everything that is corrupt.
pub(super) fn walk(conn: &Connection, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
    let txn = conn.unchecked_transaction().map_err(|e| failed("start a transaction", &e))?;
    for table in tables::ALL {
        let scanned = table.scan(&txn, &format!("SELECT * FROM {}", table.name), (), |row| {
            let parsed = table.parse(row, |row| {
                Ok(match table.name {
                    "inode" => schema::inode_of(row)?.map(|inode| Some(Row::Inode(inode))),
                    "dentry" => schema::dentry_of(row)?.map(|name| Some(Row::Name(name))),
                    "stripe" => schema::stripe_of(row)?.map(|s| Some(Row::Stripe(s.0, s.1, s.2))),
                    _ => Ok(None),
                })
            });
            parsed.transpose().into_iter().for_each(&mut *each);
            Ok(())
        });
        scanned.unwrap_or_else(|error| each(Err(error)));
    }
    for sql in read::LOOKUPS.iter().flat_map(|lookup| [lookup.rows, lookup.keys]) {
        if let Err(error) = txn.prepare(sql) {
            each(Err(failed("use the schema of the database", &error)));
        }
    }
    // Finds rows that a scan misses: they are still in an index.
    let checked = txn.pragma(None, "integrity_check", FINDINGS_MAX, |row| {
        let finding = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?).replace('\n', " ");
        if finding != "ok" {
            let text =
                format!("metadata store: the database is corrupt: {finding}; {CORRUPTION_HINT}");
            each(Err(FsError::new(Code::Io, text)));
        }
        Ok(())
    });
    checked.unwrap_or_else(|e| each(Err(failed("check the database", &e))));
    Ok(())
}

/// The size of the database without its free pages, which a copy omits.
pub(super) fn used_bytes(store: &SqliteStore) -> Result<u64> {
    let sql = "SELECT (page_count - freelist_count) * page_size \
               FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
    let bytes = store.readers.acquire().query_row(sql, (), |row| row.get::<_, i64>(0));
    bytes.map(i64::unsigned_abs).map_err(|e| failed("measure the database", &e))
}

/// See [`MetaStore::copy_to`](crate::metadata::MetaStore::copy_to).
pub(super) fn copy(store: &SqliteStore, to: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
    let len = used_bytes(store)?;
    let Space { total, available, .. } = Space::of(to.parent().unwrap_or(Path::new(".")))?;
    let needed = len.saturating_add(LEFT_FREE.min(total / LEFT_FREE_PART));
    if available < needed {
        let text = format!(
            "a copy of the metadata needs {needed} free bytes, but the disk has {available}"
        );
        return Err(FsError::new(Code::NoSpace, text));
    }
    let from = connect(&store.path, CACHE_KIB)?;
    let path = ToSqlOutput::Borrowed(ValueRef::Text(to.as_os_str().as_bytes()));
    from.execute("VACUUM INTO ?1", [path]).map_err(|e| failed("copy the metadata", &e))?;
    let conn = connect(to, CACHE_KIB)?;
    let prepare = || -> rusqlite::Result<()> {
        conn.execute_batch(FORGET_CLIENTS)?;
        // The copy is complete without a log.
        conn.execute("DELETE FROM number WHERE name = ?1", [logged::IS_OPEN])?;
        // Stores use WAL mode. Closing the last connection removes the WAL file.
        conn.pragma_update_and_check(None, "journal_mode", "WAL", |_| Ok(()))
    };
    prepare().map_err(|e| failed("prepare the copy of the metadata", &e))?;
    // A corrupt copy must not replace an intact backup.
    let mut corruption = None;
    walk(&conn, &mut |row| match row {
        Ok(Row::Stripe(_, _, extents)) => stripe::objects(&extents).for_each(&mut *each),
        Ok(_) => {}
        Err(error) => drop(corruption.get_or_insert(error)),
    })?;
    corruption.map_or_else(|| records::objects_in(&conn, each), Err)
}

/// Unties a copy from the bucket of its original, for a backup that holds all objects itself.
pub fn forget_bucket(copy: &Path) -> Result<()> {
    let conn = connect(copy, CACHE_KIB)?;
    let names = [BUCKET_VOLUME, BUCKET_HOME, BUCKET_KEY, BUCKET_FILLED];
    let deleted = conn.execute("DELETE FROM number WHERE name IN (?1, ?2, ?3, ?4)", names);
    deleted.map(drop).map_err(|e| failed("prepare the copy of the metadata", &e))
}
