//! Copies a whole file system between PostgreSQL and a SQLite file.
//!
//! A copy has the ID, the position and the history of its source. It has no reference counts, so the
//! next name server recounts. A move also carries the sessions, so that clients see only a restart.
//! A backup does not, because its clients open new ones.

use super::address::APPLICATION;
use super::changes::Changes;
use super::connection::{Connection, Failure, Query, STATEMENT_TIMEOUT};
use super::hints::Hints;
use super::position::Position;
use super::schema::{self, Contents};
use super::{PostgresStore, requirements, table};
use crate::disk::Space;
use crate::metadata::codec::{past, stripe};
use crate::metadata::number_names::{COUNTED_EPOCH, MOVED, PERSISTENT_LOCKS_USED_KEY};
use crate::metadata::path_records;
use crate::metadata::records::Scan;
use crate::metadata::{Batch, Durability, MetaStore, Read, Recovered, Row, SqliteStore};
use dfs_core::extent::{Extent, ObjectName};
use dfs_core::{Code, FsError, Ino, OpId, Result, Seq, SessionId};
use std::path::Path;
use std::sync::Arc;

/// A batch is written when it reaches this many rows, or `BATCH_BYTES`.
const BATCH_ROWS: usize = 2000;
const BATCH_BYTES: u64 = 16 << 20;
/// Bytes of the disk that an export leaves free for the server.
const LEFT_FREE: u64 = 64 << 20;
const IMPORT: &str = "move the metadata";

/// Collects rows and writes them in batches of bounded size.
struct Batcher<'a> {
    batch: Batch,
    rows: usize,
    bytes: u64,
    write: &'a mut dyn FnMut(&Batch) -> Result<()>,
}

impl<'a> Batcher<'a> {
    fn new(write: &'a mut dyn FnMut(&Batch) -> Result<()>) -> Batcher<'a> {
        Batcher { batch: Batch::default(), rows: 0, bytes: 0, write }
    }

    fn add(&mut self, row: Row) -> Result<()> {
        match row {
            Row::Inode(row) => _ = self.batch.inodes.insert(row.attr.ino, Some(row)),
            Row::Name(row) => _ = self.batch.dentries.insert((row.dir, row.cookie), Some(row)),
            Row::Stripe(ino, index, stripe) => {
                self.bytes += stripe.iter().map(Extent::inline_len).sum::<u64>();
                self.batch.stripes.insert((ino, index), Some(stripe));
            }
        }
        self.flush_if_full()
    }

    fn add_xattr(&mut self, ino: Ino, name: Vec<u8>, value: Vec<u8>) -> Result<()> {
        self.bytes += value.len() as u64;
        self.batch.xattrs.insert((ino, name), Some(value));
        self.flush_if_full()
    }

    fn add_record(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        self.bytes += value.len() as u64;
        self.batch.records.insert(key, Some(value));
        self.flush_if_full()
    }

    /// Leaves out the numbers that describe the source store rather than the file system.
    fn add_number(&mut self, name: String, value: u64) -> Result<()> {
        if ![MOVED, COUNTED_EPOCH].contains(&&*name) && !name.starts_with("log.") {
            self.batch.numbers.insert(name.into(), value);
        }
        self.flush_if_full()
    }

    fn add_sessions(&mut self, recovered: Recovered) -> Result<()> {
        for row in recovered.sessions {
            self.batch.sessions.insert(row.sid, Some(row));
            self.flush_if_full()?;
        }
        recovered.lost.into_iter().try_for_each(|row| {
            self.batch.lost.insert(row);
            self.flush_if_full()
        })
    }

    /// The table of stored replies also holds the delegations.
    fn add_answer(&mut self, key: (SessionId, OpId), answer: Vec<u8>) -> Result<()> {
        self.bytes += answer.len() as u64;
        self.batch.answers.insert(key, answer);
        self.flush_if_full()
    }

    fn flush_if_full(&mut self) -> Result<()> {
        self.rows += 1;
        if self.rows < BATCH_ROWS && self.bytes < BATCH_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<()> {
        (self.rows, self.bytes) = (0, 0);
        (self.write)(&std::mem::take(&mut self.batch))
    }
}

impl PostgresStore {
    /// See [`MetaStore::copy_to`].
    pub(super) fn export(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.write_file(path, None, each)
    }

    /// Like [`MetaStore::copy_to`], but with the sessions. Nothing else may use this database.
    #[doc(hidden)]
    pub fn move_to(&self, path: &Path) -> Result<()> {
        self.write_file(path, Some(self.recovered()?), &mut |_| {})
    }

    fn write_file(
        &self,
        path: &Path,
        sessions: Option<Recovered>,
        each: &mut dyn FnMut(ObjectName),
    ) -> Result<()> {
        let snapshot = self.snapshot()?;
        let Position { epoch, seq, .. } = snapshot.position;
        let copy = SqliteStore::open(path)?;
        copy.set_cookie_key(self.cookie_key().unwrap_or_default())?;
        copy.set_epoch(epoch)?;
        let mut write = |batch: &Batch| {
            if Space::of(path)?.available < LEFT_FREE {
                let text = format!("no space for a copy of the metadata in {}", path.display());
                return Err(FsError::new(Code::NoSpace, text));
            }
            batch.stripes.values().flatten().flat_map(stripe::objects).for_each(&mut *each);
            for (key, value) in &batch.records {
                let objects = past::objects(key, value.as_deref().unwrap_or_default())?;
                objects.into_iter().for_each(&mut *each);
            }
            copy.commit(epoch, seq, batch, Durability::Relaxed)
        };
        let mut rows = Batcher::new(&mut write);
        snapshot.tree(&mut |row| rows.add(row?))?;
        snapshot.rows(&table::XATTR, "", |row| {
            let (ino, name, value) = table::xattr_of(row?);
            rows.add_xattr(ino, name, value)
        })?;
        snapshot.rows(&table::RECORD, "", |row| {
            let (key, value) = table::record_of(row?);
            rows.add_record(key, value)
        })?;
        snapshot.rows(&table::NUMBER, "", |row| {
            let (name, value) = table::number_of(row?);
            rows.add_number(name, value)
        })?;
        if let Some(sessions) = sessions {
            rows.add_sessions(sessions)?;
            snapshot.rows(&table::ANSWER, "", |row| {
                let row = row?;
                let [sid, op] = [0, 1].map(|column| row.get::<_, i64>(column).cast_unsigned());
                rows.add_answer((SessionId(sid), OpId(op)), row.get(2))
            })?;
        }
        rows.flush()?;
        copy.finish()
    }

    /// Copies `source`, which nothing else may use, into this database in one transaction. Fails
    /// with `NotEmpty` if the database holds a file system.
    pub fn import(self, source: &SqliteStore) -> Result<()> {
        let key = source.recover()?.cookie_key;
        let (epoch, seq) = (source.epoch()?, source.last_commit()?);
        let connection = self.run(|database| async move {
            let database = &*database;
            let begun = database.retry(STATEMENT_TIMEOUT, |primary| async move {
                let mut connection = database.connect(primary).await?;
                connection.begin("", schema::LOCK).await.map(|()| Arc::new(connection))
            });
            begun.await.map_err(|failure| failure.into_error(IMPORT))
        })?;
        let shared = connection.clone();
        let mut position = self.step(async move { begin_import(&shared, key).await })?;
        let epoch = epoch.max(position.epoch);
        let mut write = |batch: &Batch| {
            let changes = Changes::of(batch, &Hints::default())?;
            let query = changes.fenced(&position, epoch, seq, Durability::Strict);
            (position.epoch, position.seq) = (epoch, seq);
            let shared = connection.clone();
            self.step(async move { shared.query_once(&query).await.map(drop) })
        };
        read_all(source, &mut Batcher::new(&mut write))?;
        let tables = table::ALL.map(|table| table.name).join(", ");
        self.step(async move { connection.execute(&format!("ANALYZE {tables}; COMMIT")).await })
    }

    /// Runs a part of an import, which cannot continue on another connection.
    fn step<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T> {
        self.thread.wait(async { work.await.map_err(|failure| failure.into_error(IMPORT)) })
    }

    /// The sequence number of the last commit.
    pub fn last_commit(&self) -> Result<Seq> {
        Ok(self.position()?.map_or(Seq(0), |position| position.seq))
    }

    /// Whether another `dfs-server` is connected to this database. Must be the first call after
    /// opening the store. Behind a pooler this is unknown, and the result is `false`.
    pub fn has_other_clients(&self) -> Result<bool> {
        // The two connections of this store are the monitor's and the one that asks.
        const OTHERS: &str = "SELECT count(*) > 2 FROM pg_stat_activity \
                              WHERE datname = current_database() AND application_name = $1";
        self.run(|database| async move {
            let database = &*database;
            let found = database.retry(STATEMENT_TIMEOUT, |primary| async move {
                let connection = database.connect(primary).await?;
                let query = Query::new(OTHERS).with(APPLICATION.to_owned());
                let rows = connection.query_once(&query).await?;
                Ok(connection.is_direct() && rows.iter().any(|row| row.get(0)))
            });
            found.await.map_err(|failure| failure.into_error("list the connections"))
        })
    }
}

/// Leaves empty tables for the file system with this key.
async fn begin_import(connection: &Connection, key: [u8; 16]) -> Result<Position, Failure> {
    match schema::inspect(connection).await? {
        Contents::Empty => {
            requirements::check(connection, &Contents::Empty).await?;
            connection.execute(&schema::creation(&key)).await?;
        }
        Contents::Ready { position, .. } if position.inodes == 0 => {
            let update = Query::new("UPDATE config SET value = $1 WHERE name = 'cookie_key'");
            connection.query_once(&update.with(key.to_vec())).await?;
        }
        _ => {}
    }
    match schema::inspect(connection).await? {
        Contents::Ready { position, .. } if position.inodes == 0 => Ok(position),
        _ => Err(FsError::new(Code::NotEmpty, "the database is not empty").into()),
    }
}

fn read_all(source: &SqliteStore, rows: &mut Batcher) -> Result<()> {
    // A persistent lock is a row of the same table, which `has_xattrs` does not announce.
    let may_be_locked = source.number(PERSISTENT_LOCKS_USED_KEY)?.is_some();
    let mut add = |row: Row| {
        if let Row::Inode(inode) = &row
            && (inode.attr.has_xattrs || may_be_locked)
        {
            for (name, value) in source.xattrs(inode.attr.ino)? {
                rows.add_xattr(inode.attr.ino, name, value)?;
            }
        }
        rows.add(row)
    };
    let mut added = Ok(());
    source.each_row(&mut |row| {
        if added.is_ok() {
            added = row.and_then(&mut add);
        }
    })?;
    added?;
    path_records::each_row(source, &mut |ino, value| {
        rows.add_xattr(ino, path_records::NAME.to_vec(), value)
    })?;
    Scan::all().each(source, |key, value| rows.add_record(key, value))?;
    for (name, value) in source.numbers()? {
        rows.add_number(name, value)?;
    }
    rows.add_sessions(source.recover()?)?;
    source.each_answer(|key, answer| rows.add_answer(key, answer))?;
    rows.flush()
}
