//! TLS connections to other servers of a cluster.

use dfs_core::{Code, FsError, Result};
use dfs_proto::link::{Link, MonitoredStream, Route, monitored_endpoint};
use dfs_proto::v1::auth_client::AuthClient;
use dfs_tls::{Connector, Invitation};
use futures_util::future::select_ok;
use hyper_util::rt::TokioIo;
use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// The connection timeout.
const CONNECT: Duration = Duration::from_secs(10);

/// A bidirectional byte stream.
pub(super) trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// The connectors to other servers of the same CA.
#[derive(Clone)]
pub struct Encrypted {
    /// To name servers.
    pub names: Connector,
    /// To file stores.
    pub stores: Connector,
}

/// A route to `host:port` that connects on first use and reconnects after a failure. A connection
/// fails when a ping is unanswered and no data moves for `silence`.
pub(crate) fn route(
    endpoint: Endpoint,
    address: &str,
    connector: Option<&Connector>,
    silence: Duration,
) -> Route {
    let (link, connector, address) = (Link::default(), connector.cloned(), address.to_owned());
    let (endpoint, shared) = (monitored_endpoint(endpoint), link.clone());
    let channel = endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        let (link, connector, address) = (shared.clone(), connector.clone(), address.clone());
        async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let socket = Some(stream.as_raw_fd());
            let wire: Box<dyn Wire> = match connector {
                Some(connector) => Box::new(connector.connect(stream).await?),
                None => Box::new(stream),
            };
            io::Result::Ok(TokioIo::new(MonitoredStream::client(wire, socket, &link, silence)))
        }
    }));
    Route { channel, link }
}

/// A channel to `host:port` that connects on first use and reconnects after a failure.
pub fn open(endpoint: Endpoint, address: &str, connector: &Connector) -> Channel {
    let (connector, address) = (connector.clone(), address.to_owned());
    endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        let (connector, address) = (connector.clone(), address.clone());
        async move { connect(&address, &connector).await }
    }))
}

/// A channel to `host:port` without TLS that connects on first use; `None` for an invalid address.
pub(super) fn unencrypted(address: &str) -> Option<Channel> {
    Some(Endpoint::from_shared(format!("http://{address}")).ok()?.connect_lazy())
}

async fn connect(
    address: &str,
    connector: &Connector,
) -> io::Result<TokioIo<dfs_tls::Stream<TcpStream>>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    connector.connect(stream).await.map(TokioIo::new)
}

/// An `Auth` client with its own connection to a name server. Fails with `Unavailable`.
pub async fn auth(server: &str, connector: &Connector) -> Result<AuthClient<Channel>> {
    once(server, connector).await.map(AuthClient::new)
}

/// A connection to a name server that is not reopened. Fails with `Unavailable`.
pub async fn once(server: &str, connector: &Connector) -> Result<Channel> {
    let away =
        |why: String| FsError::new(Code::Unavailable, format!("name server {server}: {why}"));
    let connected = timeout(CONNECT, connect(server, connector)).await;
    let connected = connected.map_err(|_| away("connection timed out".into()))?;
    let mut stream = Some(connected.map_err(|error| away(error.to_string()))?);
    let once = service_fn(move |_: Uri| {
        // The connection is not reopened.
        let stream = stream.take().ok_or(io::ErrorKind::NotConnected);
        async move { Ok::<_, io::Error>(stream?) }
    });
    let endpoint = Endpoint::from_static("http://dfs");
    let channel = Box::pin(endpoint.connect_with_connector(once));
    channel.await.map_err(|error| away(error.to_string()))
}

/// Whether the server's certificate is refused.
pub(super) async fn is_untrusted(server: &str, connector: &Connector) -> bool {
    let connected = timeout(CONNECT, connect(server, connector)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied)
}

/// An `Auth` client for the server that issued an invitation, or for the one of its name servers
/// that leads.
pub async fn invited(invitation: &Invitation) -> Result<AuthClient<Channel>> {
    let connector = Connector::invited(invitation.pin)?;
    let attempts = invitation.server.split(',').map(|server| Box::pin(auth(server, &connector)));
    Ok(select_ok(attempts).await?.0)
}
