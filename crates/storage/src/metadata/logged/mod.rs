//! A write-ahead log in front of a store (`docs/internals/design/durability.md`). A commit appends
//! a log record and keeps its rows in memory; a background thread applies many commits to the store
//! at a time.
//!
//! The log is authoritative and the store lags behind it. Every read overlays the unapplied rows on
//! the store. Opening the store replays the log first.
//!
//! * A strict commit returns once its record is synced. A relaxed commit returns once it is
//!   written, and then survives a process crash.
//! * Rows are applied only after their records are synced, so the store is never ahead of the log.
//! * A log file is reused only after the store has synced everything that the file held.
//! * The store records whether the log is in use and which generations it holds (`recovery.rs`).
//! * A record replaces or deletes a row, or replaces a range of it, so in-order replay is
//!   idempotent.
//!
//! Lock order: `applying`, `log`, `state`.

#[cfg(test)]
mod corruption_tests;
mod format;
mod recovery;
mod segment;
mod space_limit;
#[cfg(test)]
mod tests;

use super::{Batch, Durability, MetaStore, Overlay, Read, Recovered, codec};
use super::{Dentry, Inode, Record, Reference, Row, Stripe};
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, OpId, Result, Seq, SessionId};
use parking_lot::{Condvar, Mutex, RwLock};
use recovery::Position;
pub(super) use recovery::{IS_OPEN, POSITION, loss, salvage};
use segment::Log;
pub(super) use segment::paths;
use space_limit::SpaceLimit;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Maximum delay before rows are applied to the store.
const APPLY_WITHIN: Duration = Duration::from_secs(1);
/// Log size at which rows are applied immediately.
pub(super) const APPLY_BYTES: u64 = 4 * 1024 * 1024;
/// Delay before retrying after the store rejected the rows.
const RETRY: Duration = Duration::from_secs(1);

/// A store with a write-ahead log in front of it. Dropping it applies all pending rows.
pub struct LoggedStore<S: MetaStore + 'static> {
    shared: Arc<Shared<S>>,
    thread: Option<JoinHandle<()>>,
}

struct Shared<S> {
    store: S,
    space: SpaceLimit,
    /// Held while rows are applied to the store.
    applying: Mutex<()>,
    log: Mutex<Log>,
    state: RwLock<State>,
    pending: Mutex<PendingWork>,
    wake: Condvar,
    /// A write or sync has failed, so the on-disk state is unknown (fsync(2), "EIO").
    broken: AtomicBool,
}

/// The rows that are overlaid on the store.
struct State {
    epoch: u16,
    /// Rows being applied to the store, and the sequence number of their last commit.
    in_flight: Option<Arc<(Seq, Batch)>>,
    /// Rows of later commits.
    fresh: Batch,
    last: Seq,
}

impl State {
    /// The latest row of a stripe, if it is in the overlay.
    fn stripe(&self, of: &(Ino, u64)) -> Option<&Stripe> {
        let in_flight = || self.in_flight.as_deref()?.1.stripes.get(of);
        self.fresh.stripes.get(of).or_else(in_flight)?.as_ref()
    }

    /// The change of a reference count, if it is in the overlay.
    fn count(&self, name: &ObjectName) -> Option<Option<RefCount>> {
        let in_flight = || self.in_flight.as_deref()?.1.counts.get(name);
        self.fresh.counts.get(name).or_else(in_flight).copied()
    }
}

/// Pending work for the background thread.
#[derive(Default)]
struct PendingWork {
    /// When the oldest pending rows were committed.
    rows_since: Option<Instant>,
    now: bool,
    closed: bool,
}

impl PendingWork {
    /// Records that all pending rows are being applied.
    fn done(&mut self) {
        (self.rows_since, self.now) = (None, false);
    }
}

impl<S: MetaStore + 'static> LoggedStore<S> {
    /// Opens the log next to `base` and replays it into the store. Each of the two files of a new
    /// log is preallocated to `room` bytes.
    pub fn open(store: S, base: &Path, room: u64) -> Result<LoggedStore<S>> {
        let log = Log::open(base, room, recovery::recover(&store, base)?)?;
        let epoch = store.epoch()?;
        let state = State { epoch, in_flight: None, fresh: Batch::default(), last: Seq(0) };
        let shared = Arc::new(Shared {
            store,
            space: SpaceLimit::for_log(base),
            applying: Mutex::default(),
            log: Mutex::new(log),
            state: RwLock::new(state),
            pending: Mutex::default(),
            wake: Condvar::new(),
            broken: AtomicBool::new(false),
        });
        let worker = Arc::clone(&shared);
        let thread =
            std::thread::Builder::new().name("metadata".into()).spawn(move || worker.run());
        let failed = |e| FsError::new(Code::Io, format!("cannot start a thread: {e}"));
        Ok(LoggedStore { shared, thread: Some(thread.map_err(failed)?) })
    }
}

impl<S: MetaStore + 'static> Drop for LoggedStore<S> {
    fn drop(&mut self) {
        self.shared.pending.lock().closed = true;
        self.shared.wake.notify_one();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the metadata store thread panicked");
        }
    }
}

impl<S: MetaStore> Shared<S> {
    fn check_usable(&self) -> Result<()> {
        match self.broken.load(Ordering::Acquire) {
            true => Err(FsError::new(Code::Io, "metadata store: stopped after a failed write")),
            false => Ok(()),
        }
    }

    /// Marks the store as broken, except after `NoSpace`, which leaves the disk contents intact.
    fn broken_by(&self, error: FsError) -> FsError {
        if error.code != Code::NoSpace {
            self.broken.store(true, Ordering::Release);
        }
        error
    }

    fn sync(&self, log: &mut Log) -> Result<()> {
        log.sync().inspect_err(|_| self.broken.store(true, Ordering::Release))
    }

    /// Takes the log into use. Until then its files are unchanged, so a start that is refused for
    /// another reason destroys nothing.
    fn open_log(&self, log: &mut Log) -> Result<()> {
        if log.is_open {
            return Ok(());
        }
        let after = recovery::resume_after(&self.store, log.generation())?;
        log.restart(after).map_err(|error| self.broken_by(error))?;
        let saved = position(log).save(&self.store, self.state.read().epoch);
        saved.map_err(|error| self.broken_by(error))?;
        log.is_open = true;
        Ok(())
    }

    /// Reads the store through the overlay.
    fn read<T>(&self, read: impl FnOnce(&dyn Read) -> Result<T>) -> Result<T> {
        let state = self.state.read();
        match state.in_flight.as_deref() {
            None => read(&Overlay { store: &self.store, batch: &state.fresh }),
            Some((_, batch)) => {
                let below = Overlay { store: &self.store, batch };
                read(&Overlay { store: &below, batch: &state.fresh })
            }
        }
    }

    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()> {
        batch.check()?;
        let (mut log, now, record) = loop {
            let (log, state) = (self.log.lock(), self.state.read());
            if state.fresh.is_empty()
                || self.space.may_grow(log.len()) && state.fresh.can_append(batch)
            {
                let record = codec::encode(seq, batch, |of| state.stripe(of));
                let is_alone = state.fresh.is_empty() && state.in_flight.is_none();
                if is_alone || self.space.is_minor(record.len() as u64) {
                    break (log, state.epoch, record);
                }
            }
            drop((state, log));
            self.apply()?;
        };
        self.check_usable()?;
        if now != epoch {
            let text = format!("commit {seq} has leader epoch {epoch}, expected {now}");
            return Err(FsError::new(Code::StaleLeader, text));
        }
        self.space.check_record(record.len() as u64)?;
        self.open_log(&mut log)?;
        let strict = durability == Durability::Strict;
        log.append(&record, strict).map_err(|error| self.broken_by(error))?;
        if strict {
            self.sync(&mut log)?;
        }
        let mut state = self.state.write();
        state.fresh.append(batch.clone());
        state.fresh.prune(batch.answers_done.keys().chain(&batch.forget_sessions));
        state.last = seq;
        drop(state);
        self.notify_rows(log.len() > APPLY_BYTES);
        Ok(())
    }

    /// Notifies the thread of pending rows. It is woken again only if there are `many`.
    fn notify_rows(&self, many: bool) {
        let mut pending = self.pending.lock();
        let must_wake = pending.rows_since.is_none() || many && !pending.now;
        pending.rows_since.get_or_insert_with(Instant::now);
        pending.now |= many;
        drop(pending);
        if must_wake {
            self.wake.notify_one();
        }
    }

    /// Applies everything committed so far to the store.
    fn apply(&self) -> Result<()> {
        let _alone = self.applying.lock();
        self.check_usable()?;
        // Retry the rows of a failed attempt first.
        if self.state.write().in_flight.is_some() {
            self.finish()?;
        }
        {
            let mut log = self.log.lock();
            // The next commit must wake the thread again.
            self.pending.lock().done();
            if self.state.write().fresh.is_empty() {
                return Ok(());
            }
            self.sync(&mut log)?;
            log.switch_file().map_err(|error| self.broken_by(error))?;
            let mut state = self.state.write();
            let mut rows = std::mem::take(&mut state.fresh);
            position(&log).add_to(&mut rows);
            state.in_flight = Some(Arc::new((state.last, rows)));
        }
        self.finish()
    }

    /// Counts the inodes without a write, so that status and health work on a full disk.
    fn count_inodes_unapplied(&self) -> Result<u64> {
        let _alone = self.applying.lock();
        let state = self.state.read();
        let layers = state.in_flight.iter().map(|rows| &rows.1).chain([&state.fresh]);
        let mut changed = std::collections::BTreeMap::new();
        changed.extend(layers.flat_map(|it| &it.inodes).map(|(ino, row)| (*ino, row.is_some())));
        drop(state);
        changed.into_iter().try_fold(self.store.inodes()?, |count, (ino, exists)| {
            let existed = self.store.inode(ino)?.is_some();
            Ok((count + u64::from(exists)).saturating_sub(existed.into()))
        })
    }

    /// Applies all rows and closes the log, so that the store is complete without it.
    fn close_log(&self) -> Result<()> {
        self.apply()?;
        let mut log = self.log.lock();
        let state = self.state.read();
        if !log.is_open || !state.fresh.is_empty() || state.in_flight.is_some() {
            // Nothing was ever logged, or commits are still arriving.
            return self.sync(&mut log);
        }
        let last = log.generation();
        let closed = Position::closed(last + 1).save(&self.store, state.epoch);
        closed.map_err(|error| self.broken_by(error))?;
        log.is_open = false;
        log.restart(last).map_err(|error| self.broken_by(error))
    }

    /// Writes the in-flight rows to the store. The caller holds `applying`.
    fn finish(&self) -> Result<()> {
        let (epoch, rows) = {
            let state = self.state.write();
            (state.epoch, state.in_flight.clone())
        };
        if let Some(rows) = rows {
            let (seq, batch) = &*rows;
            self.store.commit(epoch, *seq, batch, Durability::Relaxed)?;
            self.store.flush()?;
        }
        self.state.write().in_flight = None;
        Ok(())
    }

    /// The main loop of the background thread.
    fn run(&self) {
        loop {
            let closed = self.wait();
            let applied = if closed { self.close_log() } else { self.apply() };
            if let Err(error) = &applied {
                tracing::error!(%error, "cannot apply the log to the metadata store");
            }
            if closed {
                return;
            }
            if applied.is_err() {
                self.pause();
            }
        }
    }

    /// Waits until rows are due. Returns true on shutdown.
    fn wait(&self) -> bool {
        let mut pending = self.pending.lock();
        loop {
            if pending.closed || pending.now {
                return pending.closed;
            }
            match pending.rows_since {
                None => self.wake.wait(&mut pending),
                Some(since) => {
                    let left = APPLY_WITHIN.saturating_sub(since.elapsed());
                    if left.is_zero() {
                        return false;
                    }
                    self.wake.wait_for(&mut pending, left);
                }
            }
        }
    }

    /// Sleeps after a failure, until the retry is due or the store shuts down.
    fn pause(&self) {
        let mut pending = self.pending.lock();
        self.wake.wait_while_for(&mut pending, |pending| !pending.closed, RETRY);
        pending.now = true;
    }
}

/// The position of a store that holds everything before the present file of the log.
fn position(log: &Log) -> Position {
    Position { next: log.generation(), is_open: true, file_len: log.file_len() }
}

impl<S: MetaStore + 'static> Read for LoggedStore<S> {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        self.shared.read(|view| view.inode(ino))
    }

    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        self.shared.read(|view| view.dentries(dir, first, last, limit))
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        self.shared.read(|view| view.names_of(ino))
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.shared.read(|view| view.xattrs(ino))
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        self.shared.read(|view| view.stripes(ino, first, last))
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        self.shared.read(|view| view.answer(sid, op))
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.shared.read(|view| view.number(name))
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        self.shared.read(|view| view.records(from, to, limit))
    }
}

impl<S: MetaStore + 'static> MetaStore for LoggedStore<S> {
    fn epoch(&self) -> Result<u16> {
        Ok(self.shared.state.write().epoch)
    }

    fn raise_epoch(&self) -> Result<u16> {
        self.shared.apply()?;
        self.shared.open_log(&mut self.shared.log.lock())?;
        let mut state = self.shared.state.write();
        state.epoch = self.shared.store.raise_epoch()?;
        Ok(state.epoch)
    }

    fn last_seq(&self) -> Result<Option<Seq>> {
        self.shared.apply()?;
        self.shared.store.last_seq()
    }

    fn recover(&self) -> Result<Recovered> {
        self.shared.apply()?;
        self.shared.store.recover()
    }

    fn inodes(&self) -> Result<u64> {
        match self.shared.apply() {
            Err(error) if error.code == Code::NoSpace => self.shared.count_inodes_unapplied(),
            applied => applied.and_then(|()| self.shared.store.inodes()),
        }
    }

    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()> {
        self.shared.commit(epoch, seq, batch, durability)
    }

    fn flush(&self) -> Result<()> {
        let mut log = self.shared.log.lock();
        self.shared.check_usable()?;
        self.shared.sync(&mut log)
    }

    fn finish(&self) -> Result<()> {
        self.shared.close_log()
    }

    fn shrink(&self, at_least: u64) -> Result<()> {
        self.shared.apply()?;
        self.shared.store.shrink(at_least)
    }

    fn index_names(&self) -> Result<()> {
        self.shared.store.index_names()
    }

    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.shared.apply()?;
        self.shared.store.each_object(each)
    }

    fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
        let state = self.shared.state.read();
        let stored = self.shared.store.counts(names)?;
        Ok(names
            .iter()
            .zip(stored)
            .map(|(name, stored)| state.count(name).unwrap_or(stored))
            .collect())
    }

    fn xattrs_named(&self, name: &[u8], first: Ino, limit: usize) -> Result<Vec<(Ino, Vec<u8>)>> {
        self.shared.apply()?;
        self.shared.store.xattrs_named(name, first, limit)
    }

    fn garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, RefCount)>> {
        self.shared.apply()?;
        self.shared.store.garbage(after, limit)
    }

    fn each_reference(&self, each: &mut dyn FnMut(Reference)) -> Result<()> {
        self.shared.apply()?;
        self.shared.store.each_reference(each)
    }

    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()> {
        self.shared.apply()?;
        self.shared.store.each_name(each)
    }

    fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
        self.shared.apply()?;
        self.shared.store.each_row(each)
    }

    fn local_bytes(&self) -> Result<u64> {
        self.shared.store.local_bytes()
    }

    fn copy_to(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.shared.apply()?;
        self.shared.store.copy_to(path, each)
    }
}
