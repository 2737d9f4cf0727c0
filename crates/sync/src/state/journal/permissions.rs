//! What the journal knows about permissions that the two sides do not share.

use super::{Journal, failure};
use crate::local::fs::Stamp;
use dfs_core::access::Acl;
use dfs_core::new_inode::Original;
use dfs_core::sync::{EntryContent, State, SyncedAttrs, above};
use dfs_core::time::Timestamp;
use dfs_paths::failure::Result;
use rusqlite::{Connection, OptionalExtension, Params, Row, params};
use std::collections::BTreeMap;

pub(super) const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS originals (path BLOB PRIMARY KEY, uid INTEGER NOT NULL,
        gid INTEGER NOT NULL, mode INTEGER NOT NULL, is_directory INTEGER NOT NULL,
        acl BLOB, default_acl BLOB) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS skipped (path BLOB PRIMARY KEY, mode INTEGER, seconds INTEGER,
        nanos INTEGER) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS unfinished (path BLOB PRIMARY KEY, uid INTEGER NOT NULL,
        gid INTEGER NOT NULL, mode INTEGER NOT NULL, is_directory INTEGER NOT NULL,
        acl BLOB, default_acl BLOB) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS departed (path BLOB NOT NULL, uid INTEGER, gid INTEGER,
        mode INTEGER, is_directory INTEGER, acl BLOB, default_acl BLOB,
        ino INTEGER NOT NULL UNIQUE, seconds INTEGER NOT NULL, nanos INTEGER NOT NULL);";

/// The number of local inodes whose permissions are remembered without a record.
const DEPARTED_MAX: i64 = 100_000;

/// A synchronized local file or directory that is no longer at its path.
pub struct Departed {
    pub path: Vec<u8>,
    /// Its status change time when it was recorded.
    pub ctime: Timestamp,
    /// Its permissions on the server, unless it was a public file.
    pub original: Option<Original>,
}

/// Reads the columns that `originals`, `unfinished` and `departed` share.
fn read_original(row: &Row<'_>) -> rusqlite::Result<Original> {
    let acl = |column| {
        let bytes = row.get::<_, Option<Vec<u8>>>(column)?;
        let acl = bytes.map(|bytes| Acl::decode(&bytes)).transpose();
        acl.map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))
    };
    let (uid, gid, mode, is_directory) = (row.get(1)?, row.get(2)?, row.get(3)?, row.get(4)?);
    Ok(Original { uid, gid, mode, is_directory, acl: acl(5)?, default_acl: acl(6)? })
}

/// Local attributes that the server's entry does not get. They do not count as changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    pub mode: Option<u32>,
    pub mtime: Option<Timestamp>,
}

/// The synchronized mode after the local mode `was`, which stood for `agreed`, has become `now`.
/// A class keeps the permissions that `was` withheld, unless its read or write permission changed.
fn changed_mode(agreed: u32, was: u32, now: u32) -> u32 {
    if was & !agreed != 0 {
        return if now == was { agreed } else { now };
    }
    let classes =
        [0o700, 0o070, 0o007].into_iter().filter(|class| (was ^ now) & class & 0o666 == 0);
    let not_executable = if was & !now & 0o100 == 0 { 0 } else { 0o111 };
    now | agreed & !was & classes.sum::<u32>() & !not_executable
}

pub(super) fn read_skipped(db: &Connection) -> rusqlite::Result<BTreeMap<Vec<u8>, Skipped>> {
    let entry = |row: &Row<'_>| {
        let time = row.get::<_, Option<i64>>(2)?.zip(row.get::<_, Option<u32>>(3)?);
        let mtime = time.map(|(seconds, nanos)| Timestamp { seconds, nanos });
        Ok((row.get(0)?, Skipped { mode: row.get(1)?, mtime }))
    };
    db.prepare("SELECT * FROM skipped")?.query_map([], entry)?.collect()
}

impl Journal {
    /// The skipped attributes of a path.
    pub fn skipped(&self, path: &[u8]) -> Skipped {
        self.skipped.get(path).copied().unwrap_or_default()
    }

    /// Replaces the skipped attributes of a path.
    pub fn set_skipped(&mut self, path: &[u8], skipped: Skipped) -> Result<()> {
        if skipped == self.skipped(path) {
            return Ok(());
        }
        if skipped == Skipped::default() {
            self.skipped.remove(path);
            return self.run("DELETE FROM skipped WHERE path = ?1", params![path]);
        }
        self.skipped.insert(path.to_vec(), skipped);
        let (seconds, nanos) = skipped.mtime.map(|time| (time.seconds, time.nanos)).unzip();
        let sql = "INSERT OR REPLACE INTO skipped VALUES (?1, ?2, ?3, ?4)";
        self.run(sql, params![path, skipped.mode, seconds, nanos])
    }

    /// The local attributes of a path, with the recorded values in place of the skipped ones.
    pub fn without_skipped(&self, path: &[u8], local: SyncedAttrs) -> SyncedAttrs {
        let Some(record) = self.get(path) else { return local };
        let (skipped, agreed) = (self.skipped(path), record.stored.state.kept);
        SyncedAttrs {
            mode: skipped.mode.map_or(local.mode, |was| changed_mode(agreed.mode, was, local.mode)),
            mtime: if skipped.mtime == Some(local.mtime) { agreed.mtime } else { local.mtime },
            ..local
        }
    }

    /// The permissions that a new server entry at `path` derives from: those last seen there, or
    /// those of the file that the local one came from. `None` for a public file.
    pub fn original(&self, path: &[u8]) -> Result<Option<Original>> {
        self.select("SELECT * FROM originals WHERE path = ?1", params![path], read_original)
    }

    fn select<T>(
        &self,
        sql: &str,
        key: impl Params,
        read: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>> {
        let found =
            self.db.prepare_cached(sql).and_then(|mut it| it.query_row(key, read).optional());
        found.map_err(|error| failure(&self.file, &error))
    }

    /// Notes that a new server entry at `path` is about to derive its permissions from the
    /// original.
    pub fn begin_creation(&self, path: &[u8]) -> Result<()> {
        let sql = "INSERT OR REPLACE INTO unfinished SELECT * FROM originals WHERE path = ?1";
        self.run(sql, params![path])
    }

    /// That original, until [`end_creation`](Journal::end_creation).
    pub fn unfinished_creation(&self, path: &[u8]) -> Result<Option<Original>> {
        self.select("SELECT * FROM unfinished WHERE path = ?1", params![path], read_original)
    }

    /// Notes that the entry has its permissions, or was not created.
    pub fn end_creation(&self, path: &[u8]) -> Result<()> {
        self.run("DELETE FROM unfinished WHERE path = ?1", params![path])
    }

    /// What was known about the local inode `ino` when it left its recorded path.
    pub fn departed(&self, ino: u64) -> Result<Option<Departed>> {
        self.select("SELECT * FROM departed WHERE ino = ?1", params![ino as i64], |row| {
            let original = row.get::<_, Option<u32>>(1)?.map(|_| read_original(row)).transpose()?;
            let ctime = Timestamp { seconds: row.get(8)?, nanos: row.get(9)? };
            Ok(Departed { path: row.get(0)?, ctime, original })
        })
    }

    /// Notes that the inode with this recorded stamp has left `path`. The first note counts,
    /// because another entry's permissions take the path afterwards.
    pub fn note_departure(&self, path: &[u8], Stamp { ino, ctime, .. }: Stamp) -> Result<()> {
        if self.departed(ino)?.is_some_and(|known| (&known.path[..], known.ctime) == (path, ctime))
        {
            return Ok(());
        }
        let sql = "INSERT OR REPLACE INTO departed
            SELECT ?1, uid, gid, mode, is_directory, acl, default_acl, ?2, ?3, ?4
            FROM (SELECT 1) LEFT JOIN originals ON path = ?1";
        self.run(sql, params![path, ino as i64, ctime.seconds, ctime.nanos])?;
        let oldest = self.db.last_insert_rowid() - DEPARTED_MAX;
        self.run("DELETE FROM departed WHERE rowid <= ?1", params![oldest])
    }

    /// Closes what derives from the recorded entries below `dir` to other users, until their
    /// permissions are observed again.
    pub fn close_below(&self, dir: &[u8], like: &Original) -> Result<()> {
        self.run("BEGIN", params![])?;
        self.below(dir).try_for_each(|(path, _)| self.close_entry(path, like))?;
        self.run("COMMIT", params![])
    }

    /// The same for one recorded entry.
    pub fn close_entry(&self, path: &[u8], like: &Original) -> Result<()> {
        let Some(record) = self.get(path) else { return Ok(()) };
        let State { thing, kept } = &record.stored.state;
        let (mode, is_directory) = (kept.mode & 0o700, *thing == EntryContent::Directory);
        let private = Original { mode, is_directory, acl: None, default_acl: None, ..*like };
        self.set_original(path, Some(&private))
    }

    /// Replaces the [`original`](Journal::original) of a path.
    pub fn set_original(&self, path: &[u8], original: Option<&Original>) -> Result<()> {
        let original = original.filter(|it| it.is_directory || !it.is_public());
        if self.original(path)?.as_ref() == original {
            return Ok(());
        }
        let Some(Original { uid, gid, mode, is_directory, acl, default_acl }) = original else {
            return self.run("DELETE FROM originals WHERE path = ?1", params![path]);
        };
        let [acl, default_acl] = [acl, default_acl].map(|acl| acl.as_ref().map(Acl::encode));
        let sql = "INSERT OR REPLACE INTO originals VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
        self.run(sql, params![path, uid, gid, mode, is_directory, acl, default_acl])
    }

    /// Whether the server's inode `ino` has replaced the recorded one at `path`.
    pub fn is_replaced_by(&self, path: &[u8], ino: u64) -> bool {
        self.get(path).is_some_and(|record| ![0, ino].contains(&record.stored.ino))
    }

    /// Notes the permissions of the server's inode `ino`, unless the local entry comes from
    /// another.
    pub fn observe(&self, path: &[u8], ino: u64, seen: &Original) -> Result<()> {
        if self.is_replaced_by(path, ino) { Ok(()) } else { self.set_original(path, Some(seen)) }
    }

    /// The same for several paths in one transaction.
    pub fn observe_all<'a>(
        &self,
        mut all: impl Iterator<Item = (&'a [u8], u64, Original)>,
    ) -> Result<()> {
        self.run("BEGIN", params![])?;
        all.try_for_each(|(path, ino, seen)| self.observe(path, ino, &seen))?;
        self.run("COMMIT", params![])
    }

    /// Whether a path or one of its directories has a restriction that a new one would not inherit.
    pub fn is_restricted(&self, path: &[u8]) -> Result<bool> {
        let mut dir = self.original(b"")?;
        for path in above(path).chain([path]) {
            let Some(entry) = self.original(path)? else { continue };
            if dir.is_some_and(|dir| entry.is_restricted_within(&dir)) {
                return Ok(true);
            }
            dir = Some(entry);
        }
        Ok(false)
    }

    /// Drops the originals of the paths that have neither a record nor a local entry.
    pub fn prune_originals(&self, exists: impl Fn(&[u8]) -> bool) -> Result<()> {
        let sql = "SELECT path FROM originals WHERE path NOT IN (SELECT path FROM agreed)";
        let paths = self.list(sql, |row| row.get::<_, Vec<u8>>(0))?;
        self.run("BEGIN", params![])?;
        let is_gone = |path: &&Vec<u8>| !path.is_empty() && !exists(path);
        paths.iter().filter(is_gone).try_for_each(|it| self.set_original(it, None))?;
        self.run("COMMIT", params![])
    }

    /// Moves what is known about `from` to `to`. The original of a file also stays, because an
    /// editor that has renamed it to a backup writes the new version under the old name.
    /// Returns the skipped attributes that stay with that original.
    pub(super) fn move_permissions(&mut self, from: &[u8], to: &[u8]) -> Result<Skipped> {
        self.set_skipped(to, self.skipped(from))?;
        let original = self.original(from)?;
        self.set_original(to, original.as_ref())?;
        let stays = original.filter(|it| !it.is_directory);
        self.set_original(from, stays.as_ref())?;
        Ok(Skipped { mode: stays.and(self.skipped(from).mode), mtime: None })
    }

    /// Drops everything, because it may describe another file system.
    pub(super) fn forget_permissions(&mut self) -> Result<()> {
        self.skipped.clear();
        self.run("DELETE FROM skipped", params![])?;
        self.run("DELETE FROM unfinished", params![])?;
        self.run("DELETE FROM departed", params![])?;
        self.run("DELETE FROM originals", params![])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_chmod_keeps_the_withheld_permissions_of_the_classes_that_it_leaves() {
        for (agreed, was, now, expected) in [
            (0o660, 0o600, 0o600, 0o660),
            (0o660, 0o600, 0o700, 0o760),
            (0o660, 0o600, 0o640, 0o640),
            (0o770, 0o700, 0o600, 0o660),
            (0o664, 0o644, 0o600, 0o600),
            (0o600, 0o644, 0o644, 0o600),
            (0o600, 0o644, 0o640, 0o640),
        ] {
            assert_eq!(changed_mode(agreed, was, now), expected, "{agreed:o} {was:o} {now:o}");
        }
    }
}
