//! Reads: each in a transaction of its own on one of the read connections. Every row is verified.

use super::connect::connect_reader;
use super::schema::{self, Leader, loaded, runs, stored};
use super::tables::{self, Lookup};
use super::{SqliteStore, Transaction, failed, records};
use crate::metadata::codec::stripe;
use crate::metadata::rows::{Dentry, Inode, Record, Stripe};
use crate::metadata::{Read, Recovered, corrupt_row};
use dfs_core::extent::ObjectName;
use dfs_core::{Ino, OpId, Result, SessionId};
use rusqlite::Connection;

const INODE: Lookup = Lookup {
    table: &tables::INODE,
    rows: "SELECT * FROM inode NOT INDEXED WHERE ino = ?1",
    keys: "SELECT ino FROM inode INDEXED BY inode_key WHERE ino = ?1",
    is_unique: true,
};
const DENTRIES: Lookup = Lookup {
    table: &tables::DENTRY,
    rows: "SELECT * FROM dentry INDEXED BY sqlite_autoindex_dentry_1
        WHERE dir = ?1 AND cookie BETWEEN ?2 AND ?3 ORDER BY cookie LIMIT ?4",
    keys: "SELECT dir, cookie FROM dentry INDEXED BY dentry_key
        WHERE dir = ?1 AND cookie BETWEEN ?2 AND ?3 ORDER BY cookie LIMIT ?4",
    is_unique: false,
};
const XATTRS: Lookup = Lookup {
    table: &tables::XATTR,
    rows: "SELECT * FROM xattr INDEXED BY sqlite_autoindex_xattr_1 WHERE ino = ?1 ORDER BY name",
    keys: "SELECT ino, name FROM xattr INDEXED BY xattr_key WHERE ino = ?1 ORDER BY name",
    is_unique: false,
};
const STRIPES: Lookup = Lookup {
    table: &tables::STRIPE,
    rows: "SELECT * FROM stripe INDEXED BY sqlite_autoindex_stripe_1
        WHERE ino = ?1 AND idx BETWEEN ?2 AND ?3 ORDER BY idx",
    keys: "SELECT ino, idx FROM stripe INDEXED BY stripe_key
        WHERE ino = ?1 AND idx BETWEEN ?2 AND ?3 ORDER BY idx",
    is_unique: false,
};
const NUMBER: Lookup = Lookup {
    table: &tables::NUMBER,
    rows: "SELECT * FROM number INDEXED BY sqlite_autoindex_number_1 WHERE name = ?1",
    keys: "SELECT name FROM number INDEXED BY number_key WHERE name = ?1",
    is_unique: true,
};
pub(super) const COUNT: Lookup = Lookup {
    table: &tables::OBJECT,
    rows: "SELECT * FROM object INDEXED BY sqlite_autoindex_object_1 WHERE name = ?1",
    keys: "SELECT name FROM object INDEXED BY object_key WHERE name = ?1",
    is_unique: true,
};
/// All lookups, which together use every key column and key index.
pub(super) const LOOKUPS: [Lookup; 7] =
    [INODE, DENTRIES, XATTRS, STRIPES, NUMBER, COUNT, records::RANGE];
const NAMES_OF: &str = "SELECT * FROM dentry WHERE ino = ?1";
const XATTRS_NAMED: &str =
    "SELECT * FROM xattr WHERE ino BETWEEN ?1 AND ?2 AND name = ?3 ORDER BY ino LIMIT ?4";
const ANSWER: &str = "SELECT * FROM answer WHERE sid = ?1 AND op = ?2";
const ORPHANS: &str = "SELECT * FROM inode WHERE nlink = 0";
const COOKIE_KEY: &str = "SELECT * FROM config WHERE name = 'cookie_key'";

impl SqliteStore {
    /// Runs `read` in one snapshot.
    pub(super) fn snapshot<T>(&self, read: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        let conn = self.readers.acquire();
        let txn = Transaction::begin(&conn, "BEGIN");
        read(txn.map_err(|e| failed("start a transaction", &e))?.conn)
    }
}

impl Read for SqliteStore {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        self.snapshot(|txn| Ok(INODE.run(txn, [stored(ino.0)], schema::inode_of)?.pop()))
    }

    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        self.snapshot(|txn| {
            let mut rows = Vec::new();
            for (first, last) in runs(first, last) {
                let left = i64::try_from(limit - rows.len()).unwrap_or(i64::MAX);
                let params = (stored(dir.0), first, last, left);
                rows.extend(DENTRIES.run(txn, params, schema::dentry_of)?);
            }
            Ok(rows)
        })
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        tables::DENTRY.all(&self.readers.acquire(), NAMES_OF, [stored(ino.0)], schema::dentry_of)
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.snapshot(|txn| {
            XATTRS.run(txn, [stored(ino.0)], |row| Ok(Ok((row.get(1)?, row.get(2)?))))
        })
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        self.snapshot(|txn| {
            let mut rows = Vec::new();
            for (first, last) in runs(first, last) {
                let found = STRIPES.run(txn, (stored(ino.0), first, last), schema::stripe_of)?;
                rows.extend(found.into_iter().map(|(_, index, stripe)| (index, stripe)));
            }
            Ok(rows)
        })
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        let (conn, key) = (self.readers.acquire(), [stored(sid.0), stored(op.0)]);
        Ok(tables::ANSWER.all(&conn, ANSWER, key, |row| row.get(2).map(Ok))?.pop())
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.snapshot(|txn| Ok(NUMBER.run(txn, [name], |row| loaded(row, 1).map(Ok))?.pop()))
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        self.snapshot(|txn| records::range(txn, from, to, limit))
    }
}

/// See [`MetaStore::xattrs_named`](crate::metadata::MetaStore::xattrs_named).
pub(super) fn xattrs_named(
    store: &SqliteStore,
    name: &[u8],
    first: Ino,
    limit: usize,
) -> Result<Vec<(Ino, Vec<u8>)>> {
    let (conn, mut found) = (store.readers.acquire(), Vec::new());
    for (first, last) in runs(first.0, u64::MAX) {
        let left = i64::try_from(limit - found.len()).unwrap_or(i64::MAX);
        found.extend(tables::XATTR.all(&conn, XATTRS_NAMED, (first, last, name, left), |row| {
            Ok(Ok((Ino(loaded(row, 0)?), row.get(2)?)))
        })?);
    }
    Ok(found)
}

/// See [`MetaStore::recover`](crate::metadata::MetaStore::recover).
pub(super) fn recover(txn: &Connection) -> Result<Recovered> {
    let mut sessions = tables::SESSION.all(txn, "SELECT * FROM session", (), schema::session_of)?;
    let mut lost = tables::LOST.all(txn, "SELECT * FROM lost", (), schema::lost_of)?;
    let mut orphans = Vec::new();
    tables::INODE.scan(txn, ORPHANS, (), |row| {
        match tables::INODE.parse(row, schema::inode_of) {
            Ok(inode) => orphans.extend((inode.attr.nlink == 0).then_some(inode.attr.ino)),
            // It may not be an orphan at all, and it need not keep the server from starting.
            Err(error) => tracing::error!(%error, "an unlinked inode is not freed"),
        }
        Ok(())
    })?;
    // The stored order is that of signed numbers.
    sessions.sort_by_key(|row| row.sid);
    lost.sort();
    orphans.sort();
    let (cookie_key, inodes) = (cookie_key(txn)?, Leader::read(txn)?.inodes);
    Ok(Recovered { sessions, lost, orphans, cookie_key, inodes })
}

/// The key of the hash behind directory cookies.
pub(super) fn cookie_key(conn: &Connection) -> Result<[u8; 16]> {
    let mut found = tables::CONFIG.all(conn, COOKIE_KEY, (), |row| row.get(1).map(Ok))?;
    found.pop().ok_or_else(|| corrupt_row("the table config"))
}

/// Calls `each` for every object, in one long read on a dedicated connection. The WAL cannot be
/// reset meanwhile and grows with every write.
pub(super) fn each_object(store: &SqliteStore, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
    let conn = connect_reader(&store.path)?;
    let snapshot = conn.unchecked_transaction().map_err(|e| failed("start a transaction", &e))?;
    objects_in(&snapshot, each)
}

/// See [`each_object`].
pub(super) fn objects_in(conn: &Connection, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
    tables::STRIPE.scan(conn, "SELECT * FROM stripe WHERE objects != 0", (), |row| {
        let (_, _, extents) = tables::STRIPE.parse(row, schema::stripe_of)?;
        stripe::objects(&extents).for_each(&mut *each);
        Ok(())
    })?;
    records::objects_in(conn, each)
}

/// Calls `each` for every intact name, in the way of [`each_object`]. Reports of corruption use it
/// to find paths, so it skips corrupt rows; `each_row` reports those.
pub(super) fn each_name(store: &SqliteStore, each: &mut dyn FnMut(Dentry)) -> Result<()> {
    tables::DENTRY.scan(&connect_reader(&store.path)?, "SELECT * FROM dentry", (), |row| {
        tables::DENTRY.parse(row, schema::dentry_of).into_iter().for_each(&mut *each);
        Ok(())
    })
}
