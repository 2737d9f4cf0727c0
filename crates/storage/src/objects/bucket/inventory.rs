//! The objects that are known to be in the bucket, so that checks and audits need no requests.
//!
//! It is a cache of listings and uploads. An unreadable one is replaced by an empty one.

use crate::objects::ObjectStore;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

const SCHEMA: &str = "
PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS object (
    name TEXT PRIMARY KEY, bytes INTEGER NOT NULL, len INTEGER, listing INTEGER NOT NULL,
    cached_file INTEGER
) WITHOUT ROWID";
const SELECT: &str = "SELECT bytes, len, cached_file FROM object WHERE name = ?1";
/// Objects per page.
const PAGE: usize = 2048;

/// The creation time of a local file, which distinguishes it from others that have had its path.
pub(super) type FileId = i64;

/// An object in the bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stored {
    /// Its size in the bucket.
    pub(super) bytes: u64,
    /// The length of its content, which a listing does not show.
    pub(super) len: Option<u64>,
    /// The local file that may be evicted, because it was uploaded or downloaded intact.
    pub(super) cached_file: Option<FileId>,
}

/// The table of objects. Its methods may block on the disk.
pub(super) struct Inventory {
    database: Mutex<Connection>,
    /// The number of the last listing that has begun. A row has that of its last confirmation.
    listing: AtomicU64,
    bytes: AtomicU64,
}

fn failed(error: rusqlite::Error) -> FsError {
    let is_full = error.sqlite_error_code() == Some(rusqlite::ErrorCode::DiskFull);
    let code = if is_full { Code::NoSpace } else { Code::Io };
    FsError::new(code, format!("the inventory of the bucket: {error}"))
}

impl Inventory {
    pub(super) fn open(path: &Path) -> Result<Inventory> {
        Inventory::load(path).or_else(|error| {
            tracing::warn!(%error, "replacing the inventory of the bucket");
            for file in [path.into(), path.with_extension("db-wal")] {
                // If one remains, the second attempt reports the cause.
                let _ = std::fs::remove_file::<std::path::PathBuf>(file);
            }
            Inventory::load(path).map_err(failed)
        })
    }

    /// Reads every row, which also finds most corruption.
    fn load(path: &Path) -> rusqlite::Result<Inventory> {
        dfs_private::prepare_database(path);
        let database = Connection::open(std::path::absolute(path).unwrap_or(path.into()))?;
        database.execute_batch(SCHEMA)?;
        // Fails for a table with other columns.
        database.prepare_cached(SELECT)?;
        let totals = "SELECT ifnull(max(listing), 0), ifnull(sum(bytes), 0) FROM object";
        let totals: (i64, i64) = database.query_row(totals, (), |row| row.try_into())?;
        let (listing, bytes) = (totals.0.cast_unsigned().into(), totals.1.cast_unsigned().into());
        Ok(Inventory { database: database.into(), listing, bytes })
    }

    /// The size of all objects in the bucket.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn get(&self, name: ObjectName) -> Result<Option<Stored>> {
        row(&self.database.lock(), name).map_err(failed)
    }

    /// Confirms objects, or with `None` removes them. What is known is kept unless the size differs.
    pub(super) fn update(
        &self,
        objects: impl IntoIterator<Item = (ObjectName, Option<Stored>)>,
    ) -> Result<()> {
        let mut database = self.database.lock();
        let (listing, mut bytes) =
            (self.listing.load(Ordering::Relaxed).cast_signed(), self.bytes());
        let update = || {
            let txn = database.transaction()?;
            for (name, new) in objects {
                let (key, old) = (ObjectStore::text(name), row(&txn, name)?);
                bytes = bytes.saturating_sub(old.map_or(0, |old| old.bytes));
                let Some(new) = new else {
                    txn.prepare_cached("DELETE FROM object WHERE name = ?1")?.execute([key])?;
                    continue;
                };
                bytes += new.bytes;
                let same = old.filter(|old| old.bytes == new.bytes);
                let len = new.len.or(same.and_then(|old| old.len)).map(u64::cast_signed);
                let cached_file = new.cached_file.or(same.and_then(|old| old.cached_file));
                let mut insert =
                    txn.prepare_cached("REPLACE INTO object VALUES (?1, ?2, ?3, ?4, ?5)")?;
                insert.execute((key, new.bytes.cast_signed(), len, listing, cached_file))?;
            }
            txn.commit()
        };
        update().map_err(failed)?;
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Sets [`Stored::cached_file`], unless the object was found missing or corrupt meanwhile.
    pub(super) fn set_cached(&self, name: ObjectName, file: Option<FileId>) -> Result<()> {
        let update = "UPDATE object SET cached_file = ?2 WHERE name = ?1 AND len IS NOT NULL";
        let updated = self.database.lock().execute(update, (ObjectStore::text(name), file));
        updated.map(drop).map_err(failed)
    }

    /// Records that the content of an object is corrupt.
    pub(super) fn distrust(&self, name: ObjectName) -> Result<()> {
        let update = "UPDATE object SET len = NULL, cached_file = NULL WHERE name = ?1";
        self.database.lock().execute(update, [ObjectStore::text(name)]).map(drop).map_err(failed)
    }

    pub(super) fn begin_listing(&self) {
        self.listing.fetch_add(1, Ordering::Relaxed);
    }

    /// Removes the objects that were not confirmed since the listing began.
    pub(super) fn end_listing(&self) -> Result<()> {
        let (database, listing) = (self.database.lock(), self.listing.load(Ordering::Relaxed));
        let remove = || {
            database.execute("DELETE FROM object WHERE listing < ?1", [listing.cast_signed()])?;
            database.query_row("SELECT ifnull(sum(bytes), 0) FROM object", (), |row| row.get(0))
        };
        let bytes: i64 = remove().map_err(failed)?;
        self.bytes.store(bytes.cast_unsigned(), Ordering::Relaxed);
        Ok(())
    }

    /// The next objects after `after` with their sizes; none at the end.
    pub(super) fn page(&self, after: Option<ObjectName>) -> Result<Vec<(ObjectName, u64)>> {
        let database = self.database.lock();
        let select =
            format!("SELECT name, bytes FROM object WHERE name > ?1 ORDER BY name LIMIT {PAGE}");
        let mut select = database.prepare_cached(&select).map_err(failed)?;
        let rows = select
            .query_map([after.map(ObjectStore::text).unwrap_or_default()], |row| row.try_into());
        let rows: Vec<(String, i64)> = rows.and_then(Iterator::collect).map_err(failed)?;
        let decode = |(name, bytes): (String, i64)| {
            Some((ObjectStore::named(&name)?, bytes.cast_unsigned()))
        };
        Ok(rows.into_iter().filter_map(decode).collect())
    }
}

fn row(database: &Connection, name: ObjectName) -> rusqlite::Result<Option<Stored>> {
    let mut select = database.prepare_cached(SELECT)?;
    let found: Option<(i64, Option<i64>, Option<FileId>)> =
        select.query_row([ObjectStore::text(name)], |row| row.try_into()).optional()?;
    Ok(found.map(|(bytes, len, cached_file)| Stored {
        bytes: bytes.cast_unsigned(),
        len: len.map(i64::cast_unsigned),
        cached_file,
    }))
}
