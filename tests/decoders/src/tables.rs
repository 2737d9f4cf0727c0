//! Databases with one corrupt column. Parsing the database file itself is left to SQLite.
//!
//! An input consists of the column index, the value's type and the value's bytes.

use crate::{Decoder, cached, stored, unsealed, work_dir};
use dfs_client::cache::Cache;
use dfs_core::range::Range;
use dfs_core::{FsError, Result as Checked, Seq};
use dfs_server::storage::metadata::{Durability, MetaStore, SqliteStore};
use rusqlite::Connection;
use rusqlite::types::Value;
use std::path::Path;
use std::sync::OnceLock;

const COLUMNS: &str = "SELECT m.name, c.name FROM sqlite_schema m, pragma_table_info(m.name) c
    WHERE m.type = 'table' ORDER BY m.name, c.cid";

/// Sets the selected column in all rows, where the table's constraints allow it.
fn change(database: &Path, input: &[u8]) -> rusqlite::Result<()> {
    let [column, kind, bytes @ ..] = input else { return Ok(()) };
    let number = bytes.iter().take(8).rev().fold(0, |n: u64, byte| n << 8 | u64::from(*byte));
    let value = match kind {
        0 => return Ok(()),
        1 => Value::Integer(number.cast_signed()),
        2 => Value::Blob(bytes.to_vec()),
        3 => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
        _ => Value::Real(f64::from_bits(number)),
    };
    let db = Connection::open(database)?;
    let columns: Vec<(String, String)> = db
        .prepare(COLUMNS)?
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
        .collect::<Result<_, _>>()?;
    let (table, column) = &columns[usize::from(*column) % columns.len()];
    // A value that the schema rejects can never be read, so ignore the error.
    let _ = db.execute(&format!("UPDATE OR IGNORE {table} SET {column} = ?"), [value]);
    Ok(())
}

/// Runs `read` on a modified copy of a database and returns its error, if any.
fn changed(
    (name, database): (&str, &[u8]),
    input: &[u8],
    read: impl FnOnce(&Path) -> Checked<()>,
) -> Result<Vec<u8>, String> {
    let work_dir = work_dir();
    let path = work_dir.path().join(name);
    std::fs::write(&path, database).expect("there is room");
    change(&path, input).expect("the database is intact");
    read(work_dir.path()).map(|()| input.to_vec()).map_err(|error: FsError| error.to_string())
}

/// One no-op input per column.
fn samples() -> Vec<Vec<u8>> {
    (0..64).map(|column| [&[column, 0][..], &[0; 12]].concat()).collect()
}

/// The server's metadata database.
pub const METADATA: Decoder = Decoder {
    name: "metadata",
    samples,
    read: |input| {
        static DATABASE: OnceLock<Vec<u8>> = OnceLock::new();
        let database = DATABASE.get_or_init(|| {
            let work_dir = work_dir();
            let path = work_dir.path().join("meta.db");
            let store = SqliteStore::open(&path).expect("there is room");
            let epoch = store.epoch().expect("a new one has one");
            let batch = stored::batch(300);
            store.commit(epoch, Seq(1), &batch, Durability::Strict).expect("it is right");
            // Closing the store checkpoints everything into one file.
            drop(store);
            std::fs::read(path).expect("it is there")
        });
        changed(("meta.db", database), input, |work_dir| {
            let store = SqliteStore::open(&work_dir.join("meta.db"))?;
            store.each_object(&mut |_| {})?;
            stored::rows(&store).map(drop)
        })
    },
    seal: unsealed,
};

/// The client's index of clean cached data.
pub const INDEX: Decoder = Decoder {
    name: "index",
    samples,
    read: |input| {
        static DATABASE: OnceLock<Vec<u8>> = OnceLock::new();
        let database = DATABASE.get_or_init(|| {
            let work_dir = work_dir();
            let kept = cached::cache(work_dir.path(), 1000, |cache| cache.persist().map(drop));
            kept.expect("there is room");
            std::fs::read(work_dir.path().join("index.db")).expect("it is there")
        });
        changed(("index.db", database), input, |work_dir| {
            let cache = Cache::open(work_dir, cached::ROOM)?;
            for file in cache.list() {
                if let Some(file) = cache.get(file.ino)? {
                    file.read(Range::new(0, 2000), &mut Vec::new())?;
                }
            }
            cache.persist().map(drop)
        })
    },
    seal: unsealed,
};
