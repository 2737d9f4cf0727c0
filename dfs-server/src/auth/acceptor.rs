//! The connection acceptor: performs the TLS handshake and authenticates the peer.

use super::channel::Wire;
use super::{Audit, LocalUser, Peer, owner};
use crate::auth::draining::DrainingStream;
use dfs_core::limits::{HANDSHAKE_MAX, UNAUTHENTICATED_PER_ADDRESS, UNAUTHENTICATED_TIMEOUT};
use dfs_core::{Code, FsError, Result};
use dfs_proto::link::MonitoredStream;
use dfs_tls::BINDING;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tonic::transport::server::Connected;

/// The first byte of a TLS handshake; plain HTTP/2 begins with a letter.
const TLS: u8 = 0x16;
/// A silent client is pinged after this time, and dropped after the same time without progress.
pub const KEEPALIVE: Duration = Duration::from_secs(20);

/// Authenticates peers by their certificates, or by the user that the kernel names.
pub trait Authenticator: Send + Sync {
    /// The TLS configuration.
    fn tls(&self) -> Arc<ServerConfig>;

    /// The audit log.
    fn audit(&self) -> &Audit;

    /// Authenticates the first certificate of a chain. May block on the disk. Fails with
    /// `NotPermitted`.
    fn know(&self, chain: &[CertificateDer<'_>], binding: Option<[u8; 32]>) -> Result<Arc<Peer>>;

    /// Admits an ordinary user of this machine. May block on the disk. Fails with `NotPermitted`.
    fn know_local(&self, user: LocalUser) -> Result<Arc<Peer>>;
}

/// Accepts connections and limits the unauthenticated ones per address.
#[derive(Clone)]
pub struct Acceptor {
    authenticator: Option<Arc<dyn Authenticator>>,
    unauthenticated: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// A connection with its peer.
pub struct Connection {
    stream: MonitoredStream<DrainingStream<Box<dyn Wire>>>,
    peer: Arc<Peer>,
    /// Completes when the connection must close; `None` if it never has to.
    leave: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

/// Counts an unauthenticated connection against its address until dropped.
pub struct UnauthenticatedSlot(Arc<Mutex<HashMap<IpAddr, usize>>>, IpAddr);

impl Drop for UnauthenticatedSlot {
    fn drop(&mut self) {
        let mut unauthenticated = self.0.lock();
        if let Some(count) = unauthenticated.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                unauthenticated.remove(&self.1);
            }
        }
    }
}

impl Acceptor {
    /// Creates an acceptor. Authentication is enabled if `authenticator` is set.
    pub fn new(authenticator: Option<Arc<dyn Authenticator>>) -> Acceptor {
        Acceptor { authenticator, unauthenticated: Arc::default() }
    }

    /// Whether authentication is enabled.
    pub fn authenticates(&self) -> bool {
        self.authenticator.is_some()
    }

    /// Identifies a process at a socket of `--listen`; `None` if it has disconnected.
    pub async fn accept_local(&self, stream: UnixStream) -> Option<Connection> {
        self.accept_unix(stream, LocalUser::name).await
    }

    /// The same at the announced socket. A session of the owner continues there after one that
    /// used the owner's certificate, so both have one name.
    pub(crate) async fn accept_announced(&self, stream: UnixStream) -> Option<Connection> {
        self.accept_unix(stream, |_| owner::NAME.into()).await
    }

    async fn accept_unix(
        &self,
        stream: UnixStream,
        owner_name: fn(LocalUser) -> String,
    ) -> Option<Connection> {
        let Some(authenticator) = &self.authenticator else {
            return Some(Connection::new(Box::new(stream), None, Peer::trusted().into(), None));
        };
        let process = stream.peer_cred().ok()?;
        let (user, verifier) =
            (LocalUser { uid: process.uid(), gid: process.gid() }, authenticator.clone());
        let known = match user.is_owner() {
            true => Ok(Peer::owner(owner_name(user)).into()),
            false => dfs_threads::spawn_blocking(move || verifier.know_local(user)).await.ok()?,
        };
        let (peer, slot) = match known {
            Ok(peer) => {
                authenticator.audit().note("login", peer.name(), "from this machine");
                (peer, None)
            }
            // Keep the connection, so that the client's calls get the reason.
            Err(error) => {
                authenticator.audit().note("refused", &user.name(), &error.message);
                let slot = self.unauthenticated(Ipv4Addr::UNSPECIFIED.into())?;
                (Peer::refused(error.message).into(), Some(slot))
            }
        };
        Some(Connection::new(Box::new(stream), None, peer, slot))
    }

    /// Authenticates a TCP peer; `None` if the handshake fails or its address is over the limit.
    pub async fn accept(&self, stream: TcpStream, address: IpAddr) -> Option<Connection> {
        // Avoids a 40 ms wait for a delayed ACK on small replies. Fails if the peer has
        // disconnected.
        stream.set_nodelay(true).ok()?;
        let socket = Some(stream.as_raw_fd());
        let Some(authenticator) = &self.authenticator else {
            return Some(Connection::new(Box::new(stream), socket, Peer::trusted().into(), None));
        };
        let audit = authenticator.audit();
        let Some(slot) = self.unauthenticated(address) else {
            audit.note("refused", &address.to_string(), "too many unauthenticated connections");
            return None;
        };
        match timeout(HANDSHAKE_MAX, self.greet(authenticator, stream, address)).await {
            Ok(Ok((stream, peer))) => {
                let slot = peer.is_known().is_err().then_some(slot);
                Some(Connection::new(stream, socket, peer, slot))
            }
            Ok(Err(error)) => {
                audit.note("refused", &address.to_string(), &error.message);
                None
            }
            Err(_) => {
                audit.note("refused", &address.to_string(), "the handshake timed out");
                None
            }
        }
    }

    /// Counts an unauthenticated connection; `None` if its address has too many.
    pub fn unauthenticated(&self, address: IpAddr) -> Option<UnauthenticatedSlot> {
        let mut unauthenticated = self.unauthenticated.lock();
        let count = unauthenticated.entry(address).or_default();
        (*count < UNAUTHENTICATED_PER_ADDRESS).then(|| {
            *count += 1;
            UnauthenticatedSlot(self.unauthenticated.clone(), address)
        })
    }

    async fn greet(
        &self,
        authenticator: &Arc<dyn Authenticator>,
        stream: TcpStream,
        address: IpAddr,
    ) -> Result<(Box<dyn Wire>, Arc<Peer>)> {
        let gone = |error: io::Error| FsError::new(Code::NotPermitted, error.to_string());
        let mut first = [0];
        stream.peek(&mut first).await.map_err(gone)?;
        if first != [TLS] {
            // An old or uninvited client: accept plain HTTP/2, so that it gets a readable error.
            return Ok((Box::new(stream), Peer::unauthenticated(None).into()));
        }
        let stream = TlsAcceptor::from(authenticator.tls()).accept(stream).await.map_err(gone)?;
        let binding = stream.get_ref().1.export_keying_material([0; 32], BINDING, None).ok();
        let Some(chain) = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec) else {
            return Ok((Box::new(stream), Peer::unauthenticated(binding).into()));
        };
        let verifier = authenticator.clone();
        let known = dfs_threads::spawn_blocking(move || verifier.know(&chain, binding));
        match known.await.map_err(|e| FsError::new(Code::Io, e.to_string()))? {
            // A server with a file store of its own calls itself.
            Ok(peer) if peer.is_name_server() => Ok((Box::new(stream), peer)),
            Ok(peer) => {
                authenticator.audit().note("login", peer.name(), &format!("from {address}"));
                Ok((Box::new(stream), peer))
            }
            // Keep the connection, so that the client's calls get the reason.
            Err(error) => {
                authenticator.audit().note("refused", &address.to_string(), &error.message);
                Ok((Box::new(stream), Peer::refused(error.message).into()))
            }
        }
    }
}

impl Connection {
    fn new(
        stream: Box<dyn Wire>,
        socket: Option<RawFd>,
        peer: Arc<Peer>,
        slot: Option<UnauthenticatedSlot>,
    ) -> Connection {
        let stays = slot.is_none() && peer.admitted().is_none();
        let own = peer.clone();
        let leave = async move {
            if slot.is_some() && timeout(UNAUTHENTICATED_TIMEOUT, own.ended()).await.is_err() {
                own.end();
            }
            own.ended().await;
        };
        let leave = (!stays).then(|| Box::pin(leave) as Pin<Box<_>>);
        let stream =
            MonitoredStream::server(DrainingStream::new(stream), socket, &peer.link, KEEPALIVE);
        Connection { stream, peer, leave }
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Peer>;

    fn connect_info(&self) -> Arc<Peer> {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // `leave` completes only once the peer is over, so it is never polled after completion.
        let mut has_to_go = self.peer.is_over();
        if let Some(leave) = self.leave.as_mut().filter(|_| !has_to_go) {
            has_to_go = leave.as_mut().poll(cx).is_ready();
        }
        if has_to_go {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
