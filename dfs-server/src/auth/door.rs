//! Where clients come in: finds out who is at the other end of a connection.

use super::{Audit, Peer, machine};
use crate::auth::lasting::Lasting;
use dfs_core::access::Credentials;
use dfs_core::limits::{HANDSHAKE_MAX, STRANGER_MAX, STRANGERS_PER_ADDRESS};
use dfs_core::{Code, FsError, Result};
use dfs_proto::link::Watched;
use dfs_tls::BINDING;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tonic::transport::server::Connected;

/// How the first message of TLS begins; HTTP/2 begins with a letter.
const TLS: u8 = 0x16;
/// A silent client is pinged after this time, and dropped after the same time without progress.
pub const KEEPALIVE: Duration = Duration::from_secs(20);

/// Who knows whom a server lets in.
pub trait Porter: Send + Sync {
    /// How connections are encrypted.
    fn tls(&self) -> Arc<ServerConfig>;

    /// Where it is noted who came.
    fn audit(&self) -> &Audit;

    /// Whose the first certificate of a chain is. May wait for the disk. Fails with `NotPermitted` if he is not let in.
    fn know(&self, chain: &[CertificateDer<'_>], binding: Option<[u8; 32]>) -> Result<Arc<Peer>>;
}

/// What all connections share.
#[derive(Clone)]
pub struct Door {
    porter: Option<Arc<dyn Porter>>,
    strangers: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// A connection, and who is at its other end.
pub struct Guest {
    stream: Watched<Lasting<Box<dyn Wire>>>,
    peer: Arc<Peer>,
    /// Ends when he has left; none: he may always stay.
    leave: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

/// Bytes in both directions.
trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// Counts a connection of somebody whom the server does not know yet.
pub struct Stranger(Arc<Mutex<HashMap<IpAddr, usize>>>, IpAddr);

impl Drop for Stranger {
    fn drop(&mut self) {
        let mut strangers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = strangers.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                strangers.remove(&self.1);
            }
        }
    }
}

impl Door {
    /// To a server that asks who somebody is if it has a porter.
    pub fn new(porter: Option<Arc<dyn Porter>>) -> Door {
        Door { porter, strangers: Arc::default() }
    }

    /// Whether the server asks who somebody is.
    pub fn asks(&self) -> bool {
        self.porter.is_some()
    }

    /// Who a process of this machine is; none: it has gone already.
    pub async fn meet_local(&self, stream: UnixStream) -> Option<Guest> {
        if self.porter.is_none() {
            return Some(Guest::new(Box::new(stream), None, Peer::anybody().into(), None));
        }
        let uid = stream.peer_cred().ok()?.uid();
        let who =
            tokio::task::spawn_blocking(move || machine::user(&uid.to_string())).await.ok()?;
        let who = who.unwrap_or_else(|_| Credentials::new(uid, uid, Vec::new()));
        Some(Guest::new(Box::new(stream), None, Peer::local(who).into(), None))
    }

    /// Who it is at the other end of a network; none: he said nothing that could be understood.
    pub async fn meet(&self, stream: TcpStream, address: IpAddr) -> Option<Guest> {
        // Without it a small answer waits 40 ms for the peer's delayed ACK. It fails if the peer has gone.
        stream.set_nodelay(true).ok()?;
        let socket = Some(stream.as_raw_fd());
        let Some(porter) = &self.porter else {
            return Some(Guest::new(Box::new(stream), socket, Peer::anybody().into(), None));
        };
        let audit = porter.audit();
        let Some(stranger) = self.stranger(address) else {
            audit.note("refused", &address.to_string(), "too many connections without a name");
            return None;
        };
        match timeout(HANDSHAKE_MAX, self.greet(porter, stream, address)).await {
            Ok(Ok((stream, peer))) => {
                let stranger = peer.is_known().is_err().then_some(stranger);
                Some(Guest::new(stream, socket, peer, stranger))
            }
            Ok(Err(error)) => {
                audit.note("refused", &address.to_string(), &error.message);
                None
            }
            Err(_) => {
                audit.note("refused", &address.to_string(), "no word in time");
                None
            }
        }
    }

    /// Counts somebody as long as that is kept; none: there are too many of this address.
    pub fn stranger(&self, address: IpAddr) -> Option<Stranger> {
        let mut strangers = self.strangers.lock().unwrap_or_else(PoisonError::into_inner);
        let count = strangers.entry(address).or_default();
        (*count < STRANGERS_PER_ADDRESS).then(|| {
            *count += 1;
            Stranger(self.strangers.clone(), address)
        })
    }

    async fn greet(
        &self,
        porter: &Arc<dyn Porter>,
        stream: TcpStream,
        address: IpAddr,
    ) -> Result<(Box<dyn Wire>, Arc<Peer>)> {
        let gone = |error: io::Error| FsError::new(Code::NotPermitted, error.to_string());
        let mut first = [0];
        stream.peek(&mut first).await.map_err(gone)?;
        if first != [TLS] {
            // An old client, or one that was not invited: it is told so in its own words.
            return Ok((Box::new(stream), Peer::stranger(None).into()));
        }
        let stream = TlsAcceptor::from(porter.tls()).accept(stream).await.map_err(gone)?;
        let binding = stream.get_ref().1.export_keying_material([0; 32], BINDING, None).ok();
        let Some(chain) = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec) else {
            return Ok((Box::new(stream), Peer::stranger(binding).into()));
        };
        let its = porter.clone();
        let known = tokio::task::spawn_blocking(move || its.know(&chain, binding));
        match known.await.map_err(|e| FsError::new(Code::Io, e.to_string()))? {
            // A server with a file store of its own calls itself.
            Ok(peer) if peer.is_name_server() => Ok((Box::new(stream), peer)),
            Ok(peer) => {
                porter.audit().note("login", peer.name(), &format!("from {address}"));
                Ok((Box::new(stream), peer))
            }
            // He is told so.
            Err(error) => {
                porter.audit().note("refused", &address.to_string(), &error.message);
                Ok((Box::new(stream), Peer::refused(error.message).into()))
            }
        }
    }
}

impl Guest {
    fn new(
        stream: Box<dyn Wire>,
        socket: Option<RawFd>,
        peer: Arc<Peer>,
        stranger: Option<Stranger>,
    ) -> Guest {
        let stays = stranger.is_none() && peer.admitted().is_none();
        let his = peer.clone();
        let leave = async move {
            if stranger.is_some() && timeout(STRANGER_MAX, his.ended()).await.is_err() {
                his.end();
            }
            his.ended().await;
        };
        let leave = (!stays).then(|| Box::pin(leave) as Pin<Box<_>>);
        let stream = Watched::server(Lasting::new(stream), socket, &peer.link, KEEPALIVE);
        Guest { stream, peer, leave }
    }
}

impl Connected for Guest {
    type ConnectInfo = Arc<Peer>;

    fn connect_info(&self) -> Arc<Peer> {
        self.peer.clone()
    }
}

impl AsyncRead for Guest {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // It is ready only when he has to go, and not looked at after that.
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

impl AsyncWrite for Guest {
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
