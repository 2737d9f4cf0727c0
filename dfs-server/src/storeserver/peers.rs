//! Connections to other servers of the cluster.

use crate::auth::{Encrypted, open_route};
use dfs_core::limits::{CONNECTION_WINDOW, MESSAGE_MAX, STREAM_WINDOW};
use dfs_core::{Code, FsError, Result};
use dfs_proto::link::Route;
use dfs_proto::replication::Replicator;
use dfs_proto::v1::file_store_client::FileStoreClient;
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_tls::Pin;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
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
    routes: Mutex<Routes>,
    replicator: Replicator,
    encrypted: Option<Encrypted>,
    /// Replaces TCP.
    transport: Option<Transport>,
}

#[derive(Default)]
struct Routes {
    known: HashMap<(Service, String), Route>,
    /// The certificate that their connections have presented.
    certificate: Option<Pin>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Service {
    NameServer,
    FileStore,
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
        Ok(self.route(address)?.channel)
    }

    /// The file store at an address. Fails like [`to`](Peers::to).
    pub(crate) fn store(&self, address: &str) -> Result<FileStoreClient<Channel>> {
        self.to(address).map(FileStoreClient::new)
    }

    /// Like [`to`](Peers::to), with the link that shows the progress of a transfer.
    pub(crate) fn route(&self, address: &str) -> Result<Route> {
        self.open(Service::FileStore, address)
    }

    /// The name server at an address. Fails like [`to`](Peers::to).
    pub fn names(&self, address: &str) -> Result<Names> {
        let client = NameServerClient::new(self.open(Service::NameServer, address)?.channel);
        Ok(client.max_decoding_message_size(MESSAGE_MAX))
    }

    /// Writes objects, and knows which stores have failed.
    pub(crate) fn replicator(&self) -> &Replicator {
        &self.0.replicator
    }

    /// Records that a request to a store has failed, if that means that it may be unreachable.
    pub(crate) fn note_failure(&self, store: &str, error: &FsError) {
        if error.code == Code::Unavailable
            && let Ok(route) = self.route(store)
        {
            self.0.replicator.avoid((store.to_owned(), route), error);
        }
    }

    fn open(&self, service: Service, address: &str) -> Result<Route> {
        let encrypted = self.0.encrypted.as_ref();
        let certificate = encrypted.and_then(|encrypted| encrypted.stores.certificate());
        let mut routes = self.0.routes.lock();
        if std::mem::replace(&mut routes.certificate, certificate) != certificate {
            // A peer refuses a connection once the certificate that opened it has expired.
            routes.known.clear();
        }
        let key = (service, address.to_owned());
        if let Some(route) = routes.known.get(&key) {
            return Ok(route.clone());
        }
        let connector = encrypted.map(|encrypted| match service {
            Service::NameServer => &encrypted.names,
            Service::FileStore => &encrypted.stores,
        });
        let route = match self.0.transport {
            Some(transport) => transport(endpoint(address)?, address).into(),
            None => open_route(endpoint(address)?, address, connector, PING),
        };
        routes.known.insert(key, route.clone());
        Ok(route)
    }
}

fn endpoint(address: &str) -> Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|e| FsError::new(Code::Invalid, format!("bad address '{address}': {e}")))?;
    Ok(endpoint
        .connect_timeout(CONNECT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME)
        .http2_keep_alive_interval(PING)
        .keep_alive_timeout(PING))
}
