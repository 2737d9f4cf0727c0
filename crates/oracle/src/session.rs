//! Opening a session, and requests with a deadline.

use crate::settings::Settings;
use dfs_core::{Code, FsError, Result};
use std::time::Duration;
use tokio::time::timeout;
use zookeeper_client::{Client, Error};

/// The requested session timeout: ZooKeeper ends the session of a leader that is silent so long.
pub const SESSION: Duration = Duration::from_secs(4);
/// A name server leaves a silent server after this time. The next one is chosen at random and may be
/// the same, and two such waits must fit into the lease of the leadership.
pub(crate) const LEADER_SILENCE: Duration = Duration::from_millis(600);
/// The same for a session that only reads, and that should not wake up often.
pub(crate) const READER_SILENCE: Duration = Duration::from_millis(1600);
/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for opening a session.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Every failure is `Unavailable`: callers retry, and read the settings again when they do.
pub(crate) fn failed(attempt: &str, error: &Error) -> FsError {
    let hint = match error {
        Error::NoAuth | Error::AuthFailed => {
            "; check DFS_ZOOKEEPER_AUTH or the file 'auth' of the ZooKeeper settings. If a file \
             system with another CA has used the path, choose another one"
        }
        _ => "",
    };
    FsError::new(Code::Unavailable, format!("cannot {attempt}: ZooKeeper: {error}{hint}"))
}

/// Splits `HOST:PORT,HOST:PORT[/PATH]` into the hosts and an absolute path.
pub(crate) fn split(cluster: &str) -> (&str, String) {
    let (hosts, path) = cluster.split_once('/').unwrap_or((cluster, ""));
    (hosts, format!("/{}", path.trim_matches('/')))
}

/// Opens a session. It creates no node.
pub(crate) async fn connect(hosts: &str, settings: Settings, silence: Duration) -> Result<Client> {
    let mut connector = Client::connector().with_session_timeout(SESSION);
    // With a single server, leaving it gains nothing.
    if hosts.contains(',') {
        connector = connector.with_connection_timeout(silence);
    }
    if let Some(auth) = &settings.auth {
        connector = connector.with_auth("digest", auth.as_bytes());
    }
    let (attempt, connected) = match settings.tls {
        Some(tls) => {
            let connecting = Box::pin(connector.with_tls(tls).secure_connect(hosts));
            ("connect with TLS", timeout(CONNECT_TIMEOUT, connecting).await)
        }
        None => ("connect", timeout(CONNECT_TIMEOUT, Box::pin(connector.connect(hosts))).await),
    };
    connected.unwrap_or(Err(Error::Timeout)).map_err(|error| failed(attempt, &error))
}

/// The same session with all paths relative to `path`, which need not exist.
pub(crate) fn chroot(client: Client, path: &str) -> Result<Client> {
    let invalid = |_| FsError::new(Code::Invalid, format!("'{path}' is not a ZooKeeper path"));
    client.chroot(path).map_err(invalid)
}

/// The reply to a request; `None` if the node does not exist.
pub(crate) async fn request<T>(
    attempt: &str,
    reply: impl Future<Output = std::result::Result<T, Error>>,
) -> Result<Option<T>> {
    match timeout(REQUEST_TIMEOUT, reply).await.unwrap_or(Err(Error::Timeout)) {
        Ok(reply) => Ok(Some(reply)),
        Err(Error::NoNode) => Ok(None),
        Err(error) => Err(failed(attempt, &error)),
    }
}
