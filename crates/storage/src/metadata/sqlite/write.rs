//! Commits, on the one write connection.

use super::schema::{self, Leader, kind_number, runs, stored};
use super::{SqliteStore, Transaction, counts, failed, read, records, snapshot, tables};
use crate::disk;
use crate::metadata::codec::stripe;
use crate::metadata::{Batch, Dentry, Durability, MetaStore, Recovered, Reference, Row};
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, OpId, Result, Seq, errno};
use rusqlite::{Connection, ffi, params};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};
use std::fs::File;
use std::path::Path;
use std::sync::atomic::Ordering;

/// The write connection and the durability it is set to.
pub(super) struct Writer {
    pub(super) conn: Connection,
    durability: Durability,
    /// The database. Dropped after `conn`, because closing it drops SQLite's locks.
    file: File,
}

impl Writer {
    /// Over a connection with `synchronous=FULL`.
    pub(super) fn new(conn: Connection, file: File) -> Writer {
        Writer { conn, durability: Durability::Strict, file }
    }

    /// The value of a numeric pragma.
    pub(super) fn number(&self, pragma: &str) -> rusqlite::Result<u64> {
        self.conn.pragma_query_value(None, pragma, |row| row.get(0)).map(i64::unsigned_abs)
    }

    /// The size of the database once its log is checkpointed.
    fn size(&self) -> Result<u64> {
        let number = |name| self.number(name).map_err(|e| failed("measure the database", &e));
        Ok(number("page_count")? * number("page_size")?)
    }

    /// Allocates the pages that a transaction adds. Without space for its checkpoint, the log could
    /// never be emptied, and so nothing could be deleted any more.
    fn allocate_from(&self, old_size: u64) -> Result<()> {
        let growth @ 1.. = self.size()?.saturating_sub(old_size) else { return Ok(()) };
        match retry_on_intr(|| fallocate(&self.file, FallocateFlags::KEEP_SIZE, old_size, growth)) {
            Err(Errno::NOSPC | Errno::DQUOT) => {
                Err(FsError::new(Code::NoSpace, "metadata store: cannot grow: the disk is full"))
            }
            // Not every file system can allocate, and SQLite reports a disk that fails.
            _ => Ok(()),
        }
    }

    fn set_durability(&mut self, durability: Durability) -> rusqlite::Result<()> {
        if self.durability == durability {
            return Ok(());
        }
        let level = match durability {
            Durability::Strict => "FULL",
            Durability::Relaxed => "NORMAL",
        };
        self.conn.pragma_update(None, "synchronous", level)?;
        self.durability = durability;
        Ok(())
    }
}

impl MetaStore for SqliteStore {
    fn epoch(&self) -> Result<u16> {
        Ok(Leader::read(&self.readers.acquire())?.epoch)
    }

    fn raise_epoch(&self) -> Result<u16> {
        self.write(Durability::Strict, |txn| {
            let fail = |e| failed("raise the leader epoch", &e);
            let leader = Leader::read(txn)?;
            let epoch = leader.epoch.checked_add(1).ok_or_else(|| {
                FsError::new(Code::Overflow, "metadata store: leader epoch 65535 was the last")
            })?;
            Leader { epoch, ..leader }.write(txn).map_err(fail)?;
            Ok(epoch)
        })
    }

    fn last_seq(&self) -> Result<Option<Seq>> {
        self.last_commit().map(Some)
    }

    fn recover(&self) -> Result<Recovered> {
        self.snapshot(read::recover)
    }

    fn inodes(&self) -> Result<u64> {
        Ok(Leader::read(&self.readers.acquire())?.inodes)
    }

    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()> {
        batch.check()?;
        self.write(durability, |txn| {
            let leader = Leader::read(txn)?;
            let now = leader.epoch;
            if now != epoch {
                let text = format!("commit {seq} has leader epoch {epoch}, expected {now}");
                return Err(FsError::new(Code::StaleLeader, text));
            }
            let leader = Leader { seq: leader.seq.max(seq.0), ..leader };
            apply(txn, leader, batch).map_err(|e| failed(&format!("commit {seq}"), &e))
        })
    }

    fn shrink(&self, at_least: u64) -> Result<()> {
        super::shrink::shrink(self, at_least)
    }

    fn index_names(&self) -> Result<()> {
        let failed = |e| failed("index the directory entries", &e);
        let indexes = "SELECT count(*) FROM sqlite_schema WHERE name = 'named'";
        let made: u32 =
            self.readers.acquire().query_row(indexes, (), |row| row.get(0)).map_err(failed)?;
        if made > 0 {
            return Ok(());
        }
        self.write(Durability::Strict, |txn| {
            let made = txn.execute("CREATE INDEX IF NOT EXISTS named ON dentry (ino)", ());
            made.map(drop).map_err(failed)
        })
    }

    fn flush(&self) -> Result<()> {
        let log = self.syncing.lock();
        self.check_usable()?;
        // Cleared before the sync, so that a later commit requests another one.
        if !self.unsynced.swap(false, Ordering::AcqRel) {
            return Ok(());
        }
        log.sync_data().map_err(|e| {
            self.broken.store(true, Ordering::Release);
            disk::failed("sync the log of the metadata store", &e)
        })
    }

    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        read::each_object(self, each)
    }

    fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
        counts::get(self, names)
    }

    fn xattrs_named(&self, name: &[u8], first: Ino, limit: usize) -> Result<Vec<(Ino, Vec<u8>)>> {
        read::xattrs_named(self, name, first, limit)
    }

    fn garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, RefCount)>> {
        counts::garbage(self, after, limit)
    }

    fn each_reference(&self, each: &mut dyn FnMut(Reference)) -> Result<()> {
        counts::each_reference(self, each)
    }

    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()> {
        read::each_name(self, each)
    }

    fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
        snapshot::each_row(self, each)
    }

    fn local_bytes(&self) -> Result<u64> {
        snapshot::used_bytes(self)
    }

    fn copy_to(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        snapshot::copy(self, path, each)
    }
}

impl SqliteStore {
    /// Runs `change` in a transaction and commits it; on a failure nothing of it is visible.
    pub(super) fn write<T>(
        &self,
        durability: Durability,
        change: impl Fn(&Connection) -> Result<T>,
    ) -> Result<T> {
        let mut writer = self.writer.lock();
        self.check_usable()?;
        let mut is_repeated = false;
        loop {
            let full = match self.write_with(&mut writer, durability, &change) {
                Err(error) if is_full(&writer.conn, &error) => error,
                written => return written,
            };
            // The log grows during a long read, and SQLite checkpoints only after a commit.
            let is_emptied = super::shrink::empty_log(&writer.conn).unwrap_or_else(|error| {
                let error = self.write_failed("empty the log", &error);
                tracing::debug!(%error, "the disk stays full");
                false
            });
            // A sync can fail for lack of space too, and then nothing may be written any more.
            if !is_emptied || is_repeated || self.check_usable().is_err() {
                return Err(FsError::new(Code::NoSpace, full.message));
            }
            is_repeated = true;
        }
    }

    /// Converts the error of a write. A failed sync stops the store: what is on disk is unknown.
    pub(super) fn write_failed(&self, attempt: &str, error: &rusqlite::Error) -> FsError {
        self.broken.fetch_or(is_failed_sync(error), Ordering::Release);
        failed(attempt, error)
    }

    fn write_with<T>(
        &self,
        writer: &mut Writer,
        durability: Durability,
        change: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<T> {
        writer.set_durability(durability).map_err(|e| failed("set the durability", &e))?;
        let txn = Transaction::begin(&writer.conn, "BEGIN IMMEDIATE")
            .map_err(|e| failed("start a transaction", &e))?;
        let old_size = writer.size()?;
        let result = change(txn.conn)?;
        writer.allocate_from(old_size)?;
        txn.commit().map_err(|e| self.write_failed("commit", &e))?;
        if durability == Durability::Relaxed {
            self.unsynced.store(true, Ordering::Release);
        }
        Ok(result)
    }
}

/// SQLite recognizes a full disk, but reports an exceeded quota as an I/O error.
fn is_full(conn: &Connection, error: &FsError) -> bool {
    error.code == Code::NoSpace
        || error.code == Code::Io && errno::code_of(last_errno(conn)) == Code::QuotaExceeded
}

/// The errno of the last failed file operation.
#[allow(unsafe_code)]
fn last_errno(conn: &Connection) -> i32 {
    // SAFETY: the handle belongs to an open connection that no other thread is using.
    unsafe { ffi::sqlite3_system_errno(conn.handle()) }
}

fn is_failed_sync(err: &rusqlite::Error) -> bool {
    let rusqlite::Error::SqliteFailure(e, _) = err else { return false };
    matches!(e.extended_code, ffi::SQLITE_IOERR_FSYNC | ffi::SQLITE_IOERR_DIR_FSYNC)
}

/// Writes rows first and deletes session state afterwards, so the deletions cover new rows too.
fn apply(txn: &Connection, leader: Leader, batch: &Batch) -> rusqlite::Result<()> {
    let more_inodes = put_inodes(txn, batch)?;
    put_dentries(txn, batch)?;
    put_xattrs(txn, batch)?;
    put_stripes(txn, batch)?;
    counts::put(txn, batch)?;
    records::put(txn, batch)?;
    put_sessions(txn, batch)?;
    put_answers(txn, batch)?;
    forget(txn, batch)?;
    put_numbers(txn, batch)?;
    Leader { inodes: leader.inodes.saturating_add_signed(more_inodes), ..leader }.write(txn)
}

/// Returns by how much the number of inodes grows.
fn put_inodes(txn: &Connection, batch: &Batch) -> rusqlite::Result<i64> {
    let mut set = txn.prepare_cached(schema::INODE_SET)?;
    let mut add = txn.prepare_cached(schema::INODE_ADD)?;
    let mut delete = txn.prepare_cached("DELETE FROM inode WHERE ino = ?1")?;
    let mut more = 0;
    for (ino, row) in &batch.inodes {
        match row {
            // Update, then insert: an upsert would not report which of the two it did.
            Some(inode) => {
                if schema::put_inode(&mut set, *ino, inode)? == 0 {
                    schema::put_inode(&mut add, *ino, inode)?;
                    more += 1;
                }
            }
            None => more -= delete.execute([stored(ino.0)])?.cast_signed() as i64,
        }
    }
    Ok(more)
}

fn put_dentries(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.dentries.is_empty() {
        return Ok(());
    }
    let mut put = txn.prepare_cached("REPLACE INTO dentry VALUES (?1, ?2, ?3, ?4, ?5, ?6)")?;
    let mut delete = txn.prepare_cached("DELETE FROM dentry WHERE dir = ?1 AND cookie = ?2")?;
    for ((dir, cookie), row) in &batch.dentries {
        let (dir, cookie) = (stored(dir.0), stored(*cookie));
        match row {
            Some(d) => tables::DENTRY.put(
                &mut put,
                params![dir, cookie, d.name.as_bytes(), stored(d.ino.0), kind_number(d.kind)],
            )?,
            None => delete.execute((dir, cookie))?,
        };
    }
    Ok(())
}

fn put_xattrs(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.xattrs.is_empty() {
        return Ok(());
    }
    let mut put = txn.prepare_cached("REPLACE INTO xattr VALUES (?1, ?2, ?3, ?4)")?;
    let mut delete = txn.prepare_cached("DELETE FROM xattr WHERE ino = ?1 AND name = ?2")?;
    for ((ino, name), value) in &batch.xattrs {
        match value {
            Some(value) => tables::XATTR.put(&mut put, params![stored(ino.0), name, value])?,
            None => delete.execute((stored(ino.0), name))?,
        };
    }
    Ok(())
}

fn put_stripes(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.stripes.is_empty() {
        return Ok(());
    }
    let mut put = txn.prepare_cached(
        "INSERT INTO stripe VALUES (?1, ?2, ?3, ?4, ?5)
         ON CONFLICT (ino, idx) DO UPDATE SET objects = ?3, extents = ?4, sum = ?5",
    )?;
    let mut delete = txn.prepare_cached("DELETE FROM stripe WHERE ino = ?1 AND idx = ?2")?;
    for ((ino, index), row) in &batch.stripes {
        let (ino, index) = (stored(ino.0), stored(*index));
        match row {
            Some(row) => {
                let objects = stripe::objects(row).count() as i64;
                tables::STRIPE.put(&mut put, params![ino, index, objects, stripe::encode(row)])?
            }
            None => delete.execute((ino, index))?,
        };
    }
    Ok(())
}

fn put_sessions(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.sessions.is_empty() && batch.lost.is_empty() {
        return Ok(());
    }
    let mut put =
        txn.prepare_cached("REPLACE INTO session VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)")?;
    let mut delete = txn.prepare_cached("DELETE FROM session WHERE sid = ?1")?;
    for (sid, row) in &batch.sessions {
        let sid = stored(sid.0);
        match row {
            Some(s) => {
                let (epoch, floor) = (stored(s.epoch), stored(s.floor));
                let (uuid, verifier, text) = (&s.uuid, &s.verifier, &s.description);
                tables::SESSION
                    .put(&mut put, params![sid, epoch, uuid, verifier, text, floor, s.absent])?
            }
            None => delete.execute([sid])?,
        };
    }
    let mut lose = txn.prepare_cached("REPLACE INTO lost VALUES (?1, ?2, ?3, ?4, ?5)")?;
    for row in &batch.lost {
        let (locks, fence) = (row.fence.is_none(), row.fence.unwrap_or_default());
        let columns = params![stored(row.sid.0), stored(row.ino.0), locks, stored(fence.0)];
        tables::LOST.put(&mut lose, columns)?;
    }
    Ok(())
}

fn put_answers(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    let mut put = txn.prepare_cached("REPLACE INTO answer VALUES (?1, ?2, ?3, ?4)")?;
    for ((sid, op), answer) in &batch.answers {
        tables::ANSWER.put(&mut put, params![stored(sid.0), stored(op.0), answer])?;
    }
    Ok(())
}

fn forget(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.answers_done.is_empty() && batch.forget_sessions.is_empty() {
        return Ok(());
    }
    let mut done =
        txn.prepare_cached("DELETE FROM answer WHERE sid = ?1 AND op BETWEEN ?2 AND ?3")?;
    for (sid, OpId(first_kept)) in &batch.answers_done {
        let Some(last) = first_kept.checked_sub(1) else { continue };
        for (first, last) in runs(0, last) {
            done.execute((stored(sid.0), first, last))?;
        }
    }
    let mut answers = txn.prepare_cached("DELETE FROM answer WHERE sid = ?1")?;
    let mut lost = txn.prepare_cached("DELETE FROM lost WHERE sid = ?1")?;
    for sid in &batch.forget_sessions {
        answers.execute([stored(sid.0)])?;
        lost.execute([stored(sid.0)])?;
    }
    Ok(())
}

fn put_numbers(txn: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if batch.numbers.is_empty() {
        return Ok(());
    }
    let mut put = txn.prepare_cached("REPLACE INTO number VALUES (?1, ?2, ?3)")?;
    for (name, number) in &batch.numbers {
        tables::NUMBER.put(&mut put, params![name, stored(*number)])?;
    }
    Ok(())
}
