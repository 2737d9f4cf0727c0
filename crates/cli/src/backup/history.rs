//! Decides whether a server's metadata continues the history of a backup.
//!
//! Both sides are read from their `meta.db` (docs/internals/formats.md), so this also works for servers and
//! backups of earlier releases.

use super::directory::Directory;
use dfs_core::identity::{self, FileSystemId, Identity, Peer, Position, Verdict};
use dfs_paths::failure::{Context, Failure, Result};
use dfs_proto::backup::delta::immutable_uri;
use dfs_proto::backup::{self as layout, Manifest};
use rusqlite::{Connection, OpenFlags};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

const CHECKPOINTS: &str = "SELECT substr(name, 9), value FROM number WHERE name GLOB 'history.*'";
/// Within one history the versions of an inode only grow. This is the only evidence of a rollback
/// that the metadata of an earlier release has, because it records no checkpoints.
const OLDER_INODE: &str = "SELECT 1 FROM old.inode AS o JOIN main.inode AS n USING (ino) \
                           WHERE n.attr_ver < o.attr_ver OR n.dir_ver < o.dir_ver LIMIT 1";

/// A metadata database, opened read-only.
pub struct Metadata {
    connection: Connection,
    id: FileSystemId,
    /// The last checkpoint of each start of a name server.
    checkpoints: BTreeMap<u64, u64>,
}

/// Returns the identity of the metadata at `new`, and the reason why it must not replace the
/// backup's, if there is one.
pub fn compare(
    backup: &Directory,
    manifest: Option<&Manifest>,
    new: &Path,
) -> Result<(Identity, Option<String>)> {
    let new = Metadata::of_server(new)?;
    let path = backup.at(layout::METADATA);
    let (recorded, is_readable) = match manifest {
        Some(manifest) => {
            let crc = File::open(&path).and_then(layout::checksum);
            (manifest.identity, crc.is_ok_and(|crc| crc == manifest.metadata_crc))
        }
        None if !is_complete(backup)? => return Ok((new.identity(), None)),
        None => match Metadata::open(&path) {
            Ok(old) => (old.identity(), true),
            Err(error) => {
                let objection = format!("cannot tell which file system it is a backup of: {error}");
                return Ok((new.identity(), Some(objection)));
            }
        },
    };
    let objection = match new.lacks(recorded) {
        // The update repairs a backup whose metadata fails its checksum.
        None if is_readable => match new.has_older_inode(&path) {
            Ok(is_older) => is_older.then(|| new.rolled_back()),
            Err(error) => Some(format!("cannot compare it with the server's metadata: {error}")),
        },
        objection => objection,
    };
    Ok((new.identity(), objection))
}

/// Whether a run has ever installed metadata in this directory.
fn is_complete(backup: &Directory) -> Result<bool> {
    let exists = |name| backup.at(name).try_exists().at_path(&backup.at(name));
    Ok(exists(layout::METADATA)? || exists(layout::FORMAT)?)
}

impl Metadata {
    fn open(path: &Path) -> rusqlite::Result<Metadata> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let connection = Connection::open_with_flags(immutable_uri(path), flags)?;
        let key = "SELECT value FROM config WHERE name = 'cookie_key'";
        let id = FileSystemId::of_key(&connection.query_row(key, (), |row| row.get(0))?);
        let checkpoints = connection
            .prepare(CHECKPOINTS)?
            .query_map((), |row| {
                let start = row.get::<_, String>(0)?.parse().unwrap_or(0);
                Ok((start, row.get::<_, i64>(1)?.cast_unsigned()))
            })?
            .collect::<rusqlite::Result<_>>()?;
        Ok(Metadata { connection, id, checkpoints })
    }

    /// Opens the metadata that a server has sent.
    pub fn of_server(path: &Path) -> Result<Metadata> {
        Metadata::open(path)
            .map_err(|error| Failure::new("cannot read the server's metadata", error))
    }

    /// Why it does not continue the history of a backup at `recorded`, if it does not.
    pub fn lacks(&self, recorded: Identity) -> Option<String> {
        let checkpoint = self.checkpoints.get(&recorded.position.start).copied();
        // Accepting a history at the server does not give up the data in a backup.
        let peer = Peer { id: Some(self.id), checkpoint, accepted_before: 0 };
        match identity::check(recorded, peer) {
            Verdict::Same => None,
            Verdict::Behind => Some(self.rolled_back()),
            Verdict::Foreign => Some(format!(
                "is a backup of file system {}, but the server has file system {}",
                recorded.id, self.id
            )),
        }
    }

    fn rolled_back(&self) -> String {
        let id = self.id;
        format!("the server lacks changes that the backup has: file system {id} was rolled back")
    }

    /// The file system at its last checkpoint.
    pub fn identity(&self) -> Identity {
        let last = self.checkpoints.iter().max_by_key(|(_, seq)| **seq);
        let position = last.map(|(&start, &seq)| Position { start, seq }).unwrap_or_default();
        Identity { id: self.id, position }
    }

    fn has_older_inode(&self, old: &Path) -> rusqlite::Result<bool> {
        self.connection.execute("ATTACH ?1 AS old", [immutable_uri(old)])?;
        self.connection.prepare(OLDER_INODE)?.exists(())
    }
}

#[test]
fn backup_that_cannot_be_compared_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let backup = Directory::open(&dir.path().join("backup")).unwrap();
    let create = |path: &Path, more: &str| {
        let tables = "CREATE TABLE number (name, value); CREATE TABLE config (name, value);
                      INSERT INTO config VALUES ('cookie_key', zeroblob(16));";
        Connection::open(path).unwrap().execute_batch(&format!("{tables}{more}")).unwrap();
    };
    let new = dir.path().join("new.db");
    create(&new, "");
    create(&backup.at(layout::METADATA), "CREATE TABLE inode (ino, attr_ver, dir_ver);");
    let (_, objection) = compare(&backup, None, &new).unwrap();
    assert!(objection.unwrap().starts_with("cannot compare it"));
}
