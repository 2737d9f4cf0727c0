//! Databases in which one column has another value than ours: the files themselves SQLite reads.
//!
//! An input is the number of the column, the type of the value, and its bytes.

use crate::{Decoder, cached, folder, stored, unsealed};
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

/// Sets the column that the input names in all rows, as far as the table lets that happen.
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
    // What the schema forbids is not there to be read.
    let _ = db.execute(&format!("UPDATE OR IGNORE {table} SET {column} = ?"), [value]);
    Ok(())
}

/// Reads a changed copy of a database; a refusal is one of `read`.
fn changed(
    (name, database): (&str, &[u8]),
    input: &[u8],
    read: impl FnOnce(&Path) -> Checked<()>,
) -> Result<Vec<u8>, String> {
    let folder = folder();
    let path = folder.path().join(name);
    std::fs::write(&path, database).expect("there is room");
    change(&path, input).expect("the database is whole");
    read(folder.path()).map(|()| input.to_vec()).map_err(|error: FsError| error.to_string())
}

/// Changes nothing, of each column.
fn samples() -> Vec<Vec<u8>> {
    (0..64).map(|column| [&[column, 0][..], &[0; 12]].concat()).collect()
}

/// The metadata of a server.
pub const METADATA: Decoder = Decoder {
    name: "metadata",
    samples,
    read: |input| {
        static DATABASE: OnceLock<Vec<u8>> = OnceLock::new();
        let database = DATABASE.get_or_init(|| {
            let folder = folder();
            let path = folder.path().join("meta.db");
            let store = SqliteStore::open(&path).expect("there is room");
            let epoch = store.epoch().expect("a new one has one");
            let batch = stored::batch(300);
            store.commit(epoch, Seq(1), &batch, Durability::Strict).expect("it is right");
            // Then it is all in one file.
            drop(store);
            std::fs::read(path).expect("it is there")
        });
        changed(("meta.db", database), input, |folder| {
            let store = SqliteStore::open(&folder.join("meta.db"))?;
            store.each_object(&mut |_| {})?;
            stored::rows(&store).map(drop)
        })
    },
    seal: unsealed,
};

/// What a client knows of the clean content in its cache.
pub const INDEX: Decoder = Decoder {
    name: "index",
    samples,
    read: |input| {
        static DATABASE: OnceLock<Vec<u8>> = OnceLock::new();
        let database = DATABASE.get_or_init(|| {
            let folder = folder();
            let kept = cached::cache(folder.path(), 1000, |cache| cache.persist().map(drop));
            kept.expect("there is room");
            std::fs::read(folder.path().join("index.db")).expect("it is there")
        });
        changed(("index.db", database), input, |folder| {
            let cache = Cache::open(folder, cached::ROOM)?;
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
