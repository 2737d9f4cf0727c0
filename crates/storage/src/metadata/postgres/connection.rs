//! One connection to PostgreSQL, and the classification of its errors.

use super::address::{Address, Endpoint};
use super::session::Session;
use super::{password, tls};
use dfs_core::{Code, FsError};
use futures_util::future::join3;
use std::collections::HashMap;
use std::error::Error as _;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Row, Socket, Statement};

/// A statement without a reply is sent again after this time.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Prepared statements per connection. A commit has one for each combination of tables.
const PREPARED_MAX: usize = 256;
/// Ends the transaction of a single statement if this process freezes before its `COMMIT` is sent.
/// It could otherwise keep the next leader from the row of the table `leader`.
const ABANDONED_AFTER: &str = "SET LOCAL idle_in_transaction_session_timeout = '5s'";
/// The function in PostgreSQL that warns of a cancelled wait for a standby. Its text is translated.
const STANDBY_WAIT: &str = "SyncRepWaitForLSN";

/// Planning a commit costs as much as executing it, so its plan is reused. Each of its parts finds
/// rows by their primary key, and no other method is considered.
const COMMIT_SETTINGS: &str = "
SELECT set_config(name, wanted, false) FROM pg_settings JOIN (VALUES
  ('plan_cache_mode', 'force_generic_plan'), ('jit', 'off'), ('enable_seqscan', 'off'),
  ('enable_bitmapscan', 'off'), ('enable_hashjoin', 'off'), ('enable_mergejoin', 'off')
) AS settings (name, wanted) USING (name)";
/// Commits are planned again after they have changed this many rows. Otherwise a plan that walks
/// the whole index of a small table would stay while the table grows.
const REPLAN_ROWS: usize = 1024;

/// Why a statement or a connection attempt failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// A later attempt can succeed. A statement that was sent may have been executed.
    Transient(String),
    /// The fence of a commit failed, or the tables are not the ones that this store opened.
    Mismatch(String),
    /// A later attempt would fail in the same way.
    Permanent(FsError),
}

impl Failure {
    /// The error of an operation that is not tried again.
    pub(super) fn into_error(self, operation: &str) -> FsError {
        let code = match &self {
            Failure::Transient(_) => Code::Unavailable,
            Failure::Mismatch(_) => Code::Io,
            Failure::Permanent(error) => error.code,
        };
        FsError::new(code, format!("cannot {operation}: PostgreSQL: {}", self.cause()))
    }

    pub(super) fn cause(&self) -> &str {
        match self {
            Failure::Transient(cause) | Failure::Mismatch(cause) => cause,
            Failure::Permanent(error) => &error.message,
        }
    }
}

impl From<FsError> for Failure {
    fn from(error: FsError) -> Failure {
        Failure::Permanent(error)
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Failure {
        let permanent = |code, cause| Failure::Permanent(FsError::new(code, cause));
        let Some(reply) = error.as_db_error() else {
            let cause = error.source().map_or(error.to_string(), |why| format!("{error}: {why}"));
            return match error.is_closed() || io_kind(&error).is_some() {
                true => Failure::Transient(cause),
                false => permanent(Code::Io, cause),
            };
        };
        let cause = reply.message().to_owned();
        // The codes are those of appendix A of the PostgreSQL manual.
        match reply.code().code() {
            // Division by zero is the fence; the others are a missing table, column or key.
            "22012" | "42P01" | "42703" | "42P10" => Failure::Mismatch(cause),
            // PgBouncer has one code for all of its errors.
            "08P01" if POOLER_REFUSALS.iter().any(|text| cause.contains(text)) => {
                permanent(Code::Io, cause)
            }
            "53100" => permanent(Code::NoSpace, cause),
            // No longer the primary; no free connection; out of memory; a lock conflict; cancelled.
            "25006" | "53300" | "53200" | "40001" | "40P01" | "55P03" | "57014" => {
                Failure::Transient(cause)
            }
            // A transaction was idle or took too long.
            "25P03" | "25P04" => Failure::Transient(cause),
            code if code.starts_with("08") || code.starts_with("57P") => Failure::Transient(cause),
            _ => permanent(Code::Io, cause),
        }
    }
}

/// Messages with which PgBouncer rejects a connection string.
const POOLER_REFUSALS: [&str; 4] =
    ["authentication failed", "no such", "unsupported startup", "SSL required"];

fn io_kind(error: &tokio_postgres::Error) -> Option<io::ErrorKind> {
    error.source()?.downcast_ref().map(io::Error::kind)
}

/// A statement with its parameters.
pub(super) struct Query {
    pub sql: String,
    /// The number of rows that a commit changes.
    pub rows: usize,
    /// The timeout of the first attempt.
    pub timeout: Duration,
    parameters: Vec<(Box<dyn ToSql + Send + Sync>, Type)>,
}

/// A Rust type that can be a parameter.
pub(super) trait Parameter: ToSql + Send + Sync + 'static {
    const TYPE: Type;
}

macro_rules! parameters {
    ($($rust:ty => $sql:ident),*) => {
        $(impl Parameter for $rust { const TYPE: Type = Type::$sql; })*
    };
}

parameters!(
    i64 => INT8, Vec<i64> => INT8_ARRAY, String => TEXT, Vec<String> => TEXT_ARRAY,
    Vec<u8> => BYTEA, Vec<Vec<u8>> => BYTEA_ARRAY, Vec<bool> => BOOL_ARRAY
);

impl Query {
    pub(super) fn new(sql: impl Into<String>) -> Query {
        Query { sql: sql.into(), rows: 0, timeout: STATEMENT_TIMEOUT, parameters: Vec::new() }
    }

    /// Sets a longer timeout, for a statement that should not run twice.
    pub(super) fn within(self, timeout: Duration) -> Query {
        Query { timeout, ..self }
    }

    /// Adds the next parameter.
    pub(super) fn with(mut self, value: impl Parameter) -> Query {
        self.bind(value);
        self
    }

    /// Adds the next parameter and returns its placeholder.
    pub(super) fn bind<P: Parameter>(&mut self, value: P) -> String {
        self.parameters.push((Box::new(value), P::TYPE));
        format!("${}", self.parameters.len())
    }
}

/// An open connection. Dropping it closes the socket, even while a statement is running.
pub(super) struct Connection {
    client: Client,
    driver: AbortHandle,
    session: Session,
    /// Empty behind a pooler, where the next statement may run in another server process.
    prepared: HashMap<String, Statement>,
    /// Set by [`begin`](Connection::begin).
    is_in_transaction: bool,
    /// Set when PostgreSQL has reported a commit as done that its standby may lack.
    has_unreplicated_commit: Arc<AtomicBool>,
    pub opened: Instant,
    /// The rows changed since the plans were discarded; `None` before the first commit.
    changed_rows: Option<usize>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Connection {
    /// Connects and authenticates within the time limit of the address.
    pub(super) async fn open(address: &Address, endpoint: &Endpoint) -> Result<Self, Failure> {
        Connection::open_with(address, endpoint, std::future::pending()).await
    }

    /// Like [`open`](Connection::open). `meanwhile` runs from the login until the first reply,
    /// which a pooler delays while it has no free server connection.
    pub(super) async fn open_with(
        address: &Address,
        endpoint: &Endpoint,
        meanwhile: impl Future<Output = std::convert::Infallible>,
    ) -> Result<Self, Failure> {
        let open = Box::pin(async {
            let name = Session::login_name();
            let mut connection = Connection::log_in(address, endpoint, &name).await?;
            let (sql, parameters) = Session::query(name);
            let inspect = parameters.into_iter().fold(Query::new(sql), Query::with);
            let rows = tokio::select! {
                biased;
                rows = connection.send(&inspect) => rows?,
                never = meanwhile => match never {},
            };
            connection.session = rows.first().map(Session::of).unwrap_or_default();
            if connection.is_direct() {
                connection.execute(&connection.session.for_connection()).await?;
            }
            Ok(connection)
        });
        let late = |_| Err(Failure::Transient("the connection attempt timed out".into()));
        timeout(address.login_timeout(), open).await.unwrap_or_else(late)
    }

    async fn log_in(address: &Address, endpoint: &Endpoint, name: &str) -> Result<Self, Failure> {
        let (mut mode, mut config) = (tls::Mode::of(address)?, address.config(endpoint));
        let needs_tls = address.is_confidential_to(endpoint) && mode < tls::Mode::Require;
        if needs_tls {
            mode = tls::Mode::Require;
        }
        config.application_name(name);
        let mut causes = Vec::new();
        match password::find(address, endpoint) {
            Ok(Some(password)) => _ = config.password(password),
            Ok(None) => {}
            // The server may not ask for a password.
            Err(error) => causes.push(error.message),
        }
        for &attempt in mode.attempts(endpoint) {
            let connected = match attempt {
                SslMode::Disable => Connection::start(config.ssl_mode(attempt), NoTls).await,
                _ => match tls::connector(address, endpoint, mode) {
                    Ok(tls) => Connection::start(config.ssl_mode(attempt), tls).await,
                    Err(error) => Err(error.into()),
                },
            };
            let Err(Failure::Permanent(error)) = connected else { return connected };
            if !causes.contains(&error.message) {
                causes.push(error.message);
            }
        }
        if needs_tls && causes.iter().any(|cause| cause.contains("does not support TLS")) {
            causes.push("with authentication, plain text needs sslmode=disable in the URL".into());
        }
        Err(FsError::new(Code::Io, causes.join("; ")).into())
    }

    async fn start<T>(config: &Config, tls: T) -> Result<Connection, Failure>
    where
        T: MakeTlsConnect<Socket, Stream: Send + 'static>,
    {
        let (client, mut driver) = config.connect(tls).await.map_err(|error| {
            // rustls reports a rejected certificate or handshake as invalid data.
            let is_rejected = io_kind(&error) == Some(io::ErrorKind::InvalidData);
            match Failure::from(error) {
                Failure::Transient(cause) if is_rejected => FsError::new(Code::Io, cause).into(),
                other => other,
            }
        })?;
        let has_unreplicated_commit = Arc::<AtomicBool>::default();
        let flag = has_unreplicated_commit.clone();
        let driver = dfs_threads::spawn(async move {
            // A notice is handled before the reply that follows it.
            while let Some(Ok(message)) = poll_fn(|context| driver.poll_message(context)).await {
                if matches!(message, AsyncMessage::Notice(it) if it.routine() == Some(STANDBY_WAIT))
                {
                    flag.store(true, Ordering::Release);
                }
            }
        });
        Ok(Connection {
            client,
            driver: driver.abort_handle(),
            session: Session::default(),
            prepared: HashMap::new(),
            is_in_transaction: false,
            has_unreplicated_commit,
            opened: Instant::now(),
            changed_rows: None,
        })
    }

    /// Whether the peer is the server itself, not a connection pooler.
    pub(super) fn is_direct(&self) -> bool {
        self.session.is_direct
    }

    /// Runs a statement in one round trip, plus one when the connection first prepares it.
    pub(super) async fn query(&mut self, query: &Query) -> Result<Vec<Row>, Failure> {
        if !self.is_direct() {
            return self.query_once(query).await;
        }
        let prepared = &mut self.prepared;
        if !prepared.contains_key(&query.sql) {
            if prepared.len() >= PREPARED_MAX {
                prepared.clear();
            }
            let types: Vec<Type> = query.parameters.iter().map(|(_, kind)| kind.clone()).collect();
            let statement = self.client.prepare_typed(&query.sql, &types).await?;
            prepared.insert(query.sql.clone(), statement);
        }
        let values: Vec<&(dyn ToSql + Sync)> =
            query.parameters.iter().map(|(value, _)| &**value as _).collect();
        Ok(self.client.query(&prepared[&query.sql], &values).await?)
    }

    /// Runs a commit. From then on a direct connection has settings that do not suit reads.
    pub(super) async fn commit(&mut self, query: &Query) -> Result<Vec<Row>, Failure> {
        if self.is_direct() {
            let before = match self.changed_rows {
                None => self.execute(COMMIT_SETTINGS).await.map(|()| 0)?,
                Some(REPLAN_ROWS..) => self.execute("DISCARD PLANS").await.map(|()| 0)?,
                Some(rows) => rows,
            };
            self.changed_rows = Some(before + query.rows);
        }
        let rows = self.query(query).await?;
        self.require_replicated().map(|()| rows)
    }

    fn require_replicated(&self) -> Result<(), Failure> {
        match self.has_unreplicated_commit.swap(false, Ordering::AcqRel) {
            true => Err(Failure::Transient("the wait for the standby was cancelled".into())),
            false => Ok(()),
        }
    }

    /// Runs a statement in one round trip, without keeping it prepared.
    pub(super) async fn query_once(&self, query: &Query) -> Result<Vec<Row>, Failure> {
        if self.is_direct() || self.is_in_transaction {
            return self.send(query).await;
        }
        let begin = format!("BEGIN; {} {ABANDONED_AFTER}", self.session.for_transaction());
        let (begin, commit) =
            (self.client.batch_execute(&begin), self.client.batch_execute("COMMIT"));
        // The driver sends each request when it is first polled.
        let (begun, rows, committed) = Box::pin(join3(begin, self.send(query), commit)).await;
        begun?;
        rows.and_then(|rows| Ok(committed.map(|()| rows)?))
    }

    async fn send(&self, query: &Query) -> Result<Vec<Row>, Failure> {
        let values: Vec<(&(dyn ToSql + Sync), Type)> =
            query.parameters.iter().map(|(value, kind)| (&**value as _, kind.clone())).collect();
        Ok(self.client.query_typed(&query.sql, &values).await?)
    }

    /// Begins the transaction in which all further statements run, with these first ones.
    pub(super) async fn begin(&mut self, mode: &str, sql: &str) -> Result<(), Failure> {
        self.is_in_transaction = true;
        let sql = format!("BEGIN {mode}; {} {sql}", self.session.for_transaction());
        Ok(self.client.batch_execute(&sql).await?)
    }

    /// Runs statements without parameters, in one transaction.
    pub(super) async fn execute(&self, sql: &str) -> Result<(), Failure> {
        self.client.batch_execute(&(self.session.for_transaction() + sql)).await?;
        self.require_replicated()
    }
}
