//! Opens the connections of a command, waiting for a server that restarts or fails over.
//!
//! The wait precedes the request, so it is safe for changes that must not be repeated. A wrong
//! address looks like a restart, so the long wait needs evidence that the address is right.

use super::connector::{Opened, open, reach, reason};
use super::lookup::{has_failover, resolve};
use super::written::{CountingStream, WriteCounter};
use crate::config::Address;
use dfs_core::source::ZOOKEEPER;
use dfs_proto::link::{self, Link, MonitoredStream, monitored_endpoint};
use dfs_tls::Identities;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// The wait for an address that has answered, has a login, or has a leader in ZooKeeper.
const WAIT_KNOWN: Duration = Duration::from_secs(30);
/// The wait for any other cluster. It covers the expiry of the leader's ZooKeeper session.
const WAIT_CLUSTER: Duration = Duration::from_secs(8);
/// The wait for any other single server.
const WAIT_SINGLE: Duration = Duration::from_secs(4);
/// Timeout of an attempt before the first connection, excluding name resolution.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The same for later connections, which may queue behind data on a slow link.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Opens connections to one server, and waits for a bounded time while it is down.
pub struct WaitingConnector {
    server: Address,
    limit: Option<Duration>,
    on_wait: fn(&str),
    state: Mutex<State>,
    traffic: WriteCounter,
}

#[derive(Clone, Copy, Default)]
struct State {
    has_connected: bool,
    has_found_leader: bool,
    /// The start of the current outage. All requests share its deadline.
    down_since: Option<Instant>,
}

/// A failed attempt.
struct AttemptError {
    error: io::Error,
    /// Whether a restart or a failover explains it.
    is_transient: bool,
}

impl WaitingConnector {
    /// `limit` replaces the default waits. `on_wait` receives a notice when a wait begins.
    pub fn new(server: Address, limit: Option<Duration>, on_wait: fn(&str)) -> WaitingConnector {
        let traffic = WriteCounter::default();
        WaitingConnector { server, limit, on_wait, state: Mutex::default(), traffic }
    }

    /// Whether the address stands for several name servers.
    pub fn has_failover(&self) -> bool {
        matches!(&self.server, Address::Tcp(hosts) if has_failover(hosts))
    }

    /// Whether the server accepts a connection before the wait ends.
    pub async fn is_reachable(&self) -> bool {
        Box::pin(self.open()).await.is_ok()
    }

    /// Like [`connect_now`](super::connect_now). The channel also waits when it reconnects.
    pub async fn channel(
        self,
        endpoint: Endpoint,
        silence: Duration,
    ) -> Result<Channel, tonic::transport::Error> {
        let shared = Arc::new(self);
        let connector = service_fn(move |_: Uri| {
            let connector = shared.clone();
            async move {
                let (wire, socket) = Box::pin(connector.open()).await?;
                let wire = CountingStream::new(wire, connector.traffic.clone());
                let stream = MonitoredStream::client(wire, socket, &Link::default(), silence);
                io::Result::Ok(TokioIo::new(stream))
            }
        });
        monitored_endpoint(endpoint).connect_with_connector(connector).await
    }

    async fn open(&self) -> io::Result<Opened> {
        let began = Instant::now();
        let mut failure = match Box::pin(self.attempt()).await {
            Ok(opened) => return Ok(opened),
            Err(failure) => failure,
        };
        let since = *self.state.lock().down_since.get_or_insert(began);
        let mut is_announced = false;
        loop {
            let deadline = since + self.limit();
            if !failure.is_transient || Instant::now() + PAUSE >= deadline {
                return Err(failure.error);
            }
            if !std::mem::replace(&mut is_announced, true) {
                let cause = reason(&failure.error);
                (self.on_wait)(&format!("waiting for server {}: {cause}", self.server));
            }
            sleep(PAUSE).await;
            match timeout_at(deadline, Box::pin(self.attempt())).await {
                Ok(Ok(opened)) => return Ok(opened),
                Ok(Err(next)) => failure = next,
                Err(_) => return Err(failure.error),
            }
        }
    }

    fn limit(&self) -> Duration {
        let State { has_connected, has_found_leader, .. } = *self.state.lock();
        // Any program may accept a TCP connection. With failover, `open` has received a reply.
        let needs_reply = matches!(&self.server, Address::Tcp(host) if !has_failover(host));
        let has_answered = has_connected && (!needs_reply || self.traffic.has_reply());
        let has_login = || match &self.server {
            Address::Tcp(hosts) => matches!(Identities::of_caller().find(hosts), Ok(Some(_))),
            _ => false,
        };
        match self.limit {
            Some(limit) => limit,
            None if has_answered || has_found_leader || has_login() => WAIT_KNOWN,
            None if self.has_failover() => WAIT_CLUSTER,
            None => WAIT_SINGLE,
        }
    }

    async fn attempt(&self) -> Result<Opened, AttemptError> {
        if let Address::Tcp(hosts) = &self.server {
            // No wait helps against an unknown host name, but ZooKeeper may elect a leader.
            let is_transient = hosts.starts_with(ZOOKEEPER);
            resolve(hosts).await.map_err(|error| AttemptError { error, is_transient })?;
            self.state.lock().has_found_leader = is_transient;
        }
        let State { has_connected, down_since, .. } = *self.state.lock();
        let connecting = async {
            // A stopping server, or a proxy without its server, accepts connections. A change that
            // is sent there would have an unknown outcome. With failover, `open` checks this.
            if let Address::Tcp(host) = &self.server
                && !has_failover(host)
                && (has_connected || down_since.is_some())
            {
                link::greet(reach(host).await?).await?;
            }
            open(&self.server).await
        };
        let limit = if has_connected { RECONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let silent = || io::Error::new(ErrorKind::TimedOut, format!("no answer within {limit:?}"));
        let opened = timeout(limit, Box::pin(connecting)).await.unwrap_or_else(|_| Err(silent()));
        let opened = opened.map_err(|error| AttemptError {
            is_transient: is_transient(&error, self.has_failover()),
            error,
        })?;
        let mut state = self.state.lock();
        (state.has_connected, state.down_since) = (true, None);
        Ok(opened)
    }
}

/// Whether a restart or a failover explains a failed connection. Only a cluster can replace a
/// silent server.
fn is_transient(error: &io::Error, has_failover: bool) -> bool {
    let causes = std::iter::successors(Some(error as &dyn Error), |&error| error.source());
    let kinds = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    match kinds.last() {
        Some(ErrorKind::PermissionDenied) => false,
        Some(
            ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::NotConnected
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof
            | ErrorKind::HostUnreachable
            | ErrorKind::NotFound,
        ) => true,
        _ => has_failover,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Dialer, Wire};

    /// A connector whose server fails with `kind` while `is_down` at that many seconds from now.
    fn connector(kind: ErrorKind, is_down: fn(u64) -> bool) -> WaitingConnector {
        let start = Instant::now();
        let dialer = Dialer(Arc::new(move || {
            Box::pin(async move {
                match is_down(start.elapsed().as_secs()) {
                    true => Err(io::Error::from(kind)),
                    false => Ok(Box::new(tokio::io::duplex(1).0) as Box<dyn Wire>),
                }
            })
        }));
        WaitingConnector::new(Address::Through(dialer), None, |_| {})
    }

    /// Whether it connects, and after how many seconds, rounded up.
    async fn outcome(connector: &WaitingConnector) -> (bool, u128) {
        let began = Instant::now();
        (connector.is_reachable().await, began.elapsed().as_millis().div_ceil(1000))
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_address_fails_within_seconds_and_wrong_server_immediately() {
        assert_eq!(outcome(&connector(ErrorKind::ConnectionRefused, |_| true)).await, (false, 4));
        assert_eq!(outcome(&connector(ErrorKind::PermissionDenied, |_| true)).await, (false, 0));
        assert_eq!(outcome(&connector(ErrorKind::TimedOut, |_| true)).await, (false, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn each_outage_of_a_known_server_has_one_deadline() {
        let is_down = |second| !matches!(second, 2 | 23);
        let connector = connector(ErrorKind::ConnectionRefused, is_down);
        for (connects, seconds) in [(true, 2), (true, 20), (false, 30), (false, 0)] {
            assert_eq!(outcome(&connector).await, (connects, seconds));
            sleep(Duration::from_secs(1)).await;
        }
    }
}
