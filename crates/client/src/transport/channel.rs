//! The connections to the server. There are three, so that bulk data delays neither metadata nor
//! renewals, plus that of [`Direct`](super::direct::Direct) and those of [`LongCallRoutes`].

use super::connector::{Opened, open, open_store};
use super::long_calls::LongCallRoutes;
use super::lookup::has_failover;
use super::stream::CallStream;
use super::written::{CountingStream, WriteCounter};
use crate::config::Address;
use dfs_core::limits::{CONNECTION_WINDOW, MESSAGE_MAX, STREAM_WINDOW};
use dfs_core::window::{COST_MAX, MEMORY_MAX};
use dfs_core::{Code, FsError, Result};
use dfs_proto::link::{Link, MonitoredStream, Route, monitored_endpoint};
use dfs_proto::v1::calls_client::CallsClient;
use dfs_proto::v1::coherence_client::CoherenceClient;
use dfs_proto::v1::meta_client::MetaClient;
use dfs_proto::v1::session_client::SessionClient;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// Largest HTTP/2 frame; decides the speed of bulk data.
const DATA_FRAME: u32 = 256 << 10;
/// Ping interval on long-lived connections.
const PING_EVERY: Duration = Duration::from_secs(10);
/// The same with several name servers, of which another may have taken over.
const PING_EVERY_WITH_FAILOVER: Duration = Duration::from_secs(2);
/// A peer that neither answers a ping nor transfers data for this long is gone.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time to open a connection, including the TLS handshake behind the queue of a slow link.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Renewals and invalidations: always pinged.
    Control,
    /// Metadata, leases, locks: pinged while a call waits, so that long waits notice a lost peer.
    Metadata,
    /// Objects: big frames.
    Data,
    /// Like `Metadata`, for short calls. It is not read between them, so pings go unanswered.
    Direct,
}

/// The connections requests go over. Opened when first used, and again after they broke.
#[derive(Clone, Debug)]
pub struct Channels {
    metadata: Route,
    data: Route,
    calls: Option<CallStream>,
    overflow: Arc<Overflow>,
    /// Counts a long call on the connection in `metadata`.
    _reservation: Option<Arc<Route>>,
}

/// The state for opening further metadata connections.
#[derive(Debug)]
struct Overflow {
    server: Address,
    runtime: Handle,
    routes: LongCallRoutes,
}

impl Channels {
    /// Connections to `server`. Must be called inside the runtime that shall drive them.
    pub fn new(server: &Address) -> Result<Channels> {
        let metadata = connect(server, Purpose::Metadata)?;
        let calls = Some(call_stream(metadata.channel.clone(), Handle::current()));
        let (data, routes) =
            (connect(server, Purpose::Data)?, LongCallRoutes::new(metadata.clone()));
        let overflow = Overflow { server: server.clone(), runtime: Handle::current(), routes };
        Ok(Channels { metadata, data, calls, overflow: Arc::new(overflow), _reservation: None })
    }

    /// The stream that small calls share, if the server has it.
    pub fn stream(&self) -> Option<&CallStream> {
        self.calls.as_ref().filter(|calls| !calls.is_absent())
    }

    /// The same services over the data connection, for a request that would delay the others.
    pub(crate) fn bulk(&self) -> Channels {
        self.over(self.data(), None)
    }

    /// The same services for one call that can stay open for long, until the result is dropped.
    pub(crate) fn for_long_call(&self) -> Result<Channels> {
        let Overflow { server, runtime, routes } = &*self.overflow;
        let route = routes.reserve(|| {
            let _context = runtime.enter();
            connect(server, Purpose::Metadata)
        })?;
        Ok(self.over(Route::clone(&route), Some(route)))
    }

    fn over(&self, metadata: Route, reservation: Option<Arc<Route>>) -> Channels {
        let (data, overflow) = (self.data(), self.overflow.clone());
        Channels { metadata, data, calls: None, overflow, _reservation: reservation }
    }

    /// The namespace service.
    pub fn meta(&self) -> MetaClient<Channel> {
        MetaClient::new(self.metadata.channel.clone())
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX)
    }

    /// The service of leases, commits and locks.
    pub fn coherence(&self) -> CoherenceClient<Channel> {
        CoherenceClient::new(self.metadata.channel.clone())
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX)
    }

    /// The channel to the name server, for requests about file stores.
    pub fn names(&self) -> &Channel {
        &self.metadata.channel
    }

    /// The link below the calls to the name server.
    pub fn link(&self) -> &Link {
        &self.metadata.link
    }

    /// The route to the objects that the server stores itself.
    pub fn data(&self) -> Route {
        self.data.clone()
    }
}

/// A data connection to the file store of `server` at `host:port`, opened on first use.
pub fn data_channel(address: &str, server: &Address) -> Result<Route> {
    let endpoint = endpoint(&Address::Tcp(address.to_owned()), Purpose::Data)?;
    let (address, server) = (address.to_owned(), server.clone());
    Ok(watched(&endpoint, move || {
        let (address, server) = (address.clone(), server.clone());
        async move { open_store(&address, &server).await }
    }))
}

/// Opens the connection of a program that has no session, with these settings. The connection fails
/// after a ping has been unanswered for `timeout` without progress.
pub async fn connect_now(
    endpoint: Endpoint,
    server: Address,
    timeout: Duration,
) -> Result<Channel, tonic::transport::Error> {
    let connector = service_fn(move |_: Uri| {
        let server = server.clone();
        async move {
            let (wire, socket) = open(&server).await?;
            io::Result::Ok(TokioIo::new(MonitoredStream::client(
                wire,
                socket,
                &Link::default(),
                timeout,
            )))
        }
    });
    monitored_endpoint(endpoint).connect_with_connector(connector).await
}

/// The session service on a connection of its own, opened when first used.
pub fn session_client(server: &Address) -> Result<SessionClient<Channel>> {
    Ok(SessionClient::new(connect(server, Purpose::Control)?.channel)
        .max_decoding_message_size(MESSAGE_MAX)
        .max_encoding_message_size(MESSAGE_MAX))
}

/// The stream of calls over a connection, driven by `runtime`.
pub(super) fn call_stream(channel: Channel, runtime: Handle) -> CallStream {
    let client = CallsClient::new(channel)
        .max_decoding_message_size(MESSAGE_MAX)
        .max_encoding_message_size(MESSAGE_MAX);
    CallStream::new(client, runtime)
}

fn connect(server: &Address, purpose: Purpose) -> Result<Route> {
    let (endpoint, server) = (endpoint(server, purpose)?, server.clone());
    Ok(watched(&endpoint, move || {
        let server = server.clone();
        async move { open(&server).await }
    }))
}

/// A channel whose connections come from `open` when they are needed.
fn watched<F>(endpoint: &Endpoint, open: impl Fn() -> F + Send + 'static) -> Route
where
    F: Future<Output = io::Result<Opened>> + Send + 'static,
{
    let link = Link::default();
    let shared = link.clone();
    let channel = endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        let (opening, link) = (open(), shared.clone());
        async move {
            let (wire, socket) = opening.await?;
            io::Result::Ok(TokioIo::new(MonitoredStream::client(wire, socket, &link, PING_TIMEOUT)))
        }
    }));
    Route { channel, link }
}

/// Calls over a connection for [`Purpose::Direct`], driven by `runtime`.
pub(super) fn direct_calls(server: &Address, runtime: Handle) -> Result<CallStream> {
    Ok(call_stream(connect(server, Purpose::Direct)?.channel, runtime))
}

/// A connection for [`Purpose::Direct`] that counts what it writes.
pub(super) fn connect_direct(server: &Address, written: &WriteCounter) -> Result<Channel> {
    let endpoint = endpoint(server, Purpose::Direct)?;
    let (server, written) = (server.clone(), written.clone());
    Ok(
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
            let (server, written) = (server.clone(), written.clone());
            async move {
                io::Result::Ok(TokioIo::new(CountingStream::new(open(&server).await?.0, written)))
            }
        })),
    )
}

fn endpoint(server: &Address, purpose: Purpose) -> Result<Endpoint> {
    let endpoint = match server {
        // For other addresses, only the connector needs the real target.
        Address::Tcp(host_port) if !has_failover(host_port) => {
            let uri = format!("http://{host_port}");
            Endpoint::from_shared(uri).map_err(|e| {
                FsError::new(Code::Invalid, format!("server address '{host_port}': {e}"))
            })?
        }
        // The name is only for the HTTP headers.
        Address::Tcp(_) | Address::Unix(_) | Address::Through(_) | Address::Network(..) => {
            Endpoint::from_static("http://dfs")
        }
    };
    let ping = match server {
        Address::Tcp(hosts) if has_failover(hosts) => PING_EVERY_WITH_FAILOVER,
        _ => PING_EVERY,
    };
    let endpoint = monitored_endpoint(endpoint)
        .tcp_nodelay(true)
        .connect_timeout(OPEN_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    Ok(match purpose {
        Purpose::Control => endpoint.http2_keep_alive_interval(ping).keep_alive_while_idle(true),
        Purpose::Metadata => endpoint.http2_keep_alive_interval(ping),
        Purpose::Direct => endpoint,
        // The client's own window limits what it requests.
        Purpose::Data => endpoint
            .initial_stream_window_size(COST_MAX as u32)
            .initial_connection_window_size(MEMORY_MAX as u32)
            .max_frame_size(DATA_FRAME)
            .http2_keep_alive_interval(PING_TIMEOUT),
    })
}
