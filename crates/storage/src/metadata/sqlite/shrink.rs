//! Returns the free pages of the database to the disk. Small files and their history are in the
//! database, and their space must become available to objects again.

use super::SqliteStore;
use crate::disk::Space;
use crate::metadata::Durability;
use dfs_core::Result;
use rusqlite::Connection;
use std::path::Path;

/// The value of `auto_vacuum` with which SQLite can move pages.
const INCREMENTAL: u64 = 2;
/// Pages that one transaction frees. It needs as much space in the log.
const STEP_PAGES: u64 = 256;
/// With less free space than this, each of those transactions starts with an empty log.
const SCARCE_BYTES: u64 = 32 << 20;

/// See [`MetaStore::shrink`](crate::metadata::MetaStore::shrink).
pub(super) fn shrink(store: &SqliteStore, at_least: u64) -> Result<()> {
    let failed = |e| store.write_failed("return free space", &e);
    let writer = || store.writer.lock();
    let number = |name| writer().number(name).map_err(failed);
    let (page, free) = (number("page_size")?, number("freelist_count")?);
    if free * page < at_least {
        return Ok(());
    }
    store.check_usable()?;
    let space = || Space::of(store.path.parent().unwrap_or(Path::new(".")));
    if number("auto_vacuum")? == INCREMENTAL {
        for _ in 0..free.div_ceil(STEP_PAGES) {
            // During a long read the log would grow by all the moved pages, and fill the disk.
            if space()?.available < SCARCE_BYTES && !empty_log(&writer().conn).map_err(failed)? {
                return Ok(());
            }
            store.write(Durability::Relaxed, |txn| free_pages(txn).map_err(failed))?;
        }
    } else {
        // Releases up to aa3fa6a created the database without a map of its pages. Rebuilding it
        // copies all other pages twice, and commits wait meanwhile.
        let used = number("page_count")?.saturating_sub(free);
        if free < used / 4 || space()?.available < 2 * used * page {
            return Ok(());
        }
        tracing::info!(bytes = used * page, "rebuilding the metadata store to return free space");
        writer().conn.execute_batch("PRAGMA auto_vacuum = INCREMENTAL; VACUUM").map_err(failed)?;
    }
    empty_log(&writer().conn).map(drop).map_err(failed)
}

/// Moves SQLite's log into the database. Returns false if a read still needs it after a few seconds.
pub(super) fn empty_log(conn: &Connection) -> rusqlite::Result<bool> {
    conn.query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |row| Ok(row.get::<_, i64>(0)? == 0))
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
    #[ignore = "needs DFS_SMALL_DISK: scripts/test disk"]
    fn regression_long_read_does_not_leave_a_small_disk_full() {
        let dir = tempfile::tempdir_in(std::env::var("DFS_SMALL_DISK").unwrap()).unwrap();
        let store = SqliteStore::open(&dir.path().join("meta.db")).unwrap();
        store.writer.lock().conn.busy_timeout(std::time::Duration::ZERO).unwrap();
        let (epoch, mut seq) = (store.raise_epoch().unwrap(), 0);
        let mut commit = |key, len| {
            seq += 1;
            let mut batch = Batch::default();
            batch.records.insert(vec![b't', key], Some(vec![seq as u8; len]));
            store.commit(epoch, Seq(seq), &batch, Durability::Strict)
        };
        (0..48).for_each(|key| commit(key, 60_000).unwrap());
        (0..24).for_each(|key| commit(key, 1).unwrap());
        let reader = Connection::open(&store.path).unwrap();
        reader.execute_batch("BEGIN; SELECT * FROM leader").unwrap();
        assert!((0..200).any(|_| commit(47, 60_000).is_err()), "the log fills the disk");
        assert_eq!(store.shrink(0), Ok(()));
        reader.execute_batch("COMMIT").unwrap();
        commit(47, 60_000).unwrap();

        store.shrink(0).unwrap();
        reader.execute_batch("BEGIN; SELECT * FROM leader").unwrap();
        assert!((48..200).any(|key| commit(key, 60_000).is_err()), "new rows fill the disk");
        drop(reader);
        (24..200).for_each(|key| commit(key, 1).unwrap());
    }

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
            assert!((60_000..1 << 20).contains(&store.local_bytes().unwrap()));
            store.shrink(1 << 20).unwrap();
            let files = std::fs::read_dir(dir.path()).unwrap();
            let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
            assert!(bytes < 1 << 20, "{bytes} bytes after '{auto_vacuum}'");
            assert_eq!(store.records(b"t", b"u", 9).unwrap(), [(vec![b't', 0], vec![7; 60_000])]);
            store.each_row(&mut |row| drop(row.unwrap())).unwrap();
        }
    }
}
