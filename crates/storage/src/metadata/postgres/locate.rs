//! Finds the primary among the servers of a connection string.
//!
//! After a failover, the old primary can come back writable and without the newer commits. All
//! servers are therefore asked, and the one that is furthest ahead wins, not the first one listed.

use super::address::{Address, Endpoint};
use super::connection::{Connection, Failure, Query};
use super::position::Position;
use super::schema::{self, Contents};
use dfs_core::FsError;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::time::Duration;
use tokio::time::timeout;

/// A server that takes longer to answer a trivial query counts as unreachable.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two searches.
pub(super) const SEARCH_PAUSE: Duration = Duration::from_millis(250);
/// Whether the server is a standby, or was made read-only.
pub(super) const IS_READ_ONLY: &str = "current_setting('transaction_read_only') = 'on'";

/// A writable server.
pub(super) struct WritableServer {
    /// Index into the endpoints of the address.
    pub endpoint: usize,
    pub connection: Connection,
    pub contents: Contents,
    /// Whether another listed server has answered as a standby.
    pub has_standby: bool,
}

impl WritableServer {
    fn rank(&self) -> (u8, u16, u64) {
        match &self.contents {
            Contents::Empty => (0, 0, 0),
            Contents::Incomplete(_) => (1, 0, 0),
            Contents::Ready { position, .. } => (2, position.epoch, position.seq.0),
        }
    }
}

/// Asks all servers concurrently. The search ends early at a position that `is_expected`. A failure
/// names each server with its cause, and is permanent if one of those is.
pub(super) async fn locate(
    address: &Address,
    is_expected: impl Fn(&Position) -> bool,
) -> Result<WritableServer, Failure> {
    let mut answers = FuturesUnordered::new();
    for (index, endpoint) in address.endpoints.iter().enumerate() {
        answers.push(async move { (index, inspect_server(address, endpoint).await) });
    }
    let (mut best, mut causes, mut permanent) = (None::<WritableServer>, Vec::new(), None);
    while let Some((endpoint, answer)) = answers.next().await {
        match answer {
            Ok((connection, contents)) => {
                let found = WritableServer { endpoint, connection, contents, has_standby: false };
                if let Contents::Ready { position, .. } = &found.contents
                    && is_expected(position)
                {
                    return Ok(found);
                }
                let key =
                    |found: &WritableServer| (found.rank(), std::cmp::Reverse(found.endpoint));
                best = best.into_iter().chain([found]).max_by_key(key);
            }
            Err(failure) => {
                causes.push(format!("{}: {}", address.endpoints[endpoint], failure.cause()));
                if let Failure::Permanent(error) = failure {
                    permanent = Some(error.code);
                }
            }
        }
    }
    causes.sort();
    let has_standby = causes.iter().any(|cause| cause.ends_with(read_only().cause()));
    let best = best.map(|found| WritableServer { has_standby, ..found });
    best.ok_or_else(|| match permanent {
        Some(code) => FsError::new(code, causes.join("; ")).into(),
        None => Failure::Transient(causes.join("; ")),
    })
}

async fn inspect_server(
    address: &Address,
    endpoint: &Endpoint,
) -> Result<(Connection, Contents), Failure> {
    let connection = Connection::open(address, endpoint).await?;
    let inspect = async {
        let rows = connection.query_once(&Query::new(format!("SELECT {IS_READ_ONLY}"))).await?;
        match rows.iter().any(|row| row.get(0)) {
            true => Err(read_only()),
            false => schema::inspect(&connection).await,
        }
    };
    let contents = with_timeout(Box::pin(inspect)).await?;
    Ok((connection, contents))
}

/// Limits `work` to [`ANSWER_TIMEOUT`].
pub(super) async fn with_timeout<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = |_| Err(Failure::Transient(format!("no answer within {ANSWER_TIMEOUT:?}")));
    timeout(ANSWER_TIMEOUT, work).await.unwrap_or_else(late)
}

pub(super) fn read_only() -> Failure {
    Failure::Transient("the server is a standby or read-only".into())
}

/// The failure for a database that has no complete set of tables.
pub(super) fn incomplete(contents: &Contents) -> Failure {
    Failure::Transient(match contents {
        Contents::Incomplete(missing) => {
            format!("{missing} is missing: a dump is being loaded, or has failed to load")
        }
        _ => "the database has no tables; load a dump of it".into(),
    })
}

/// Logs the cause of a wait whenever it changes.
#[derive(Default)]
pub(super) struct WaitLog(String);

impl WaitLog {
    pub(super) fn waiting(&mut self, failure: &Failure) {
        if self.0 != failure.cause() {
            failure.cause().clone_into(&mut self.0);
            tracing::warn!(cause = self.0, "waiting for PostgreSQL");
        }
    }
}
