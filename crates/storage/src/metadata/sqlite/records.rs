//! The table `record`: the rows of history and quotas.

use super::tables::{Lookup, RECORD};
use crate::metadata::codec::past;
use crate::metadata::{Batch, Record};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use rusqlite::{Connection, params};

/// Added by the migration to format 4. `objects` is as in the table `stripe`.
pub(super) const TABLE: &str = "
CREATE TABLE record (
  key BLOB NOT NULL PRIMARY KEY, objects INTEGER NOT NULL, value BLOB NOT NULL
) STRICT, WITHOUT ROWID;
";

pub(super) const RANGE: Lookup = Lookup {
    table: &RECORD,
    rows: "SELECT * FROM record INDEXED BY sqlite_autoindex_record_1
        WHERE key >= ?1 AND key < ?2 ORDER BY key LIMIT ?3",
    keys: "SELECT key FROM record INDEXED BY record_key
        WHERE key >= ?1 AND key < ?2 ORDER BY key LIMIT ?3",
    is_unique: false,
};

pub(super) fn put(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.records.is_empty() {
        return Ok(());
    }
    let mut put = txn.prepare_cached(
        "INSERT INTO record VALUES (?1, ?2, ?3, ?4)
         ON CONFLICT (key) DO UPDATE SET objects = ?2, value = ?3, sum = ?4",
    )?;
    let mut delete = txn.prepare_cached("DELETE FROM record WHERE key = ?1")?;
    for (key, value) in &batch.records {
        match value {
            Some(value) => {
                RECORD.put(&mut put, params![key, past::object_count(key, value), value])?
            }
            None => delete.execute([key])?,
        };
    }
    Ok(())
}

pub(super) fn range(txn: &Connection, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    RANGE.run(txn, (from, to, limit), |row| Ok(Ok((row.get(0)?, row.get(2)?))))
}

/// Calls `each` for the objects of all past stripes.
pub(super) fn objects_in(conn: &Connection, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
    RECORD.scan(conn, "SELECT * FROM record WHERE objects != 0", (), |row| {
        let objects = RECORD.parse(row, |row| {
            Ok(past::objects(row.get_ref(0)?.as_blob()?, row.get_ref(2)?.as_blob()?))
        })?;
        objects.into_iter().for_each(&mut *each);
        Ok(())
    })
}
