//! The task that watches the primary, finds it again after an outage, and handles a divergence.
//!
//! An idle leader answers from its caches and sends no statement, so the monitor checks the
//! position for it.

use super::changes::Changes;
use super::connection::{Connection, Failure, Query};
use super::database::{Database, Divergence, Primary, State};
use super::hints::Hints;
use super::locate::{
    self, IS_READ_ONLY, SEARCH_PAUSE, WaitLog, WritableServer, locate, with_timeout,
};
use super::position::{self, ExpectedPosition, LIMITS, Position};
use super::schema::Contents;
use super::standbys::Standbys;
use super::table;
use crate::metadata::number_names::SUSPENDED;
use crate::metadata::{Batch, Durability};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Interval between checks of the position.
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// Runs until the store stops serving. `connection` leads to the first primary.
pub(super) async fn run(database: Arc<Database>, mut primary: Primary, mut connection: Connection) {
    loop {
        let failure = watch(&database, primary, connection).await;
        let Some(found) = reconnect(&database, failure).await else { break };
        let server = &database.address.endpoints[found.endpoint];
        tracing::info!(%server, "connected to PostgreSQL again");
        // A promoted standby may have none of its own.
        *database.standbys.lock() = Standbys::None;
        primary = Primary { endpoint: found.endpoint, generation: primary.generation + 1 };
        database.enter(State::Connected(primary));
        connection = found.connection;
    }
    let expected = *database.expected.lock();
    let has_diverged = *database.state.borrow() == State::Diverged;
    if let Some(expected) = expected.filter(|_| has_diverged) {
        let divergence = reconcile(&database, &expected).await;
        database.state.send_replace(State::Ended(divergence));
    }
}

/// Probes the server until that fails or the store stops serving.
async fn watch(database: &Database, primary: Primary, connection: Connection) -> Failure {
    // Behind a pooler, a connection of its own could take one of only two server connections.
    let mut own = Some(connection).filter(Connection::is_direct);
    loop {
        let _ = timeout(PROBE_EVERY, database.probe_now.notified()).await;
        if let Err(error) = database.check_available() {
            return error.into();
        }
        let probed = with_timeout(Box::pin(async {
            if let Some(connection) = &mut own {
                return probe(database, connection).await;
            }
            let mut connection = database.take(primary).await?;
            probe(database, &mut connection).await?;
            if database.expected.lock().is_some() {
                database.release(primary, connection);
            }
            Ok(())
        }));
        if let Err(failure) = probed.await {
            return failure;
        }
    }
}

async fn probe(database: &Database, connection: &mut Connection) -> Result<(), Failure> {
    let before = *database.expected.lock();
    if before.is_some() {
        // A provider may hide the statistics. The next statement notices any other failure.
        let standbys = Standbys::read(connection, &database.address).await;
        *database.standbys.lock() = standbys.unwrap_or_default();
    }
    let sql = match before {
        Some(_) => format!("SELECT {IS_READ_ONLY}, {} FROM leader", position::COLUMNS),
        None => format!("SELECT {IS_READ_ONLY}"),
    };
    match connection.query(&Query::new(sql)).await?.first() {
        None => Err(Failure::Mismatch("the table leader is empty".into())),
        Some(row) if row.get(0) => Err(locate::read_only()),
        Some(row) if before.is_some() => Ok(database.verify(before, &Position::of(row)?)?),
        Some(_) => Ok(()),
    }
}

/// Searches until a server is at the expected position. `None`: the store has stopped serving.
async fn reconnect(database: &Database, mut failure: Failure) -> Option<WritableServer> {
    let mut log = WaitLog::default();
    while database.enter(State::Unreachable(failure.cause().into())) {
        log.waiting(&failure);
        let before = *database.expected.lock();
        let is_expected = |found: &_| before.is_some_and(|it| it.admits(it.confirmed.seq, found));
        failure = match locate(&database.address, is_expected).await {
            Ok(found) => match &found.contents {
                Contents::Ready { position, .. } => {
                    return database.verify(before, position).ok().map(|()| found);
                }
                Contents::Empty if before.is_none() => return Some(found),
                // A leader must not create new tables in place of its own.
                other => locate::incomplete(other),
            },
            Err(failure) => failure,
        };
        sleep(SEARCH_PAUSE).await;
    }
    None
}

/// Waits for a complete database, and prepares it for the next start if it lost commits.
async fn reconcile(database: &Database, expected: &ExpectedPosition) -> Divergence {
    let mut log = WaitLog::default();
    loop {
        let attempt = async {
            let found = locate(&database.address, |_| false).await?;
            let Contents::Ready { position, cookie_key } = found.contents else {
                return Err(locate::incomplete(&found.contents));
            };
            let (server, last) = (&database.address.endpoints[found.endpoint], expected.confirmed);
            if cookie_key != expected.cookie_key {
                tracing::error!(%server, "the PostgreSQL database now holds another file system");
                return Ok(Divergence::RolledBack);
            }
            if expected.is_superseded_by(&position) {
                tracing::error!("another name server has taken over: {position}, after {last}");
                return Ok(Divergence::Superseded);
            }
            tracing::error!(
                %server,
                "PostgreSQL has lost commits or was restored: it is at {position}, but this name \
                 server had reached {last}"
            );
            with_timeout(record_rollback(&found.connection, expected, &position)).await?;
            Ok(Divergence::RolledBack)
        };
        match Box::pin(attempt).await {
            Ok(divergence) => return divergence,
            Err(failure) => log.waiting(&failure),
        }
        sleep(SEARCH_PAUSE).await;
    }
}

/// Persists the state that only this process still has, for the next leader.
///
/// The epoch must not repeat, or clients would keep their caches and leases. Inode and version
/// numbers must not repeat, because clients and file stores still use those of the lost commits.
async fn record_rollback(
    connection: &Connection,
    expected: &ExpectedPosition,
    found: &Position,
) -> Result<(), Failure> {
    let mut batch = Batch::default();
    for (name, highest) in LIMITS.into_iter().zip(expected.limits) {
        let query = Query::new(table::NUMBER.select("WHERE name = $1")).with(name.to_owned());
        let stored = connection.query_once(&query).await?;
        if highest > stored.first().map_or(0, |row| table::number_of(row).1) {
            batch.numbers.insert(name.into(), highest);
        }
    }
    let suspends = expected.has_lost_durable_commits(found);
    batch.numbers.extend(suspends.then_some((SUSPENDED.into(), 1)));
    let epoch = found.epoch.max(expected.confirmed.epoch);
    let changes = Changes::of(&batch, &Hints::default())?;
    connection.query_once(&changes.fenced(found, epoch, found.seq, Durability::Strict)).await?;
    if suspends {
        tracing::error!("no file data is deleted until `dfs gc --accept-history` is run");
    }
    Ok(())
}
