//! The table `object`: reference counts, of which the rows at zero are the garbage queue.

use super::connect::connect_reader;
use super::{SqliteStore, failed, read};
use crate::metastore::rows::{object_key, object_of_key};
use crate::metastore::{Batch, Reference};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use rusqlite::{Connection, OptionalExtension, Params};

/// Added to databases of earlier releases when they are opened.
pub(super) const TABLE: &str = "
CREATE TABLE IF NOT EXISTS object (
  name BLOB NOT NULL PRIMARY KEY, refs INTEGER NOT NULL, released_s INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS garbage ON object (name) WHERE refs = 0;
";
const ONE: &str = "SELECT refs, released_s FROM object WHERE name = ?1";
const ALL: &str = "SELECT refs, released_s, name FROM object";
const GARBAGE: &str = "SELECT refs, released_s, name FROM object INDEXED BY garbage
    WHERE refs = 0 AND name > ?1 ORDER BY name LIMIT ?2";

pub(super) fn put(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.counts.is_empty() {
        return Ok(());
    }
    let mut put = txn.prepare_cached("REPLACE INTO object VALUES (?1, ?2, ?3)")?;
    let mut delete = txn.prepare_cached("DELETE FROM object WHERE name = ?1")?;
    for (name, count) in &batch.counts {
        match count {
            Some(count) => put.execute((object_key(*name), count.refs, count.released_s))?,
            None => delete.execute([object_key(*name)])?,
        };
    }
    Ok(())
}

pub(super) fn get(store: &SqliteStore, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
    let conn = store.readers.lend();
    let read = || {
        let mut statement = conn.prepare_cached(ONE)?;
        let one = |name: &ObjectName| statement.query_row([object_key(*name)], count_of).optional();
        names.iter().map(one).collect::<rusqlite::Result<_>>()
    };
    read().map_err(|e| failed("read reference counts", &e))
}

pub(super) fn garbage(
    store: &SqliteStore,
    after: Option<ObjectName>,
    limit: usize,
) -> Result<Vec<(ObjectName, RefCount)>> {
    let after = after.map(object_key).unwrap_or_default();
    let (mut found, limit) = (Vec::new(), i64::try_from(limit).unwrap_or(i64::MAX));
    let add = &mut |name, count| found.push((name, count));
    each_count(&store.readers.lend(), GARBAGE, (after, limit), add)?;
    Ok(found)
}

pub(super) fn each_reference(store: &SqliteStore, each: &mut dyn FnMut(Reference)) -> Result<()> {
    let conn = connect_reader(&store.path)?;
    let snapshot = conn.unchecked_transaction().map_err(|e| failed("start a transaction", &e))?;
    read::objects_in(&snapshot, &mut |name| each(Reference::Extent(name)))?;
    each_count(&snapshot, ALL, (), &mut |name, count| each(Reference::Count(name, count)))
}

fn each_count(
    conn: &Connection,
    sql: &str,
    params: impl Params,
    each: &mut dyn FnMut(ObjectName, RefCount),
) -> Result<()> {
    let fail = |e: rusqlite::Error| failed("read reference counts", &e);
    let mut statement = conn.prepare_cached(sql).map_err(fail)?;
    let mut rows = statement.query(params).map_err(fail)?;
    while let Some(row) = rows.next().map_err(fail)? {
        let key: Vec<u8> = row.get(2).map_err(fail)?;
        each(object_of_key(&key)?, count_of(row).map_err(fail)?);
    }
    Ok(())
}

fn count_of(row: &rusqlite::Row<'_>) -> rusqlite::Result<RefCount> {
    Ok(RefCount { refs: row.get(0)?, released_s: row.get(1)? })
}
