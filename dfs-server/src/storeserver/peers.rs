//! Connections to other servers of the cluster.

use crate::auth::{Encrypted, open_channel};
use dfs_core::limits::{CONNECTION_WINDOW, MESSAGE_MAX, STREAM_WINDOW};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_tls::Connector;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// The HTTP/2 frame size, the same as for clients.
const FRAME: u32 = 256 << 10;
/// The connection timeout.
const CONNECT: Duration = Duration::from_secs(1);
/// The ping interval and timeout.
const PING: Duration = Duration::from_secs(5);

/// Calls to a name server.
pub type Names = NameServerClient<Channel>;

/// Connections by address, opened when they are first used. Clones share them.
#[derive(Clone, Default)]
pub struct Peers(Arc<Inner>);

#[derive(Default)]
struct Inner {
    names: Mutex<HashMap<String, Channel>>,
    stores: Mutex<HashMap<String, Channel>>,
    encrypted: Option<Encrypted>,
    /// Replaces TCP.
    transport: Option<Transport>,
}

/// Opens a channel with these settings to `host:port`.
type Transport = fn(Endpoint, &str) -> Channel;

impl Peers {
    /// Connections that use TLS if `encrypted` is set.
    pub fn new(encrypted: Option<Encrypted>) -> Peers {
        Peers(Arc::new(Inner { encrypted, ..Inner::default() }))
    }

    /// Connections over another transport than TCP, such as a simulated network.
    pub fn over(transport: Transport) -> Peers {
        Peers(Arc::new(Inner { transport: Some(transport), ..Inner::default() }))
    }

    /// Whether authentication is enabled.
    pub fn is_encrypted(&self) -> bool {
        self.0.encrypted.is_some()
    }

    /// The channel to the file store at `host:port`. Fails with `Invalid` for a malformed address.
    pub fn to(&self, address: &str) -> Result<Channel> {
        let encrypted = self.0.encrypted.as_ref().map(|encrypted| &encrypted.stores);
        open(&self.0.stores, address, encrypted, self.0.transport)
    }

    /// The name server at an address. Fails like [`to`](Peers::to).
    pub fn names(&self, address: &str) -> Result<Names> {
        let encrypted = self.0.encrypted.as_ref().map(|encrypted| &encrypted.names);
        let client =
            NameServerClient::new(open(&self.0.names, address, encrypted, self.0.transport)?);
        Ok(client.max_decoding_message_size(MESSAGE_MAX))
    }
}

fn open(
    known: &Mutex<HashMap<String, Channel>>,
    address: &str,
    encrypted: Option<&Connector>,
    transport: Option<Transport>,
) -> Result<Channel> {
    let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(channel) = known.get(address) {
        return Ok(channel.clone());
    }
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|e| FsError::new(Code::Invalid, format!("bad address '{address}': {e}")))?;
    let endpoint = endpoint
        .tcp_nodelay(true)
        .connect_timeout(CONNECT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME)
        .http2_keep_alive_interval(PING)
        .keep_alive_timeout(PING);
    let channel = match (transport, encrypted) {
        (Some(transport), _) => transport(endpoint, address),
        (None, None) => endpoint.connect_lazy(),
        (None, Some(connector)) => open_channel(endpoint, address, connector),
    };
    known.insert(address.to_owned(), channel.clone());
    Ok(channel)
}
