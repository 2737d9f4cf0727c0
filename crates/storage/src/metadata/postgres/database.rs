//! The pool of connections to the primary server, and the state of that link.
//!
//! A statement waits while the server is unreachable and is sent again when its connection breaks
//! or stays silent, so every statement must be idempotent. Only the
//! [monitor](super::monitor) chooses the server.

use super::address::Address;
use super::connection::{Connection, Failure, Query};
use super::hints::Hints;
use super::position::{ExpectedPosition, Position};
use super::standbys::Standbys;
use dfs_core::{Code, FsError, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_postgres::Row;

/// Reads that run concurrently. Commits, the monitor and each snapshot add one connection.
const READERS: usize = 6;
/// A pooler in session mode has only a few server connections, and each open connection holds one.
/// Idle ones are therefore closed when a new one has waited this long for its first reply,
const STARVED_AFTER: Duration = Duration::from_millis(100);
/// and at this age, because another name server may be waiting.
const POOLED_LIFETIME: Duration = Duration::from_secs(5);
/// Pause before a statement is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Every this many failed attempts of a statement, a warning is logged.
const WARN_EVERY: u64 = 100;
/// Clients repeat a request after this time while the database is unavailable.
const CLIENT_PAUSE: Duration = Duration::from_millis(250);

/// The server that statements go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Primary {
    /// Index into the endpoints of the address.
    pub endpoint: usize,
    /// Counts reconnections. Connections of an earlier generation are not used again.
    pub generation: u64,
}

/// Why a store stopped serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Divergence {
    /// Another name server has raised the leader epoch.
    Superseded,
    /// The database lost commits or was replaced. A name server can start from its present state.
    RolledBack,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    Connected(Primary),
    /// With the cause.
    Unreachable(String),
    /// The database is not at the expected position; the monitor is finding out why.
    Diverged,
    Ended(Divergence),
    /// The process is stopping and waits no longer.
    Closed,
}

/// The state that the store shares with its tasks.
pub(super) struct Database {
    pub address: Address,
    pub state: watch::Sender<State>,
    /// Wakes the monitor.
    pub probe_now: Notify,
    /// Held while a statement changes the position.
    pub writer: tokio::sync::Mutex<()>,
    pub hints: Hints,
    /// Whether the encoding of the database lacks some characters. Set with the leader epoch.
    pub is_ascii_only: AtomicBool,
    pub standbys: Mutex<Standbys>,
    readers: Semaphore,
    /// Behind a pooler, one snapshot at a time leaves a server connection for the other statements.
    snapshots: Arc<Semaphore>,
    /// Each connection that waits for a pooler holds a clone.
    starved: Arc<()>,
    /// `None` until this store has raised the leader epoch.
    pub expected: Mutex<Option<ExpectedPosition>>,
    idle: Mutex<Vec<(Primary, Connection)>>,
    /// The idle connection that has the settings and plans for commits.
    idle_for_commits: Mutex<Vec<(Primary, Connection)>>,
}

impl Database {
    pub(super) fn new(address: Address, primary: Primary, is_direct: bool) -> Database {
        Database {
            standbys: Mutex::default(),
            snapshots: Arc::new(Semaphore::new(if is_direct { Semaphore::MAX_PERMITS } else { 1 })),
            starved: Arc::default(),
            address,
            state: watch::Sender::new(State::Connected(primary)),
            probe_now: Notify::new(),
            writer: tokio::sync::Mutex::default(),
            readers: Semaphore::new(READERS),
            hints: Hints::default(),
            is_ascii_only: AtomicBool::default(),
            expected: Mutex::default(),
            idle: Mutex::default(),
            idle_for_commits: Mutex::default(),
        }
    }

    /// Changes the state, unless the store has stopped serving. Returns whether it did.
    pub(super) fn enter(&self, next: State) -> bool {
        self.idle.lock().clear();
        self.state.send_if_modified(|state| {
            let is_serving = matches!(state, State::Connected(_) | State::Unreachable(_));
            if is_serving {
                *state = next;
            }
            is_serving
        })
    }

    /// Stops serving for good, because the database is not where it should be.
    pub(super) fn diverge(&self, cause: &str) -> FsError {
        if self.enter(State::Diverged) {
            tracing::warn!(cause, "PostgreSQL is not at the expected position; requests must wait");
            self.probe_now.notify_one();
        }
        diverged()
    }

    /// Checks the position that a statement saw. `before` is from before it was sent.
    pub(super) fn verify(&self, before: Option<ExpectedPosition>, found: &Position) -> Result<()> {
        let Some((before, now)) = before.zip(*self.expected.lock()) else { return Ok(()) };
        if before.confirmed.epoch != now.confirmed.epoch || now.admits(before.confirmed.seq, found)
        {
            return Ok(());
        }
        Err(self.diverge(&format!("expected {}, found {found}", now.confirmed)))
    }

    /// The error of a failed statement. A leader stops serving if its tables are gone.
    pub(super) fn failed(&self, operation: &str, failure: Failure) -> FsError {
        let is_leader = self.expected.lock().is_some();
        match failure {
            Failure::Mismatch(cause) if is_leader => self.diverge(&cause),
            other => other.into_error(operation),
        }
    }

    /// Fails with `Retry` unless a statement would be sent now.
    pub(super) fn check_available(&self) -> Result<()> {
        let text = match &*self.state.borrow() {
            State::Connected(_) => return Ok(()),
            State::Unreachable(cause) if cause.contains(super::locate::read_only().cause()) => {
                format!("PostgreSQL answers, but accepts no writes: {cause}")
            }
            State::Unreachable(cause) => format!("PostgreSQL is unreachable: {cause}"),
            State::Diverged | State::Ended(_) => diverged().message,
            State::Closed => stopping().message,
        };
        Err(FsError::new(Code::Retry(CLIENT_PAUSE), text))
    }

    /// Waits until there is a primary. Fails if the store has stopped serving.
    async fn primary(&self) -> Result<Primary> {
        let mut state = self.state.subscribe();
        match state.wait_for(|state| !matches!(state, State::Unreachable(_))).await.as_deref() {
            Ok(State::Connected(primary)) => Ok(*primary),
            Ok(State::Diverged | State::Ended(_)) => Err(diverged()),
            _ => Err(stopping()),
        }
    }

    /// Runs `work`, and cancels it if the monitor gives up on this server.
    pub(super) async fn while_primary<T>(
        &self,
        primary: Primary,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut state = self.state.subscribe();
        tokio::select! {
            biased;
            done = work => done,
            _ = state.wait_for(|state| *state != State::Connected(primary)) => {
                Err(Failure::Transient("the connection was lost".into()))
            }
        }
    }

    /// Repeats `attempt` until it has a result that is not transient. A silent connection cannot
    /// be told from a slow statement, so `limit` doubles with each attempt that exceeds it.
    pub(super) async fn retry<T, F>(
        &self,
        mut limit: Duration,
        attempt: impl Fn(Primary) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut failures = 0;
        loop {
            let primary = self.primary().await?;
            let cause =
                match timeout(limit, self.while_primary(primary, Box::pin(attempt(primary)))).await
                {
                    Ok(Err(Failure::Transient(cause))) => cause,
                    Ok(done) => return done,
                    Err(_) => {
                        tracing::warn!(
                            ?limit,
                            "PostgreSQL has not answered; using a new connection"
                        );
                        // Whatever silenced one connection may have silenced the idle ones.
                        self.idle.lock().clear();
                        limit *= 2;
                        "no answer".into()
                    }
                };
            failures += 1;
            match failures % WARN_EVERY {
                0 => tracing::warn!(cause, failures, "a PostgreSQL statement keeps failing"),
                _ => tracing::debug!(cause, "sending a PostgreSQL statement again"),
            }
            self.probe_now.notify_one();
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Opens a connection. A rejected login is transient here: the same login has succeeded before,
    /// so an administrator is probably changing a password or certificate.
    pub(super) async fn connect(&self, primary: Primary) -> Result<Connection, Failure> {
        let make_room = async {
            sleep(STARVED_AFTER).await;
            let _starved = self.starved.clone();
            self.idle.lock().retain(|(_, connection)| connection.is_direct());
            std::future::pending().await
        };
        let endpoint = &self.address.endpoints[primary.endpoint];
        let opened = Connection::open_with(&self.address, endpoint, make_room);
        opened.await.map_err(|failure| Failure::Transient(failure.cause().into()))
    }

    /// An idle connection or a new one.
    pub(super) async fn take(&self, primary: Primary) -> Result<Connection, Failure> {
        match take_idle(&self.idle, primary) {
            Some(connection) => Ok(connection),
            None => self.connect(primary).await,
        }
    }

    /// Keeps a connection for later statements, unless a new one needs its place.
    pub(super) fn release(&self, primary: Primary, connection: Connection) {
        if connection.is_direct() || Arc::strong_count(&self.starved) == 1 {
            self.idle.lock().push((primary, connection));
        }
    }

    /// Waits until another snapshot may begin.
    pub(super) async fn admit_snapshot(&self) -> Option<OwnedSemaphorePermit> {
        self.snapshots.clone().acquire_owned().await.ok()
    }

    /// Runs a statement on a connection of the pool.
    pub(super) async fn query(&self, query: &Query) -> Result<Vec<Row>, Failure> {
        self.retry(query.timeout, |primary| async move {
            let mut connection = self.take(primary).await?;
            let rows = connection.query(query).await?;
            self.release(primary, connection);
            Ok(rows)
        })
        .await
    }

    /// As [`query`](Database::query), within the limit of concurrent reads.
    pub(super) async fn read(&self, query: &Query) -> Result<Vec<Row>, Failure> {
        let _permit = self.readers.acquire().await;
        self.query(query).await
    }

    /// As [`query`](Database::query), for a commit. The caller holds `writer`.
    pub(super) async fn commit(&self, query: &Query) -> Result<Vec<Row>, Failure> {
        self.retry(query.timeout, |primary| async move {
            let mut connection = match take_idle(&self.idle_for_commits, primary) {
                Some(connection) => connection,
                None => self.take(primary).await?,
            };
            let rows = connection.commit(query).await?;
            match connection.is_direct() {
                true => self.idle_for_commits.lock().push((primary, connection)),
                false => self.release(primary, connection),
            }
            Ok(rows)
        })
        .await
    }
}

fn take_idle(idle: &Mutex<Vec<(Primary, Connection)>>, primary: Primary) -> Option<Connection> {
    let mut idle = idle.lock();
    let is_current = |it: &Connection| it.is_direct() || it.opened.elapsed() < POOLED_LIFETIME;
    idle.retain(|(server, connection)| *server == primary && is_current(connection));
    idle.pop().map(|(_, connection)| connection)
}

fn diverged() -> FsError {
    let text = "the metadata in PostgreSQL was rolled back, or another name server has taken over";
    FsError::new(Code::StaleLeader, text)
}

pub(super) fn stopping() -> FsError {
    FsError::new(Code::Unavailable, "the server is stopping")
}
