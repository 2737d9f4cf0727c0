//! Returns the free pages of the database to the disk. Small files and their history are in the
//! database, and their space must become available to objects again.

use super::{SqliteStore, failed};
use crate::disk::Space;
use crate::metadata::Durability;
use dfs_core::Result;
use rusqlite::Connection;
use std::path::Path;

/// The value of `auto_vacuum` with which SQLite can move pages.
const INCREMENTAL: u64 = 2;
/// Pages that one transaction frees. It needs as much space in the log.
const STEP_PAGES: u64 = 256;

/// See [`MetaStore::shrink`](crate::metadata::MetaStore::shrink).
pub(super) fn shrink(store: &SqliteStore, at_least: u64) -> Result<()> {
    let failed = |e| failed("return free space", &e);
    let writer = || store.writer.lock();
    let number = |name| {
        let value = writer().conn.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
        value.map(i64::unsigned_abs).map_err(failed)
    };
    let (page, free) = (number("page_size")?, number("freelist_count")?);
    if free * page < at_least {
        return Ok(());
    }
    store.check_usable()?;
    if number("auto_vacuum")? == INCREMENTAL {
        for _ in 0..free.div_ceil(STEP_PAGES) {
            store.write(Durability::Relaxed, |txn| free_pages(txn).map_err(failed))?;
        }
    } else {
        // Releases up to aa3fa6a created the database without a map of its pages. Rebuilding it
        // copies all other pages twice, and commits wait meanwhile.
        let used = number("page_count")?.saturating_sub(free);
        let room = Space::of(store.path.parent().unwrap_or(Path::new(".")))?.available;
        if free < used / 4 || room < 2 * used * page {
            return Ok(());
        }
        tracing::info!(bytes = used * page, "rebuilding the metadata store to return free space");
        writer().conn.execute_batch("PRAGMA auto_vacuum = INCREMENTAL; VACUUM").map_err(failed)?;
    }
    writer().conn.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |_| Ok(())).map_err(failed)
}

fn free_pages(txn: &Connection) -> rusqlite::Result<()> {
    // Each row of the result stands for one page.
    txn.pragma(None, "incremental_vacuum", STEP_PAGES as i64, |_| Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{Batch, MetaStore, Read};
    use dfs_core::Seq;

    #[test]
    fn space_of_deleted_rows_returns_also_from_a_database_of_an_earlier_release() {
        for auto_vacuum in ["", "PRAGMA auto_vacuum = NONE; VACUUM"] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("meta.db");
            let store = SqliteStore::open(&path).unwrap();
            store.writer.lock().conn.execute_batch(auto_vacuum).unwrap();
            let epoch = store.raise_epoch().unwrap();
            for (seq, keys, value) in [(1, 0..100, Some(vec![7; 60_000])), (2, 1..100, None)] {
                let mut batch = Batch::default();
                batch.records.extend(keys.map(|n| (vec![b't', n], value.clone())));
                store.commit(epoch, Seq(seq), &batch, Durability::Strict).unwrap();
            }
            store.shrink(1 << 20).unwrap();
            let files = std::fs::read_dir(dir.path()).unwrap();
            let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
            assert!(bytes < 1 << 20, "{bytes} bytes after '{auto_vacuum}'");
            assert_eq!(store.records(b"t", b"u", 9).unwrap(), [(vec![b't', 0], vec![7; 60_000])]);
            store.each_row(&mut |row| drop(row.unwrap())).unwrap();
        }
    }
}
