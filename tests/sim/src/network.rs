//! Connections of the simulated network, and faults of single connections.
//!
//! A partition affects all connections between two machines alike. The faults here let one
//! connection overtake another.

use crate::machine;
use dfs_client::config::{Dialing, Wire};
use dfs_proto::link::{Link, MonitoredStream};
use dfs_server::auth::KEEPALIVE;
use dfs_server::auth::Peer;
use dfs_server::auth::draining::DrainingStream;
use hyper_util::rt::TokioIo;
use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::server::Connected;
pub use tonic::transport::{Channel, Endpoint};
use turmoil::net::{TcpListener, TcpStream};

/// The port of every server.
const PORT: u16 = 7440;
/// Longest delay of a retransmitted segment.
const DELAY_MAX: Duration = Duration::from_millis(150);
/// Longest time that a request stays in the network after its connection was reset.
const STRAGGLE_MAX: Duration = Duration::from_millis(800);

static FLAWS: OnceLock<FaultRates> = OnceLock::new();

/// Probabilities of the faults of a connection.
#[derive(Clone, Copy, Debug)]
pub struct FaultRates {
    /// Received data is delayed, as by a retransmission.
    pub delays: f64,
    /// A client's write resets its connection, and still reaches the server later.
    pub resets: f64,
}

impl FaultRates {
    pub const NONE: FaultRates = FaultRates { delays: 0.0, resets: 0.0 };

    /// Applies to all connections of this process.
    pub fn install(self) {
        FLAWS.get_or_init(|| self);
    }

    fn get() -> FaultRates {
        FLAWS.get().copied().unwrap_or(FaultRates::NONE)
    }
}

fn fraction() -> f64 {
    u64::from_le_bytes(machine::chance()) as f64 / u64::MAX as f64
}

fn occurs(probability: f64) -> bool {
    probability > 0.0 && fraction() < probability
}

/// `host:port` of the server on a machine.
pub fn address(machine: &str) -> String {
    format!("{machine}:{PORT}")
}

/// Connects to `host:port`.
pub fn dial(address: &str) -> Dialing {
    let address = address.to_owned();
    Box::pin(async move {
        let stream = TcpStream::connect(address.as_str()).await?;
        Ok(Box::new(Connection::new(stream, FaultRates::get().resets)) as Box<dyn Wire>)
    })
}

/// A gRPC channel whose connections come from `dial`.
pub fn channel(endpoint: Endpoint, dial: impl Fn() -> Dialing + Send + 'static) -> Channel {
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let dialing = dial();
        async move { dialing.await.map(TokioIo::new) }
    }))
}

/// Serves `routes` until the machine dies.
pub async fn serve(routes: Routes) -> turmoil::Result {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let (accepted, incoming) = mpsc::channel(1);
    dfs_threads::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let connection = DrainingStream::new(Connection::new(stream, 0.0));
            let connection = MonitoredStream::server(connection, None, &Link::default(), KEEPALIVE);
            if accepted.send(Ok::<_, io::Error>(connection)).await.is_err() {
                return;
            }
        }
    });
    let router = dfs_server::app::server::grpc().add_routes(routes);
    Ok(router.serve_with_incoming(ReceiverStream::new(incoming)).await?)
}

/// One end of a connection.
struct Connection {
    /// `None` after a reset.
    stream: Option<TcpStream>,
    resets: f64,
    /// Received data, and the time at which it is delivered.
    delayed: Option<(Vec<u8>, Pin<Box<Sleep>>)>,
}

impl Connection {
    fn new(stream: TcpStream, resets: f64) -> Connection {
        Connection { stream: Some(stream), resets, delayed: None }
    }

    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        self.stream.as_mut().map(Pin::new).ok_or(io::ErrorKind::ConnectionReset.into())
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Peer>;

    /// As without authentication. A file store refuses a connection that has no peer.
    fn connect_info(&self) -> Arc<Peer> {
        Arc::new(Peer::trusted())
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.delayed.is_none() {
            let before = buf.filled().len();
            ready!(self.stream()?.poll_read(cx, buf))?;
            if buf.filled().len() == before || !occurs(FaultRates::get().delays) {
                return Poll::Ready(Ok(()));
            }
            let delay = Box::pin(sleep(DELAY_MAX.mul_f64(fraction())));
            self.delayed = Some((buf.filled()[before..].to_vec(), delay));
            buf.set_filled(before);
        }
        let (data, delay) = self.delayed.as_mut().expect("data is delayed");
        ready!(delay.as_mut().poll(cx));
        let len = data.len().min(buf.remaining());
        buf.put_slice(data.drain(..len).as_slice());
        if data.is_empty() {
            self.delayed = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if occurs(self.resets)
            && let Some(mut stream) = self.stream.take()
        {
            let straggler = buf.to_vec();
            dfs_threads::spawn(async move {
                sleep(STRAGGLE_MAX.mul_f64(fraction())).await;
                // The server may have closed the connection by now.
                let _ = stream.write_all(&straggler).await;
                sleep(DELAY_MAX).await;
            });
        }
        self.stream()?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(cx)
    }
}
