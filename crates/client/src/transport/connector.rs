//! Opens TCP, TLS and Unix connections to an address.

use super::lookup::{addresses, candidates, has_failover};
use crate::config::{Address, Wire};
use dfs_proto::link;
use dfs_tls::local::LocalServer;
use dfs_tls::{Connector, Identities, Identity};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use std::collections::BTreeSet;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::transport::{Channel, Endpoint, Uri};
use tower::{ServiceExt, service_fn};

/// Longest time to open a TCP connection to a known address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// While one name server of several is silent, the others are tried again at this interval.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a server that proves no login waits for another one of the list to prove one.
const LOGIN_PRECEDENCE: Duration = Duration::from_secs(1);

/// An open connection, and its TCP socket if it has one.
pub(super) type Opened = (Box<dyn Wire>, Option<RawFd>);

/// How a client proves who it is.
enum Credential {
    /// A certificate, for TLS over the TCP connection.
    Identity(Box<Identity>),
    /// A connection on which the kernel names the user. It replaces the TCP connection.
    Local(UnixStream),
}

/// Opens a connection to a name server.
pub(super) async fn open(server: &Address) -> io::Result<Opened> {
    Ok(match server {
        Address::Tcp(server) => Box::pin(open_tcp(server)).await?,
        Address::Unix(path) => (Box::new(UnixStream::connect(path).await?), None),
        Address::Through(dialer) | Address::Network(dialer, _) => ((dialer.0)().await?, None),
    })
}

/// Connects to a name server as a client would, and disconnects.
pub async fn probe(server: &Address) -> io::Result<()> {
    open(server).await.map(drop)
}

/// Connects to the leader. The servers of other file systems in a list are skipped.
async fn open_tcp(server: &str) -> io::Result<Opened> {
    let handshake = |stream: TcpStream| {
        let server = server.to_owned();
        async move {
            let credential = Box::pin(credential_for(&server, &stream)).await?;
            let is_fallback = credential.is_none()
                && has_failover(&server)
                && !Identities::of_caller().all().is_empty();
            Ok((authenticated(credential, Connector::of, stream).await?, is_fallback))
        }
    };
    let (_, (opened, _)) = reach_one(server, handshake, |(_, is_fallback)| *is_fallback).await?;
    Ok(opened)
}

/// Opens a connection to a file store of `server`, with the certificate for that server.
pub(super) async fn open_store(address: &str, server: &Address) -> io::Result<Opened> {
    if let Address::Network(_, dialer) = server {
        return Ok(((dialer.0)(address).await?, None));
    }
    let stream = reach(address).await?;
    let socket = Some(stream.as_raw_fd());
    let Address::Tcp(server) = server else { return Ok((Box::new(stream), socket)) };
    let credential = match Identities::of_caller().find(server).map_err(io::Error::other)? {
        Some(login) => Some(Credential::Identity(login.into())),
        None => Box::pin(local_credential(LocalServer::behind(&stream).await?)).await?,
    };
    authenticated(credential, Connector::to_store, stream).await
}

/// Connects to the first name server that answers; only the leader listens.
pub async fn reach(server: &str) -> io::Result<TcpStream> {
    Ok(reach_one(server, |stream| async { Ok(stream) }, |_| false).await?.1)
}

/// Connects to the first name server that answers and passes `handshake`, and also returns its
/// `HOST:PORT`. A connection that `is_fallback` is used only if no other server passes soon.
pub(super) async fn reach_one<T, F>(
    server: &str,
    handshake: impl Fn(TcpStream) -> F,
    is_fallback: impl Fn(&T) -> bool,
) -> io::Result<(String, T)>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    if !has_failover(server) {
        return Ok((server.to_owned(), Box::pin(handshake(connect(server).await?)).await?));
    }
    let (mut running, mut tried) = (JoinSet::new(), BTreeSet::new());
    let mut deadline = Instant::now() + CONNECT_TIMEOUT;
    let (mut fallback, mut unreachable, mut rejected) = (None, None, None);
    loop {
        if let Some(found) = fallback.take_if(|_| Instant::now() >= deadline) {
            return Ok(found);
        }
        if fallback.is_none() && Instant::now() < deadline {
            for host in candidates(server).await?.into_iter().filter(|h| tried.insert(h.clone())) {
                running.spawn(dfs_threads::boxed(async {
                    (Step::Connect(Box::pin(connect_responsive(&host)).await), host)
                }));
            }
        }
        while let Ok(ended) = timeout(RETRY_INTERVAL, running.join_next()).await {
            let Some(ended) = ended else {
                return fallback.ok_or_else(|| list_error(unreachable, rejected));
            };
            let (step, host) = ended.map_err(io::Error::other)?;
            match step {
                Step::Connect(Ok(stream)) => {
                    let handshake = Box::pin(handshake(stream));
                    running.spawn(dfs_threads::boxed(async {
                        (Step::Handshake(handshake.await), host)
                    }));
                }
                Step::Handshake(Ok(found)) if is_fallback(&found) => {
                    deadline = Instant::now() + LOGIN_PRECEDENCE;
                    fallback.get_or_insert((host, found));
                }
                Step::Handshake(Ok(found)) => return Ok((host, found)),
                // The certificate or the login is at fault, so the host is not tried again.
                Step::Handshake(Err(error))
                    if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Other) =>
                {
                    let text = format!("{host}: {}", reason(&error));
                    rejected = Some(io::Error::new(error.kind(), text));
                }
                Step::Connect(Err(error)) | Step::Handshake(Err(error)) => {
                    tried.remove(&host);
                    unreachable = Some(error);
                }
            }
        }
    }
}

/// The result of one step of a connection to a name server of a list.
enum Step<T> {
    Connect(io::Result<TcpStream>),
    Handshake(io::Result<T>),
}

/// The error of a list without a usable server. A rejection is final only if no other server is
/// down, because that one may become the leader.
fn list_error(unreachable: Option<io::Error>, rejected: Option<io::Error>) -> io::Error {
    match (unreachable, rejected) {
        (Some(down), Some(rejected)) => io::Error::other(format!("{}; {rejected}", reason(&down))),
        (down, rejected) => down.or(rejected).unwrap_or_else(|| ErrorKind::TimedOut.into()),
    }
}

/// Connects to a name server, once a second connection has shown that it is not frozen.
async fn connect_responsive(host: &str) -> io::Result<TcpStream> {
    let greeted = async { timeout(CONNECT_TIMEOUT, link::greet(connect(host).await?)).await? };
    Ok(tokio::try_join!(connect(host), greeted)?.0)
}

async fn connect(host: &str) -> io::Result<TcpStream> {
    let resolver =
        service_fn(|name: Name| async move { addresses(name.as_str()).await.map(Vec::into_iter) });
    let mut tcp = HttpConnector::new_with_resolver(resolver);
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let uri = Uri::try_from(format!("http://{host}")).map_err(io::Error::other)?;
    Ok(Box::pin(tcp.oneshot(uri)).await.map_err(io::Error::other)?.into_inner())
}

/// Authenticates a new connection if the caller has a credential for its server. That is looked up
/// each time, so a new certificate applies immediately. Fails with `PermissionDenied` if the address
/// belongs to a different server.
pub async fn secured(server: &str, stream: TcpStream) -> io::Result<Box<dyn Wire>> {
    let credential = Box::pin(credential_for(server, &stream)).await?;
    Ok(authenticated(credential, Connector::of, stream).await?.0)
}

/// Selects a credential in the order of `docs/reference/access-control.md#logins`.
async fn credential_for(server: &str, stream: &TcpStream) -> io::Result<Option<Credential>> {
    let identities = Identities::of_caller();
    if let Some(login) = identities.find(server).map_err(io::Error::other)? {
        return Ok(Some(Credential::Identity(login.into())));
    }
    let local = LocalServer::behind(stream).await?;
    if !local.as_ref().is_some_and(LocalServer::is_owned)
        && let Some(login) = dfs_tls::recognize(&identities, server, stream.peer_addr()?).await?
    {
        return Ok(Some(Credential::Identity(login.into())));
    }
    local_credential(local).await
}

async fn local_credential(server: Option<LocalServer>) -> io::Result<Option<Credential>> {
    let Some(server) = server else { return Ok(None) };
    Ok(match server.connect().await? {
        Some(stream) => Some(Credential::Local(stream)),
        None => server.owner_identity().map(|owner| Credential::Identity(owner.into())),
    })
}

async fn authenticated(
    credential: Option<Credential>,
    to: fn(&Identity) -> dfs_core::Result<Connector>,
    stream: TcpStream,
) -> io::Result<Opened> {
    let socket = Some(stream.as_raw_fd());
    Ok(match credential {
        Some(Credential::Identity(identity)) => {
            let connector = to(&identity).map_err(io::Error::other)?;
            (Box::new(connector.connect(stream).await?), socket)
        }
        Some(Credential::Local(local)) => (Box::new(local), None),
        None => (Box::new(stream), socket),
    })
}

/// A channel over an open connection.
pub(super) async fn channel_over(
    stream: impl Wire + 'static,
) -> Result<Channel, tonic::transport::Error> {
    let mut stream = Some(TokioIo::new(stream));
    let connector = service_fn(move |_: Uri| {
        // The channel cannot reconnect.
        let stream = stream.take().ok_or(io::ErrorKind::NotConnected);
        async move { Ok::<_, io::Error>(stream?) }
    });
    Endpoint::from_static("http://dfs").connect_with_connector(connector).await
}

/// Advice for a single address that refuses connections, as a standby does. `why` is the
/// [`reason`] of the failure.
pub fn standby_hint(server: &str, why: &str) -> Option<String> {
    if has_failover(server) || !why.starts_with("connection refused") {
        return None;
    }
    let login = Identities::of_caller().find(server).ok().flatten();
    let mut hosts = login.map(|login| login.servers).unwrap_or_default();
    hosts.retain(|host| !has_failover(host));
    let list = if hosts.len() > 1 { hosts.join(",") } else { "HOST1,HOST2".to_owned() };
    Some(format!("a standby also refuses connections, so list all name servers: {list}"))
}

/// The root cause of a transport error, whose own message is generic.
pub fn reason(error: &dyn Error) -> String {
    let mut root = error;
    while let Some(source) = root.source() {
        root = source;
    }
    let text = root.to_string();
    // The error number adds nothing to the text.
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}
