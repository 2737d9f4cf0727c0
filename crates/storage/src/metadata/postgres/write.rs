//! Becoming the leader, and committing.
//!
//! A commit is conditional on the position after the previous one. That makes it idempotent: if its
//! connection breaks, it is sent again, and at most one of the attempts takes effect.

use super::changes::{Changes, SYNCHRONOUS};
use super::connection::{Failure, Query};
use super::database::Database;
use super::hints::RowAddress;
use super::position::{self, ExpectedPosition, LIMITS, Position};
use super::schema::{self, Contents};
use super::{PostgresStore, requirements, table};
use crate::metadata::{Batch, Durability, Read};
use dfs_core::{Code, FsError, Result, Seq};
use rand::TryRng;
use std::borrow::Cow;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The timeout for creating the tables and for raising the epoch.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for indexing a large table.
const INDEX_TIMEOUT: Duration = Duration::from_hours(1);

impl PostgresStore {
    /// See [`MetaStore::raise_epoch`](crate::metadata::MetaStore::raise_epoch).
    pub(super) fn take_lead(&self) -> Result<u16> {
        let cookie_key = self.cookie_key().map_or_else(|| self.create_tables(), Ok)?;
        let position = self.run(|database| async move {
            let _writer = database.writer.lock().await;
            *database.expected.lock() = None;
            database.hints.answers.record(None);
            read_encoding(&database).await?;
            // An attempt that is sent again may raise the epoch twice, which is harmless.
            let raise = Query::new(format!(
                "UPDATE leader SET epoch = epoch + 1,
                   checksum_epoch = CASE WHEN checksum_epoch = epoch THEN epoch + 1 END
                 WHERE epoch < {}
                 RETURNING set_config('synchronous_commit', {SYNCHRONOUS}, true), {}",
                u16::MAX,
                position::COLUMNS
            ));
            let rows = database.query(&raise.within(SETUP_TIMEOUT)).await;
            let rows = rows.map_err(|failure| failure.into_error("raise the leader epoch"))?;
            let last = || FsError::new(Code::Overflow, "leader epoch 65535 was the last");
            Position::of(rows.first().ok_or_else(last)?)
        })?;
        let (confirmed, durable) = (position, position.seq);
        let expected =
            ExpectedPosition { confirmed, pending: None, durable, cookie_key, limits: [0; 2] };
        *self.database.expected.lock() = Some(expected);
        let limits = [self.number(LIMITS[0])?, self.number(LIMITS[1])?];
        let limits = limits.map(Option::unwrap_or_default);
        *self.database.expected.lock() = Some(ExpectedPosition { limits, ..expected });
        if !position.has_checksums {
            self.compute_checksums(position)?;
        }
        Ok(position.epoch)
    }

    /// Creates a new file system. This happens only when a server takes the lead, so that one which
    /// refuses an empty database leaves it empty for the dump that belongs there.
    fn create_tables(&self) -> Result<[u8; 16]> {
        let mut key = [0; 16];
        let random = rand::rngs::SysRng.try_fill_bytes(&mut key);
        random.map_err(|e| FsError::new(Code::Io, format!("cannot draw random numbers: {e}")))?;
        self.run(move |database| async move {
            let database = &*database;
            let created = database.retry(SETUP_TIMEOUT, |primary| async move {
                let connection = database.connect(primary).await?;
                match schema::inspect(&connection).await? {
                    Contents::Empty => {
                        connection
                            .execute(&(schema::LOCK.to_owned() + &schema::creation(&key)))
                            .await
                    }
                    // An earlier attempt has succeeded.
                    Contents::Ready { cookie_key, .. } if cookie_key == key => Ok(()),
                    _ => Err(Failure::Mismatch("another process has just created them".into())),
                }
            });
            created.await.map_err(|failure| failure.into_error("create the tables"))
        })?;
        Ok(*self.cookie_key.get_or_init(|| key))
    }

    /// See [`MetaStore::index_names`](crate::metadata::MetaStore::index_names). Even a `CREATE
    /// INDEX` that has nothing to do waits for a running `VACUUM`, and all commits wait behind it.
    pub(super) fn create_name_index(&self) -> Result<()> {
        self.run(|database| async move {
            let failed = |failure| database.failed("index the names", failure);
            let found = database.read(&Query::new(schema::HAS_NAME_INDEX)).await.map_err(failed)?;
            if found.iter().all(|row| row.get(0)) {
                return Ok(());
            }
            let create = Query::new(format!(
                "DO $$ BEGIN LOCK TABLE dentry IN SHARE MODE NOWAIT; {};
                 EXCEPTION WHEN lock_not_available THEN
                   RAISE 'the table dentry is locked, probably by VACUUM'; END $$",
                schema::NAME_INDEX
            ));
            let _writer = database.writer.lock().await;
            database.query(&create.within(INDEX_TIMEOUT)).await.map(drop).map_err(failed)
        })
    }

    /// Gives every row its checksum, after a leader that did not maintain them.
    fn compute_checksums(&self, position: Position) -> Result<()> {
        tracing::info!(inodes = position.inodes, "computing the checksums of the metadata rows");
        let snapshot = self.snapshot()?;
        for table in table::ALL {
            snapshot.pages(table, "", |rows| {
                let stale = rows.iter().filter(|row| table.verify(row).is_err());
                let mut changes = Changes::none();
                changes.put(table, stale.map(|row| table.values(row)));
                self.apply(position.epoch, None, changes, Durability::Relaxed)
            })?;
        }
        self.run(move |database| async move {
            let done = Query::new("UPDATE leader SET checksum_epoch = epoch WHERE epoch = $1");
            let done = database.query(&done.with(i64::from(position.epoch))).await;
            done.map(drop).map_err(|failure| database.failed("store the checksums", failure))
        })
    }

    /// See [`MetaStore::commit`](crate::metadata::MetaStore::commit).
    pub(super) fn commit_batch(
        &self,
        epoch: u16,
        seq: Seq,
        batch: &Batch,
        durability: Durability,
    ) -> Result<()> {
        let changes = Changes::of(&encodable(&self.database, batch), &self.database.hints)?;
        if let Some(expected) = &mut *self.database.expected.lock() {
            for (name, limit) in LIMITS.into_iter().zip(&mut expected.limits) {
                *limit = batch.numbers.get(name).map_or(*limit, |new| *new.max(limit));
            }
        }
        let applied = self.apply(epoch, Some(seq), changes, durability);
        self.database.hints.answers.record(applied.is_ok().then_some(batch));
        applied
    }

    /// See [`MetaStore::flush`](crate::metadata::MetaStore::flush).
    pub(super) fn flush_commits(&self) -> Result<()> {
        let expected = *self.database.expected.lock();
        match expected.filter(|expected| expected.durable != expected.confirmed.seq) {
            // A durable commit makes all earlier ones durable.
            Some(it) => self.apply(it.confirmed.epoch, None, Changes::none(), Durability::Strict),
            None => Ok(()),
        }
    }

    /// Takes the lock and uses the privileges that a commit needs on each table, and then rewrites
    /// the position durably, which also waits for synchronous standbys.
    pub(super) fn commit_nothing(&self) -> Result<()> {
        let parts = table::ALL.map(|table| {
            let name = table.name;
            format!(
                "insert_{name} AS (INSERT INTO {name} (checksum) SELECT 0 WHERE false),
                 update_{name} AS (UPDATE {name} SET checksum = checksum WHERE false),
                 delete_{name} AS (DELETE FROM {name} WHERE false)"
            )
        });
        let touch = Query::new(format!("WITH {} SELECT 1", parts.join(", ")));
        self.run(|database| async move {
            let done = database.query(&touch).await;
            done.map(drop).map_err(|failure| failure.into_error("commit"))
        })?;
        let expected = *self.database.expected.lock();
        let epoch = expected.map_or(0, |expected| expected.confirmed.epoch);
        self.apply(epoch, None, Changes::none(), Durability::Strict)
    }

    /// Commits `changes` as `seq`, or without moving the position.
    fn apply(
        &self,
        epoch: u16,
        seq: Option<Seq>,
        changes: Changes,
        durability: Durability,
    ) -> Result<()> {
        self.run(move |database| async move {
            let _writer = database.writer.lock().await;
            let from = match &mut *database.expected.lock() {
                Some(expected) if expected.confirmed.epoch == epoch => {
                    expected.pending = seq;
                    expected.confirmed
                }
                _ => {
                    let text = format!("cannot commit: leader epoch {epoch} is not current");
                    return Err(FsError::new(Code::StaleLeader, text));
                }
            };
            let seq = seq.unwrap_or(from.seq);
            let sent = send(&database, &from, seq, changes, durability).await;
            if let Some(expected) = &mut *database.expected.lock() {
                if let Ok(position) = sent {
                    expected.confirmed = position;
                    if durability == Durability::Strict {
                        expected.durable = seq;
                    }
                }
                // After a divergence it stays unknown whether the commit took effect.
                if !sent.as_ref().is_err_and(|error| error.code == Code::StaleLeader) {
                    expected.pending = None;
                }
            }
            sent.map(drop)
        })
    }
}

async fn read_encoding(database: &Database) -> Result<()> {
    let rows = database.query(&Query::new(requirements::ENCODING)).await;
    let rows = rows.map_err(|failure| failure.into_error("read the encoding"))?;
    let limited = rows.iter().find(|row| !row.get::<_, bool>(1));
    if let Some(encoding) = limited.map(|row| row.get::<_, &str>(0)) {
        tracing::warn!(encoding, "the database is not UTF8: client names are stored as ASCII");
    }
    database.is_ascii_only.store(limited.is_some(), Ordering::Relaxed);
    Ok(())
}

/// Replaces the characters for which the database might reject the whole commit. The description of
/// a session is the only text that comes from clients.
fn encodable<'a>(database: &Database, batch: &'a Batch) -> Cow<'a, Batch> {
    if batch.sessions.is_empty() || !database.is_ascii_only.load(Ordering::Relaxed) {
        return Cow::Borrowed(batch);
    }
    let mut batch = batch.clone();
    for row in batch.sessions.values_mut().flatten() {
        row.description = row.description.replace(|c: char| !c.is_ascii(), "?");
    }
    Cow::Owned(batch)
}

/// Returns the position after the commit.
async fn send(
    database: &Database,
    from: &Position,
    seq: Seq,
    mut changes: Changes,
    durability: Durability,
) -> Result<Position> {
    let keys = std::mem::take(&mut changes.keys);
    let mut sent = database.commit(&changes.fenced(from, from.epoch, seq, durability)).await;
    if matches!(sent, Err(Failure::Mismatch(_))) {
        // An attempt whose connection broke may have taken effect, but without reaching a
        // synchronous standby. Reading the position would not wait for the standby; a write does.
        let confirm =
            Changes::none().fenced(&Position { seq, ..*from }, from.epoch, seq, durability);
        sent = database.commit(&confirm).await.map_err(|_| {
            Failure::Mismatch(format!("commit {seq} was refused: the database has left {from}"))
        });
    }
    let rows = sent.map_err(|failure| database.failed(&format!("commit {seq}"), failure))?;
    let Some(row) = rows.first() else { return Ok(Position { seq, ..*from }) };
    database.hints.addresses.record(&keys, row.get(4));
    let (inodes, address) = (row.get::<_, i64>(2).cast_unsigned(), RowAddress::parse(row.get(3)));
    Ok(Position { seq, inodes, address, ..*from })
}
