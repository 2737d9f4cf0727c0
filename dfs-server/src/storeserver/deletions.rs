//! The tombstone table of a file store. All stores hold the same tombstones, even for names they
//! never had, until `minver` passes them.

use dfs_core::stores::{Digest, ReplicaRecord, merged, part_of};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1;
use rusqlite::{Connection, OptionalExtension, Row, params};

/// `part` is the tombstone's part of the digest.
const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS deletion (
  part INTEGER NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL, born INTEGER NOT NULL, PRIMARY KEY (part, name)
) WITHOUT ROWID;
";
/// The soft limit on tombstones per message; a digest part is never split.
const TOMBSTONES_PER_MESSAGE: usize = 4096;

/// Converts a SQLite error.
pub fn failed(error: rusqlite::Error) -> FsError {
    FsError::new(Code::Io, format!("replica index: {error}"))
}

fn held_of(row: &Row<'_>, at: usize) -> rusqlite::Result<ReplicaRecord> {
    let number = |at| row.get::<_, i64>(at).map(|number| number as u64);
    Ok(ReplicaRecord { version: number(at)?, tombstone: true, born: number(at + 1)? })
}

/// Loads the digest, and migrates tombstones that an earlier release kept only in the replica
/// table.
pub fn open(table: &Connection) -> Result<Digest> {
    table.execute_batch(SCHEMA).map_err(failed)?;
    let mut digest = Digest::default();
    each(table, "SELECT name, version, born FROM deletion", &mut |name, held| {
        digest.add(&name, held.born);
        Ok(())
    })?;
    let mut old = Vec::new();
    each(table, "SELECT name, version, born FROM copy WHERE tombstone", &mut |name, held| {
        let born = if held.born == 0 { held.version } else { held.born };
        old.push((name, ReplicaRecord { born, ..held }));
        Ok(())
    })?;
    for (name, held) in old {
        if let Some(change) = put(table, &name, held, 0)? {
            change.note(&name, &mut digest);
        }
    }
    Ok(digest)
}

fn each(
    table: &Connection,
    read: &str,
    found: &mut dyn FnMut(String, ReplicaRecord) -> Result<()>,
) -> Result<()> {
    let mut read = table.prepare(read).map_err(failed)?;
    let rows = read.query_map((), |row| Ok((row.get(0)?, held_of(row, 1)?))).map_err(failed)?;
    for row in rows {
        let (name, held) = row.map_err(failed)?;
        found(name, held)?;
    }
    Ok(())
}

/// The latest tombstone for a name.
pub fn get(table: &Connection, name: &str) -> Result<Option<ReplicaRecord>> {
    let read = "SELECT version, born FROM deletion WHERE part = ?1 AND name = ?2";
    let mut read = table.prepare_cached(read).map_err(failed)?;
    let found = read.query_row((part_of(name) as i64, name), |row| held_of(row, 0)).optional();
    found.map_err(failed)
}

/// A pending change to the digest, to be applied once the tombstone is durable.
pub struct Change {
    old: Option<u64>,
    new: u64,
}

impl Change {
    /// Applies the change to the digest.
    pub fn note(&self, name: &str, digest: &mut Digest) {
        if let Some(old) = self.old {
            digest.remove(name, old);
        }
        digest.add(name, self.new);
    }
}

/// Records a tombstone; `None` if it is not newer than the known state.
pub fn put(
    table: &Connection,
    name: &str,
    new: ReplicaRecord,
    minver: u64,
) -> Result<Option<Change>> {
    let has = get(table, name)?;
    let Some(held) = merged(has, new, minver) else { return Ok(None) };
    let write = "INSERT OR REPLACE INTO deletion VALUES (?1, ?2, ?3, ?4)";
    let row = params![part_of(name) as i64, name, held.version as i64, held.born as i64];
    table.prepare_cached(write).and_then(|mut write| write.execute(row)).map_err(failed)?;
    Ok(Some(Change { old: has.map(|has| has.born), new: held.born }))
}

/// Removes the tombstones with a version below `minver`.
pub fn raise(table: &Connection, minver: u64, digest: &mut Digest) -> Result<()> {
    let gone = "DELETE FROM deletion WHERE version < ?1 RETURNING name, version, born";
    let mut gone = table.prepare(gone).map_err(failed)?;
    let rows =
        gone.query_map([minver as i64], |row| Ok((row.get::<_, String>(0)?, held_of(row, 1)?)));
    for row in rows.map_err(failed)? {
        let (name, held) = row.map_err(failed)?;
        digest.remove(&name, held.born);
    }
    Ok(())
}

/// The tombstones of whole digest parts, up to the message limit. Also returns the parts covered.
pub fn of(table: &Connection, parts: &[usize]) -> Result<(Vec<usize>, Vec<v1::Copy>)> {
    let mut read = table
        .prepare_cached("SELECT name, version, born FROM deletion WHERE part = ?1")
        .map_err(failed)?;
    let (mut taken, mut found) = (Vec::new(), Vec::new());
    for part in parts {
        if found.len() >= TOMBSTONES_PER_MESSAGE {
            break;
        }
        taken.push(*part);
        let rows = read.query_map([*part as i64], |row| Ok((row.get(0)?, held_of(row, 1)?)));
        for row in rows.map_err(failed)? {
            let (name, ReplicaRecord { version, tombstone, born }) = row.map_err(failed)?;
            found.push(v1::Copy { name, version, tombstone, len: 0, born });
        }
    }
    Ok((taken, found))
}
