//! Encrypted connections to other servers of a cluster.

use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::auth_client::AuthClient;
use dfs_tls::{Connector, Invitation};
use hyper_util::rt::TokioIo;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// Longest wait for one.
const CONNECT: Duration = Duration::from_secs(10);

/// How servers of the same authority reach each other.
#[derive(Clone)]
pub struct Encrypted {
    /// The name server.
    pub names: Connector,
    /// File stores.
    pub stores: Connector,
}

/// One to `host:port`, opened when it is first used, and again after it broke.
pub fn open(endpoint: Endpoint, address: &str, connector: &Connector) -> Channel {
    let (connector, address) = (connector.clone(), address.to_owned());
    endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        let (connector, address) = (connector.clone(), address.clone());
        async move { connect(&address, &connector).await }
    }))
}

async fn connect(
    address: &str,
    connector: &Connector,
) -> io::Result<TokioIo<dfs_tls::Stream<TcpStream>>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    connector.connect(stream).await.map(TokioIo::new)
}

/// Questions to a name server about who one is, over a connection of their own. Fails with `Unavailable`.
pub async fn auth(server: &str, connector: &Connector) -> Result<AuthClient<Channel>> {
    once(server, connector).await.map(AuthClient::new)
}

/// A connection to a name server that is not reopened. Fails with `Unavailable`.
pub async fn once(server: &str, connector: &Connector) -> Result<Channel> {
    let away =
        |why: String| FsError::new(Code::Unavailable, format!("name server {server}: {why}"));
    let connected = timeout(CONNECT, connect(server, connector)).await;
    let connected = connected.map_err(|_| away("no answer in time".into()))?;
    let mut stream = Some(connected.map_err(|error| away(error.to_string()))?);
    let once = service_fn(move |_: Uri| {
        // There is no second one.
        let stream = stream.take().ok_or(io::ErrorKind::NotConnected);
        async move { Ok::<_, io::Error>(stream?) }
    });
    let endpoint = Endpoint::from_static("http://dfs");
    let channel = Box::pin(endpoint.connect_with_connector(once));
    channel.await.map_err(|error| away(error.to_string()))
}

/// The same to one that has invited.
pub async fn invited(invitation: &Invitation) -> Result<AuthClient<Channel>> {
    auth(&invitation.server, &Connector::invited(invitation.pin)?).await
}
