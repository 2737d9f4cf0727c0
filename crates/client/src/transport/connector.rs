//! Opens TCP, TLS and Unix connections to an address.

use super::lookup::{addresses, candidates, has_failover};
use crate::config::{Address, Wire};
use dfs_proto::link;
use dfs_tls::{Connector, Identities, Identity};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use std::collections::BTreeSet;
use std::error::Error;
use std::io;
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

/// An open connection, and its TCP socket if it has one.
pub(super) type Opened = (Box<dyn Wire>, Option<RawFd>);

/// Opens a connection to a name server.
pub(super) async fn open(server: &Address) -> io::Result<Opened> {
    Ok(match server {
        Address::Tcp(server) => {
            let stream = reach(server).await?;
            let socket = stream.as_raw_fd();
            (secured(server, stream).await?, Some(socket))
        }
        Address::Unix(path) => (Box::new(UnixStream::connect(path).await?), None),
        Address::Through(dialer) | Address::Network(dialer, _) => ((dialer.0)().await?, None),
    })
}

/// Opens a connection to a file store of `server`, with the certificate for that server.
pub(super) async fn open_store(address: &str, server: &Address) -> io::Result<Opened> {
    if let Address::Network(_, dialer) = server {
        return Ok(((dialer.0)(address).await?, None));
    }
    let stream = reach(address).await?;
    let socket = Some(stream.as_raw_fd());
    let Address::Tcp(server) = server else { return Ok((Box::new(stream), socket)) };
    let identity = known_identity(server, &stream).await?;
    Ok((encrypted(identity, Connector::to_store, stream).await?, socket))
}

/// Connects to the first name server that answers; only the leader listens.
pub async fn reach(server: &str) -> io::Result<TcpStream> {
    Ok(reach_one(server).await?.1)
}

/// Like [`reach`], and also returns the `HOST:PORT` that accepted.
pub(super) async fn reach_one(server: &str) -> io::Result<(String, TcpStream)> {
    if !has_failover(server) {
        return Ok((server.to_owned(), connect(server).await?));
    }
    let (mut running, mut waiting) = (JoinSet::new(), BTreeSet::new());
    let (deadline, mut last) = (Instant::now() + CONNECT_TIMEOUT, io::ErrorKind::TimedOut.into());
    loop {
        if Instant::now() < deadline {
            for host in candidates(server).await?.into_iter().filter(|h| waiting.insert(h.clone()))
            {
                running.spawn(dfs_threads::boxed(async {
                    (Box::pin(connect_responsive(&host)).await, host)
                }));
            }
        }
        while let Ok(ended) = timeout(RETRY_INTERVAL, running.join_next()).await {
            let (reached, host) = ended.ok_or(last)?.map_err(io::Error::other)?;
            waiting.remove(&host);
            last = match reached {
                Ok(stream) => return Ok((host, stream)),
                Err(error) => error,
            };
        }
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

/// Adds TLS to a new connection if there is an identity for the address, or else for the CA that the
/// server proves. It is looked up each time, so a new certificate applies immediately. Fails with
/// `PermissionDenied` if the address belongs to a different server.
pub async fn secured(server: &str, stream: TcpStream) -> io::Result<Box<dyn Wire>> {
    let mut identity = known_identity(server, &stream).await?;
    if identity.is_none() {
        let (identities, peer) = (Identities::of_caller(), stream.peer_addr()?);
        identity = Box::pin(dfs_tls::recognize(&identities, server, peer)).await?;
    }
    encrypted(identity, Connector::of, stream).await
}

/// The stored identity for an address, or else that of the owner of a local server.
async fn known_identity(server: &str, stream: &TcpStream) -> io::Result<Option<Identity>> {
    match Identities::of_caller().find(server).map_err(io::Error::other)? {
        None => dfs_tls::owner::find(stream).await,
        stored => Ok(stored),
    }
}

async fn encrypted(
    identity: Option<Identity>,
    to: fn(&Identity) -> dfs_core::Result<Connector>,
    stream: TcpStream,
) -> io::Result<Box<dyn Wire>> {
    Ok(match identity {
        Some(identity) => {
            let connector = to(&identity).map_err(io::Error::other)?;
            Box::new(connector.connect(stream).await?)
        }
        None => Box::new(stream),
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
