//! The metadata in PostgreSQL, where a standby name server can take it over
//! (`docs/admin/postgresql.md`).
//!
//! The rows are those of the SQLite store; the attributes of an inode are one value
//! (`codec/attr.rs`). Invariants:
//!
//! * Every statement of a leader checks the [position](position) of the database. After a mismatch
//!   the store never serves again: its owner must discard all cached state and start over.
//! * A call waits while the database is unreachable. It never fails with an unknown outcome, except
//!   with `StaleLeader` or while the process stops.
//! * All sockets belong to one thread of the store. A caller on a multi-threaded runtime hands its
//!   other tasks to another thread while it waits.

mod address;
mod changes;
mod connection;
mod database;
mod hints;
mod locate;
mod monitor;
mod password;
mod position;
mod read;
mod requirements;
mod schema;
mod session;
mod snapshot;
mod standbys;
mod table;
mod tls;
mod transfer;
mod write;

pub use address::{PostgresUrl, redact};
pub use database::Divergence;
pub use standbys::Standbys;

use super::codec::{past, stripe};
use super::{Batch, Dentry, Durability, MetaStore, Recovered, Reference, Row, Stripe};
use address::Address;
use connection::Failure;
use database::{Database, Primary, State};
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Ino, Result, Seq};
use locate::{SEARCH_PAUSE, WaitLog, WritableServer};
use position::Position;
use schema::Contents;
use snapshot::Snapshot;
use std::path::Path;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// A metadata store in a PostgreSQL database.
pub struct PostgresStore {
    database: Arc<Database>,
    /// Unset while the database has no tables.
    cookie_key: OnceLock<[u8; 16]>,
    thread: IoThread,
}

/// Controls a [`PostgresStore`] after a name server has taken ownership of it.
#[derive(Clone)]
pub struct PostgresControl {
    database: Arc<Database>,
    runtime: Handle,
}

impl PostgresStore {
    /// Connects to the writable server of a libpq connection string. Tables are created only by
    /// [`MetaStore::raise_epoch`]. Fails with `Invalid` (a bad string), `Unavailable`,
    /// `NotSupported` (a newer format) or `Io` (a rejected login).
    pub fn open(url: impl Into<PostgresUrl>) -> Result<PostgresStore> {
        PostgresStore::connect(&url.into(), Opening::Once)
    }

    /// As [`open`](PostgresStore::open), but waits for as long as the database is unavailable.
    pub fn open_when_available(url: impl Into<PostgresUrl>) -> Result<PostgresStore> {
        PostgresStore::connect(&url.into(), Opening::WhenAvailable)
    }

    /// As [`open_when_available`](PostgresStore::open_when_available). Also fails with `Invalid` if
    /// the encoding of the database or the privileges of the role do not suffice for a leader.
    #[doc(hidden)]
    pub fn open_to_lead(url: impl Into<PostgresUrl>) -> Result<PostgresStore> {
        PostgresStore::connect(&url.into(), Opening::ToLead)
    }

    /// Fails if [`open_to_lead`](PostgresStore::open_to_lead) would fail or wait now. It logs in
    /// again, because open connections outlast a change of the password or certificate.
    #[doc(hidden)]
    pub fn check_can_lead(&self) -> Result<()> {
        self.run(|database| async move {
            let found = Box::pin(contact(&database.address, Opening::ToLead, |_| true)).await;
            found.map(drop).map_err(|failure| failure.into_error("open the metadata"))
        })
    }

    fn connect(url: &PostgresUrl, opening: Opening) -> Result<PostgresStore> {
        let mut address = Address::parse(&url.text, |name| std::env::var(name).ok())?;
        address.is_confidential = url.is_confidential;
        tls::Mode::of(&address)?;
        let thread = IoThread::start()?;
        let (address, found, standbys) = thread.wait(async move {
            let found = first_contact(&address, opening).await;
            let found = found.map_err(|failure| failure.into_error("open the metadata"))?;
            let standbys = locate::with_timeout(Standbys::read(&found.connection, &address)).await;
            Ok((address, found, standbys.unwrap_or_default()))
        })?;
        let primary = Primary { endpoint: found.endpoint, generation: 0 };
        let database = Arc::new(Database::new(address, primary, found.connection.is_direct()));
        *database.standbys.lock() = match standbys {
            Standbys::Disconnected if found.has_standby => Standbys::Asynchronous,
            standbys => standbys,
        };
        let monitor = monitor::run(database.clone(), primary, found.connection);
        dfs_threads::spawn_on(&thread.handle, monitor);
        let cookie_key = match found.contents {
            Contents::Ready { cookie_key, .. } => cookie_key.into(),
            _ => OnceLock::new(),
        };
        Ok(PostgresStore { database, cookie_key, thread })
    }

    /// The handle for the process that owns this store.
    pub fn control(&self) -> PostgresControl {
        PostgresControl { database: self.database.clone(), runtime: self.thread.handle.clone() }
    }

    /// The key of the file system, if there was one when this store was opened or began to lead.
    pub fn cookie_key(&self) -> Option<[u8; 16]> {
        self.cookie_key.get().copied()
    }

    /// Runs `work` on the thread of the store and waits for it.
    fn run<T, F>(&self, work: impl FnOnce(Arc<Database>) -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        self.thread.wait(work(self.database.clone()))
    }
}

/// What opening a store waits for and checks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Opening {
    Once,
    WhenAvailable,
    ToLead,
}

/// One attempt to find a server with all tables or none. `is_expected` is that of `locate`.
async fn contact(
    address: &Address,
    opening: Opening,
    is_expected: fn(&Position) -> bool,
) -> Result<WritableServer, Failure> {
    let found = locate::locate(address, is_expected).await?;
    if matches!(found.contents, Contents::Incomplete(_)) {
        return Err(locate::incomplete(&found.contents));
    }
    if opening == Opening::ToLead {
        let check = Box::pin(requirements::check(&found.connection, &found.contents));
        locate::with_timeout(check).await?;
    }
    Ok(found)
}

async fn first_contact(address: &Address, opening: Opening) -> Result<WritableServer, Failure> {
    let mut log = WaitLog::default();
    loop {
        let failure = match contact(address, opening, |_| false).await {
            Ok(found) => return Ok(found),
            Err(failure) => failure,
        };
        if opening == Opening::Once || matches!(failure, Failure::Permanent(_)) {
            return Err(failure);
        }
        log.waiting(&failure);
        tokio::time::sleep(SEARCH_PAUSE).await;
    }
}

impl PostgresControl {
    /// Returns when the store has stopped serving and the database is ready for the next leader.
    pub async fn diverged(&self) -> Divergence {
        let mut state = self.database.state.subscribe();
        loop {
            if let State::Ended(divergence) = *state.borrow_and_update() {
                return divergence;
            }
            // Cannot fail: `self` owns the sender.
            let _ = state.changed().await;
        }
    }

    /// Whether the database answers.
    #[doc(hidden)]
    pub fn is_reachable(&self) -> bool {
        !matches!(*self.database.state.borrow(), State::Unreachable(_))
    }

    /// Makes all calls fail after `delay`, so that an outage cannot keep the process from stopping.
    pub fn close_after(&self, delay: Duration) {
        let database = self.database.clone();
        dfs_threads::spawn_on(&self.runtime, async move {
            tokio::time::sleep(delay).await;
            database.enter(State::Closed);
        });
    }
}

/// The thread that drives the connections of a store.
struct IoThread {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl IoThread {
    fn start() -> Result<IoThread> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("postgresql").enable_all().build();
        let runtime = runtime.map_err(|e| crate::disk::failed("start a thread", &e))?;
        Ok(IoThread { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (sender, result) = mpsc::sync_channel(1);
        dfs_threads::spawn_on(&self.handle, async move { drop(sender.send(work.await)) });
        let wait = || result.recv().unwrap_or_else(|_| Err(database::stopping()));
        match Handle::try_current().map(|caller| caller.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(wait),
            _ => wait(),
        }
    }
}

impl Drop for IoThread {
    fn drop(&mut self) {
        // An ordinary drop blocks, which panics inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl MetaStore for PostgresStore {
    fn check_available(&self) -> Result<()> {
        self.database.check_available()
    }

    fn standbys(&self) -> Standbys {
        *self.database.standbys.lock()
    }

    fn epoch(&self) -> Result<u16> {
        Ok(self.position()?.map_or(0, |position| position.epoch))
    }

    fn raise_epoch(&self) -> Result<u16> {
        self.take_lead()
    }

    fn last_seq(&self) -> Result<Option<Seq>> {
        self.last_commit().map(Some)
    }

    fn recover(&self) -> Result<Recovered> {
        self.recovered()
    }

    fn inodes(&self) -> Result<u64> {
        Ok(self.position()?.map_or(0, |position| position.inodes))
    }

    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()> {
        self.commit_batch(epoch, seq, batch, durability)
    }

    fn flush(&self) -> Result<()> {
        self.flush_commits()
    }

    fn probe_commit(&self) -> Result<()> {
        self.commit_nothing()
    }

    fn index_names(&self) -> Result<()> {
        self.create_name_index()
    }

    fn first_stripes(&self, inos: &[Ino]) -> Result<Vec<Option<Stripe>>> {
        self.read_first_stripes(inos)
    }

    fn rows_about(&self, inos: &[Ino]) -> Result<Batch> {
        self.read_rows_about(inos)
    }

    fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>> {
        self.read_counts(names)
    }

    fn xattrs_named(&self, name: &[u8], first: Ino, limit: usize) -> Result<Vec<(Ino, Vec<u8>)>> {
        self.read_xattrs_named(name, first, limit)
    }

    fn garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, RefCount)>> {
        self.read_garbage(after, limit)
    }

    fn each_reference(&self, each: &mut dyn FnMut(Reference)) -> Result<()> {
        let snapshot = self.snapshot()?;
        objects_in(&snapshot, &mut |name| each(Reference::Extent(name)))?;
        snapshot.rows(&table::OBJECT, "", |row| {
            table::count_of(row?).map(|(name, count)| each(Reference::Count(name, count)))
        })
    }

    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        objects_in(&self.snapshot()?, each)
    }

    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()> {
        self.snapshot()?.rows(&table::DENTRY, "", |row| table::dentry_of(row?).map(&mut *each))
    }

    fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()> {
        self.snapshot()?.tree(&mut |row| {
            each(row);
            Ok(())
        })
    }

    fn copy_to(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        self.export(path, each)
    }
}

fn objects_in(snapshot: &Snapshot, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
    snapshot.rows(&table::STRIPE, "WHERE objects <> 0", |row| {
        stripe::objects(&table::stripe_of(row?)?.2).for_each(&mut *each);
        Ok(())
    })?;
    snapshot.rows(&table::RECORD, "WHERE objects <> 0", |row| {
        let (key, value) = table::record_of(row?);
        past::objects(&key, &value)?.into_iter().for_each(&mut *each);
        Ok(())
    })
}

#[cfg(test)]
mod tests;
