//! Reads of single rows and short runs of them: one statement each, which also checks the position.

use super::PostgresStore;
use super::connection::{Failure, Query};
use super::hints::RowAddress;
use super::position::{self, Position};
use super::table::{self, Table};
use crate::metadata::rows::object_key;
use crate::metadata::sqlite::schema::{runs, stored};
use crate::metadata::{Batch, Dentry, Inode, Read, Record, Recovered, Stripe};
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Ino, OpId, Result, SessionId};
use std::collections::BTreeMap;
use tokio_postgres::Row;

/// Keys that one statement looks up.
const KEYS_MAX: usize = 16 * 1024;

/// A query for the rows of `table` that `rest` selects.
fn select(table: &Table, rest: &str) -> Query {
    Query::new(table.select(rest))
}

/// Appends the position to each row of a query. If there is no row, the result is one row of nulls
/// with the position.
fn with_position(mut query: Query, leader: RowAddress) -> Query {
    const LEADER: &str = "SELECT tableoid, ctid, epoch, seq, inodes, checksum_epoch FROM leader";
    let address = query.bind(leader.to_string());
    query.sql = format!(
        "SELECT found.*, {}
         FROM ({LEADER} WHERE ctid = {address}::tid UNION ALL {LEADER} WHERE id = 0 LIMIT 1)
           AS leader
         LEFT JOIN ({}) AS found ON true",
        position::COLUMNS,
        query.sql
    );
    query
}

fn is_null(table: &Table, row: &Row) -> bool {
    match table.columns[0].1 {
        table::Kind::Int => row.get::<_, Option<i64>>(0).is_none(),
        table::Kind::Bool => row.get::<_, Option<bool>>(0).is_none(),
        table::Kind::Bytes => row.get::<_, Option<&[u8]>>(0).is_none(),
        table::Kind::Text => row.get::<_, Option<&str>>(0).is_none(),
    }
}

fn sql_limit(limit: usize) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX)
}

impl PostgresStore {
    /// Runs a query whose rows end with the position, and checks that position.
    fn read(&self, query: Query) -> Result<(Position, Vec<Row>)> {
        self.run(|database| async move {
            let before = *database.expected.lock();
            let failed = |failure| database.failed("read the metadata", failure);
            let rows = database.read(&query).await.map_err(failed)?;
            let empty = || failed(Failure::Mismatch("the table leader is empty".into()));
            let position = Position::of(rows.first().ok_or_else(empty)?)?;
            database.verify(before, &position)?;
            Ok((position, rows))
        })
    }

    /// The verified rows of a [`select`], in no particular order.
    fn rows(&self, table: &Table, query: Query) -> Result<Vec<Row>> {
        if self.cookie_key().is_none() {
            return Ok(Vec::new());
        }
        let leader = self.database.expected.lock().map(|expected| expected.confirmed.address);
        let (position, mut rows) =
            self.read(with_position(query, leader.unwrap_or(RowAddress::NONE)))?;
        rows.retain(|row| !is_null(table, row));
        if position.has_checksums {
            rows.iter().try_for_each(|row| table.verify(row))?;
        }
        Ok(rows)
    }

    fn all(&self, table: &Table, rest: &str) -> Result<Vec<Row>> {
        self.rows(table, select(table, rest))
    }

    /// The position; `None` if there are no tables yet. A leader knows it without a query.
    pub(super) fn position(&self) -> Result<Option<Position>> {
        let known = self.database.expected.lock().map(|expected| expected.confirmed);
        if known.is_some() || self.cookie_key().is_none() {
            return Ok(known);
        }
        let query = Query::new(format!("SELECT {} FROM leader", position::COLUMNS));
        Ok(Some(self.read(query)?.0))
    }

    /// See [`MetaStore::recover`](crate::metadata::MetaStore::recover).
    pub(super) fn recovered(&self) -> Result<Recovered> {
        let orphans = self.all(&table::INODE, "WHERE nlink = 0")?;
        let orphans = orphans.iter().map(|row| Ok(table::inode_of(row)?.0));
        let sessions = self.all(&table::SESSION, "")?;
        let mut recovered = Recovered {
            sessions: sessions.iter().map(table::session_of).collect::<Result<_>>()?,
            lost: self.all(&table::LOST, "")?.iter().map(table::lost_of).collect(),
            orphans: orphans.collect::<Result<_>>()?,
            cookie_key: self.cookie_key().unwrap_or_default(),
            inodes: self.position()?.map_or(0, |position| position.inodes),
        };
        recovered.sessions.sort_by_key(|row| row.sid);
        recovered.lost.sort();
        recovered.orphans.sort();
        Ok(recovered)
    }

    /// See [`MetaStore::first_stripes`](crate::metadata::MetaStore::first_stripes).
    pub(super) fn read_first_stripes(&self, inos: &[Ino]) -> Result<Vec<Option<Stripe>>> {
        let mut found = BTreeMap::new();
        for inos in inos.chunks(KEYS_MAX) {
            let keys: Vec<_> = inos.iter().map(|ino| stored(ino.0)).collect();
            let query = select(&table::STRIPE, "WHERE ino = ANY($1) AND idx = 0").with(keys);
            for row in self.rows(&table::STRIPE, query)? {
                let (ino, _, stripe) = table::stripe_of(&row)?;
                found.insert(ino, stripe);
            }
        }
        Ok(inos.iter().map(|ino| found.get(ino).cloned()).collect())
    }

    /// See [`MetaStore::rows_about`](crate::metadata::MetaStore::rows_about).
    pub(super) fn read_rows_about(&self, inos: &[Ino]) -> Result<Batch> {
        let mut batch = Batch::default();
        let (mut found, mut with_xattrs) = (Vec::new(), Vec::new());
        for row in self.rows_of_inodes(&table::INODE, inos)? {
            let (ino, inode) = table::inode_of(&row)?;
            found.push(ino);
            with_xattrs.extend(inode.attr.has_xattrs.then_some(ino));
            batch.inodes.insert(ino, Some(inode));
        }
        for row in self.rows_of_inodes(&table::XATTR, &with_xattrs)? {
            let (ino, name, value) = table::xattr_of(&row);
            batch.xattrs.insert((ino, name), Some(value));
        }
        for row in self.rows_of_inodes(&table::STRIPE, &found)? {
            let (ino, index, stripe) = table::stripe_of(&row)?;
            batch.stripes.insert((ino, index), Some(stripe));
        }
        for row in self.rows_of_inodes(&table::DENTRY, &found)? {
            let entry = table::dentry_of(&row)?;
            batch.dentries.insert((entry.dir, entry.cookie), Some(entry));
        }
        Ok(batch)
    }

    /// The rows whose column `ino` is one of `inos`, in no particular order.
    fn rows_of_inodes(&self, table: &Table, inos: &[Ino]) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        for inos in inos.chunks(KEYS_MAX) {
            let keys: Vec<_> = inos.iter().map(|ino| stored(ino.0)).collect();
            rows.extend(self.rows(table, select(table, "WHERE ino = ANY($1)").with(keys))?);
        }
        Ok(rows)
    }

    /// See [`MetaStore::counts`](crate::metadata::MetaStore::counts).
    pub(super) fn read_counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
        let mut found = BTreeMap::new();
        for names in names.chunks(KEYS_MAX) {
            let keys: Vec<_> = names.iter().copied().map(object_key).collect();
            let query = select(&table::OBJECT, "WHERE name = ANY($1)").with(keys);
            for row in self.rows(&table::OBJECT, query)? {
                found.extend([table::count_of(&row)?]);
            }
        }
        Ok(names.iter().map(|name| found.get(name).copied()).collect())
    }

    /// See [`MetaStore::xattrs_named`](crate::metadata::MetaStore::xattrs_named).
    pub(super) fn read_xattrs_named(
        &self,
        name: &[u8],
        first: Ino,
        limit: usize,
    ) -> Result<Vec<(Ino, Vec<u8>)>> {
        let filter = "WHERE ino BETWEEN $1 AND $2 AND name = $3 ORDER BY ino LIMIT $4";
        let mut found = BTreeMap::new();
        for (first, last) in runs(first.0, u64::MAX) {
            let query = select(&table::XATTR, filter).with(first).with(last).with(name.to_vec());
            let rows = self.rows(&table::XATTR, query.with(sql_limit(limit - found.len())))?;
            found.extend(rows.iter().map(table::xattr_of).map(|(ino, _, value)| (ino, value)));
        }
        Ok(found.into_iter().collect())
    }

    /// See [`MetaStore::garbage`](crate::metadata::MetaStore::garbage).
    pub(super) fn read_garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, RefCount)>> {
        let query = select(&table::OBJECT, "WHERE refs = 0 AND name > $1 ORDER BY name LIMIT $2");
        let query = query.with(after.map(object_key).unwrap_or_default()).with(sql_limit(limit));
        let rows = self.rows(&table::OBJECT, query)?;
        let found = rows.iter().map(table::count_of).collect::<Result<BTreeMap<_, _>>>()?;
        Ok(found.into_iter().collect())
    }
}

impl Read for PostgresStore {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        let query = select(&table::INODE, "WHERE ino = $1").with(stored(ino.0));
        self.rows(&table::INODE, query)?.first().map(|row| Ok(table::inode_of(row)?.1)).transpose()
    }

    fn inode_batch(&self, inos: &[Ino]) -> Result<Vec<Option<Inode>>> {
        let rows = self.rows_of_inodes(&table::INODE, inos)?;
        let found = rows.iter().map(table::inode_of).collect::<Result<BTreeMap<_, _>>>()?;
        Ok(inos.iter().map(|ino| found.get(ino).cloned()).collect())
    }

    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        const RUN: &str = "WHERE dir = $1 AND cookie BETWEEN $2 AND $3 ORDER BY cookie LIMIT $4";
        let mut found = Vec::new();
        for (first, last) in runs(first, last) {
            let query = select(&table::DENTRY, RUN).with(stored(dir.0)).with(first).with(last);
            for row in self.rows(&table::DENTRY, query.with(sql_limit(limit - found.len())))? {
                found.push(table::dentry_of(&row)?);
            }
        }
        found.sort_by_key(|entry| entry.cookie);
        Ok(found)
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        let query = select(&table::DENTRY, "WHERE ino = $1").with(stored(ino.0));
        self.rows(&table::DENTRY, query)?.iter().map(table::dentry_of).collect()
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let query = select(&table::XATTR, "WHERE ino = $1").with(stored(ino.0));
        let rows = self.rows(&table::XATTR, query)?;
        let found = rows.iter().map(table::xattr_of).map(|(_, name, value)| (name, value));
        Ok(found.collect::<BTreeMap<_, _>>().into_iter().collect())
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        let mut found = Vec::new();
        for (first, last) in runs(first, last) {
            let query = select(&table::STRIPE, "WHERE ino = $1 AND idx BETWEEN $2 AND $3");
            let query = query.with(stored(ino.0)).with(first).with(last);
            for row in self.rows(&table::STRIPE, query)? {
                let (_, index, stripe) = table::stripe_of(&row)?;
                found.push((index, stripe));
            }
        }
        found.sort_by_key(|(index, _)| *index);
        Ok(found)
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        let query = select(&table::ANSWER, "WHERE sid = $1 AND op = $2");
        let rows = self.rows(&table::ANSWER, query.with(stored(sid.0)).with(stored(op.0)))?;
        Ok(rows.first().map(|row| row.get(2)))
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        let query = select(&table::NUMBER, "WHERE name = $1").with(name.to_owned());
        Ok(self.rows(&table::NUMBER, query)?.first().map(|row| table::number_of(row).1))
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        let query = select(&table::RECORD, "WHERE key >= $1 AND key < $2 ORDER BY key LIMIT $3");
        let query = query.with(from.to_vec()).with(to.to_vec()).with(sql_limit(limit));
        let mut found: Vec<_> =
            self.rows(&table::RECORD, query)?.iter().map(table::record_of).collect();
        found.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }
}
