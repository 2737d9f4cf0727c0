//! One connection to PostgreSQL, and the classification of its errors.

use super::address::{Address, Endpoint};
use super::{password, tls};
use dfs_core::{Code, FsError};
use std::collections::HashMap;
use std::error::Error as _;
use std::io;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, NoTls, Row, Socket, Statement};

/// A statement without a reply is sent again after this time.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Prepared statements per connection. A commit has one for each combination of tables.
const PREPARED_MAX: usize = 256;
/// A pooler logs in by itself and passes the application name on with `SET`.
const IS_DIRECT: &str = "SELECT source = 'client' FROM pg_settings WHERE name = 'application_name'";
/// Time limits that an administrator set for interactive users would fail file operations. A
/// plan that was cached while a table was small would scan all of it after it has grown.
const SESSION_SETTINGS: &str = "
SET statement_timeout = 0; SET lock_timeout = 0; SET idle_in_transaction_session_timeout = 0;
SELECT set_config(name, 'force_custom_plan', false)
FROM pg_settings WHERE name = 'plan_cache_mode'";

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
    /// `None` behind a pooler, where the next statement may run in another server process.
    prepared: Option<HashMap<String, Statement>>,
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
        let open = Box::pin(async {
            let mut connection = Connection::log_in(address, endpoint).await?;
            let rows = connection.query_once(&Query::new(IS_DIRECT)).await?;
            if rows.first().is_some_and(|row| row.get(0)) {
                connection.execute(SESSION_SETTINGS).await?;
                connection.prepared = Some(HashMap::new());
            }
            Ok(connection)
        });
        let late = |_| Err(Failure::Transient("the connection attempt timed out".into()));
        timeout(address.login_timeout(), open).await.unwrap_or_else(late)
    }

    async fn log_in(address: &Address, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let mode = tls::Mode::of(address)?;
        let (mut config, mut causes) = (address.config(endpoint), Vec::new());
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
        Err(FsError::new(Code::Io, causes.join("; ")).into())
    }

    async fn start<T>(config: &Config, tls: T) -> Result<Connection, Failure>
    where
        T: MakeTlsConnect<Socket, Stream: Send + 'static>,
    {
        let (client, driver) = config.connect(tls).await.map_err(|error| {
            // rustls reports a rejected certificate or handshake as invalid data.
            let is_rejected = io_kind(&error) == Some(io::ErrorKind::InvalidData);
            match Failure::from(error) {
                Failure::Transient(cause) if is_rejected => FsError::new(Code::Io, cause).into(),
                other => other,
            }
        })?;
        let driver = dfs_threads::spawn(driver).abort_handle();
        Ok(Connection { client, driver, prepared: None, changed_rows: None })
    }

    /// Whether the peer is the server itself, not a connection pooler.
    pub(super) fn is_direct(&self) -> bool {
        self.prepared.is_some()
    }

    /// Runs a statement in one round trip, plus one when the connection first prepares it.
    pub(super) async fn query(&mut self, query: &Query) -> Result<Vec<Row>, Failure> {
        let Some(prepared) = &mut self.prepared else { return self.query_once(query).await };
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
        self.query(query).await
    }

    /// Runs a statement in one round trip, without keeping it prepared.
    pub(super) async fn query_once(&self, query: &Query) -> Result<Vec<Row>, Failure> {
        let values: Vec<(&(dyn ToSql + Sync), Type)> =
            query.parameters.iter().map(|(value, kind)| (&**value as _, kind.clone())).collect();
        Ok(self.client.query_typed(&query.sql, &values).await?)
    }

    /// Runs statements without parameters: one transaction, unless they begin or end one.
    pub(super) async fn execute(&self, sql: &str) -> Result<(), Failure> {
        Ok(self.client.batch_execute(sql).await?)
    }
}
