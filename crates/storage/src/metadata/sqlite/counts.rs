//! The table `object`: reference counts, of which the rows at zero are the garbage queue.

use super::connect::connect_reader;
use super::tables::{OBJECT, ParseResult};
use super::{SqliteStore, failed, read};
use crate::metadata::rows::{object_key, object_of_key};
use crate::metadata::{Batch, Reference};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use rusqlite::{Connection, params};

/// Added by the migration to format 3.
pub(super) const TABLE: &str = "
CREATE TABLE IF NOT EXISTS object (
  name BLOB NOT NULL PRIMARY KEY, refs INTEGER NOT NULL, released_s INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS garbage ON object (name) WHERE refs = 0;
";
const GARBAGE: &str = "SELECT * FROM object INDEXED BY garbage
    WHERE refs = 0 AND name > ?1 ORDER BY name LIMIT ?2";

pub(super) fn put(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.counts.is_empty() {
        return Ok(());
    }
    let mut put = txn.prepare_cached("REPLACE INTO object VALUES (?1, ?2, ?3, ?4)")?;
    let mut delete = txn.prepare_cached("DELETE FROM object WHERE name = ?1")?;
    for (name, count) in &batch.counts {
        match count {
            Some(count) => {
                OBJECT.put(&mut put, params![object_key(*name), count.refs, count.released_s])?
            }
            None => delete.execute([object_key(*name)])?,
        };
    }
    Ok(())
}

pub(super) fn get(store: &SqliteStore, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
    store.snapshot(|txn| {
        let one = |name: &ObjectName| {
            let found = read::COUNT.run(txn, [object_key(*name).as_slice()], count_of)?.pop();
            Ok(found.map(|(_, count)| count))
        };
        names.iter().map(one).collect()
    })
}

pub(super) fn garbage(
    store: &SqliteStore,
    after: Option<ObjectName>,
    limit: usize,
) -> Result<Vec<(ObjectName, RefCount)>> {
    let after = after.map(object_key).unwrap_or_default();
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    OBJECT.all(&store.readers.acquire(), GARBAGE, (after, limit), count_of)
}

pub(super) fn each_reference(store: &SqliteStore, each: &mut dyn FnMut(Reference)) -> Result<()> {
    let conn = connect_reader(&store.path)?;
    let snapshot = conn.unchecked_transaction().map_err(|e| failed("start a transaction", &e))?;
    read::objects_in(&snapshot, &mut |name| each(Reference::Extent(name)))?;
    OBJECT.scan(&snapshot, "SELECT * FROM object", (), |row| {
        OBJECT.parse(row, count_of).map(|(name, count)| each(Reference::Count(name, count)))
    })
}

fn count_of(row: &rusqlite::Row<'_>) -> ParseResult<(ObjectName, RefCount)> {
    let count = RefCount { refs: row.get(1)?, released_s: row.get(2)? };
    Ok(object_of_key(row.get_ref(0)?.as_blob()?).map(|name| (name, count)))
}
