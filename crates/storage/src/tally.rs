//! Facts about all objects of a file system, for the passes that compare the metadata with what is
//! stored. They are kept in a temporary database, so that a pass needs bounded memory.

use super::metadata::rows::{object_key, object_of_key};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use parking_lot::Mutex;
use rusqlite::Connection;
use std::sync::Arc;

/// The cache holds 16 MiB, about 200,000 facts. Only a larger tally is written to disk.
const SCHEMA: &str = "
PRAGMA cache_size = -16384; PRAGMA journal_mode = OFF;
CREATE TABLE fact (name BLOB NOT NULL, extents INTEGER NOT NULL, counted INTEGER NOT NULL, bytes INTEGER);
BEGIN";
/// Created by the first read, because sorting once is faster than inserting in order.
const INDEX: &str = "CREATE INDEX IF NOT EXISTS sorted ON fact (name, extents, counted, bytes)";
/// Objects per page.
const PAGE: usize = 2048;

/// The sums of what was added for one object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObjectCounts {
    /// The extents that refer to it.
    pub extents: i64,
    /// Its stored reference count.
    pub counted: i64,
    /// Its size, if it is stored.
    pub bytes: Option<u64>,
}

impl ObjectCounts {
    /// One extent refers to the object.
    pub const REFERENCE: ObjectCounts = ObjectCounts { extents: 1, counted: 0, bytes: None };
}

/// Facts by object. Its methods may block on the disk. Clones share the facts.
#[derive(Clone)]
pub struct Tally(Arc<Mutex<State>>);

struct State {
    database: Connection,
    /// The first addition that has failed.
    failure: Option<FsError>,
}

/// Not `Io`, which callers take for corrupt metadata.
fn failed(error: rusqlite::Error) -> FsError {
    FsError::new(Code::NoSpace, format!("cannot list all objects in a temporary file: {error}"))
}

impl Tally {
    /// Creates an empty tally. SQLite deletes its file when it is dropped.
    pub fn new() -> Result<Tally> {
        let database = Connection::open("").map_err(failed)?;
        database.execute_batch(SCHEMA).map_err(failed)?;
        Ok(Tally(Arc::new(Mutex::new(State { database, failure: None }))))
    }

    /// Adds facts about an object. After a failure, every read fails.
    pub fn add(&self, name: ObjectName, ObjectCounts { extents, counted, bytes }: ObjectCounts) {
        let State { database, failure: failure @ None } = &mut *self.0.lock() else { return };
        let row = (object_key(name), extents, counted, bytes.map(u64::cast_signed));
        let insert = database.prepare_cached("INSERT INTO fact VALUES (?1, ?2, ?3, ?4)");
        *failure = insert.and_then(|mut insert| insert.execute(row)).map_err(failed).err();
    }

    /// The next objects after `after`, in order; none at the end.
    pub fn page(&self, after: Option<ObjectName>) -> Result<Vec<(ObjectName, ObjectCounts)>> {
        let state = self.0.lock();
        state.failure.clone().map_or(Ok(()), Err)?;
        state.database.execute_batch(INDEX).map_err(failed)?;
        let sums = format!(
            "SELECT name, sum(extents), sum(counted), max(bytes) FROM fact WHERE name > ?1
             GROUP BY name ORDER BY name LIMIT {PAGE}"
        );
        let mut sums = state.database.prepare_cached(&sums).map_err(failed)?;
        let rows = sums.query_map([after.map(object_key).unwrap_or_default()], |row| {
            let bytes = row.get::<_, Option<i64>>(3)?.map(i64::cast_unsigned);
            Ok((
                row.get::<_, Vec<u8>>(0)?,
                ObjectCounts { extents: row.get(1)?, counted: row.get(2)?, bytes },
            ))
        });
        let decode = |(key, facts): (Vec<u8>, ObjectCounts)| Ok((object_of_key(&key)?, facts));
        rows.map_err(failed)?.map(|row| decode(row.map_err(failed)?)).collect()
    }
}

#[test]
fn facts_are_summed_by_object_across_pages() {
    let (tally, count) = (Tally::new().unwrap(), PAGE as u64 + 1);
    let name = |ino| ObjectName { ino: dfs_core::Ino(ino), born: u64::MAX, n: 1 };
    for ino in (0..count).rev().chain(0..count) {
        tally.add(name(ino), ObjectCounts::REFERENCE);
    }
    let first = tally.page(None).unwrap();
    assert!(
        first
            .iter()
            .map(|(it, facts)| (*it, facts.extents))
            .eq((0..count - 1).map(|n| (name(n), 2)))
    );
    tally.add(name(count - 1), ObjectCounts { extents: 0, counted: 3, bytes: Some(7) });
    let last = (name(count - 1), ObjectCounts { extents: 2, counted: 3, bytes: Some(7) });
    assert_eq!(tally.page(Some(name(count - 2))), Ok(vec![last]));
    assert_eq!(tally.page(Some(last.0)), Ok(Vec::new()));
}
