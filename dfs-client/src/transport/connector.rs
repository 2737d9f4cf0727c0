//! How an address is reached.

use super::written::{Counted, Written};
use crate::config::{Address, Dialer, Wire};
use dfs_core::source::ZOOKEEPER;
use dfs_tls::{Connector, Identities, Identity};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::{Service, ServiceExt, service_fn};

/// Longest time to open a connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects to a Unix socket, whatever the URI says.
pub(super) fn unix(
    path: PathBuf,
) -> impl Service<Uri, Response = TokioIo<UnixStream>, Error = io::Error, Future: Send> + Send {
    service_fn(move |_: Uri| {
        let path = path.clone();
        async move { Ok(TokioIo::new(UnixStream::connect(path).await?)) }
    })
}

/// Connects through somebody else, whatever the URI says.
pub(super) fn dialed(
    dialer: Dialer,
) -> impl Service<Uri, Response = TokioIo<Box<dyn Wire>>, Error = io::Error, Future: Send> + Send {
    service_fn(move |_: Uri| {
        let dialing = (dialer.0)();
        async move { Ok(TokioIo::new(dialing.await?)) }
    })
}

/// All who may be the server now.
async fn candidates(server: &str) -> io::Result<Vec<String>> {
    match server.strip_prefix(ZOOKEEPER) {
        Some(cluster) => {
            let leader = dfs_oracle::leader_of(cluster).await;
            Ok(vec![leader.map_err(|error| io::Error::other(error.message))?])
        }
        None => Ok(server.split(',').map(str::to_owned).collect()),
    }
}

/// Connects to whichever name server answers first: only the one that leads listens.
pub async fn reach(server: &str) -> io::Result<TcpStream> {
    Ok(reach_one(server).await?.1)
}

/// The same, with `HOST:PORT` of the one that has answered.
pub(super) async fn reach_one(server: &str) -> io::Result<(String, TcpStream)> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let mut running = JoinSet::new();
    for host in candidates(server).await? {
        let uri = Uri::try_from(format!("http://{host}")).map_err(io::Error::other)?;
        let connecting = tcp.clone().oneshot(uri);
        running.spawn(async { connecting.await.map(|stream| (host, stream.into_inner())) });
    }
    let mut last = io::Error::from(io::ErrorKind::NotConnected);
    while let Some(reached) = running.join_next().await {
        match reached.map_err(io::Error::other)? {
            Ok(reached) => return Ok(reached),
            Err(error) => last = io::Error::other(error),
        }
    }
    Err(last)
}

/// Connects to `server`, whatever the URI says.
pub fn tcp(
    server: &str,
) -> impl Service<Uri, Response = TokioIo<Box<dyn Wire>>, Error = io::Error, Future: Send> + Send + use<>
{
    let server = server.to_owned();
    service_fn(move |_: Uri| {
        let server = server.clone();
        async move {
            let stream = reach(&server).await?;
            Ok(TokioIo::new(secured(&server, stream).await?))
        }
    })
}

/// Connects to a file store of `server`, with the certificate that there is for that one.
pub(super) fn store(
    address: &str,
    server: &Address,
) -> impl Service<Uri, Response = TokioIo<Box<dyn Wire>>, Error = io::Error, Future: Send> + Send + use<>
{
    let address = address.to_owned();
    let (server, dialer) = match server {
        Address::Tcp(server) => (Some(server.clone()), None),
        Address::Unix(_) | Address::Through(_) => (None, None),
        Address::Network(_, dialer) => (None, Some(*dialer)),
    };
    service_fn(move |_: Uri| {
        let (address, server) = (address.clone(), server.clone());
        async move {
            if let Some(dialer) = dialer {
                return Ok(TokioIo::new((dialer.0)(&address).await?));
            }
            let stream = reach(&address).await?;
            let Some(server) = server else { return Ok(TokioIo::new(Box::new(stream) as Box<_>)) };
            Ok(TokioIo::new(encrypted(&server, Connector::to_store, stream).await?))
        }
    })
}

/// Encrypts a new connection if the server is known to want that. What is known is looked up each time: so a
/// new certificate counts at once. Fails with `PermissionDenied` if it is another server.
pub async fn secured(server: &str, stream: TcpStream) -> io::Result<Box<dyn Wire>> {
    encrypted(server, Connector::of, stream).await
}

async fn encrypted(
    server: &str,
    to: fn(&Identity) -> dfs_core::Result<Connector>,
    stream: TcpStream,
) -> io::Result<Box<dyn Wire>> {
    let identity = match Identities::of_caller().find(server).map_err(io::Error::other)? {
        None => dfs_tls::owner::find(&stream).await?,
        stored => stored,
    };
    Ok(match identity {
        Some(identity) => {
            let connector = to(&identity).map_err(io::Error::other)?;
            Box::new(connector.connect(stream).await?)
        }
        None => Box::new(stream),
    })
}

/// Calls over a connection that is open.
pub(super) async fn over(stream: impl Wire + 'static) -> Result<Channel, tonic::transport::Error> {
    let mut stream = Some(TokioIo::new(stream));
    let connector = service_fn(move |_: Uri| {
        // There is no second one.
        let stream = stream.take().ok_or(io::ErrorKind::NotConnected);
        async move { Ok::<_, io::Error>(stream?) }
    });
    Endpoint::from_static("http://dfs").connect_with_connector(connector).await
}

/// What is behind an error of the transport, which says no more than that itself.
pub fn reason(error: &dyn Error) -> String {
    let mut root = error;
    while let Some(source) = root.source() {
        root = source;
    }
    let text = root.to_string();
    // The number of an error says nothing that its text does not.
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

/// The same connections, which count what they write.
pub(super) fn counted<C, S>(
    connector: S,
    written: &Written,
) -> impl Service<Uri, Response = TokioIo<Counted<C>>, Error = io::Error, Future: Send> + Send + use<C, S>
where
    C: Send + 'static,
    S: Service<Uri, Response = TokioIo<C>, Error = io::Error, Future: Send> + Send,
{
    let written = written.clone();
    connector.map_response(move |io: TokioIo<C>| {
        TokioIo::new(Counted::new(io.into_inner(), written.clone()))
    })
}
