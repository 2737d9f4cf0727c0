//! Accepts HTTP/1 connections, with TLS on non-loopback addresses.

use crate::api::wait_stopped;
use crate::auth::Acceptor;
use axum::Router;
use dfs_core::limits::HANDSHAKE_MAX;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// The limit on concurrent connections; further ones wait.
const CONNECTIONS: u32 = 256;
/// The timeout for the head of a connection's next request.
const PATIENCE: Duration = Duration::from_secs(30);
/// The pause after a failed accept.
const PAUSE: Duration = Duration::from_secs(1);

/// The TLS settings of a non-loopback listener.
#[derive(Clone)]
pub struct Encrypted {
    /// Performs the handshake.
    pub tls: TlsAcceptor,
    /// Limits the connections per address.
    pub door: Acceptor,
}

impl Encrypted {
    async fn serve_connection(
        self,
        conn: TcpStream,
        address: IpAddr,
        router: Router,
        stopped: watch::Receiver<bool>,
    ) {
        let Some(_counted) = self.door.unauthenticated(address) else {
            return tracing::debug!(%address, "too many HTTP connections");
        };
        match timeout(HANDSHAKE_MAX, self.tls.accept(conn)).await {
            Ok(Ok(conn)) => serve_connection(conn, router, stopped).await,
            Ok(Err(error)) => tracing::debug!(%address, %error, "HTTPS handshake failed"),
            Err(_) => tracing::debug!(%address, "HTTPS handshake timed out"),
        }
    }
}

/// Serves until `stopped`, then finishes the requests in flight.
pub async fn serve(
    listener: TcpListener,
    router: Router,
    encrypted: Option<Encrypted>,
    mut stopped: watch::Receiver<bool>,
) {
    let places = Arc::new(Semaphore::new(CONNECTIONS as usize));
    loop {
        let accepted = async {
            let place = places.clone().acquire_owned().await;
            (listener.accept().await, place)
        };
        let (conn, place) = tokio::select! {
            accepted = accepted => accepted,
            () = wait_stopped(&mut stopped) => break,
        };
        match conn {
            Ok((conn, address)) => {
                // Keeps small responses from waiting for a delayed ACK. A failure only costs
                // latency.
                let _ = conn.set_nodelay(true);
                let (router, stopped, encrypted) =
                    (router.clone(), stopped.clone(), encrypted.clone());
                dfs_threads::spawn(async move {
                    let address = address.ip().to_canonical();
                    match encrypted {
                        None => serve_connection(conn, router, stopped).await,
                        Some(encrypted) => {
                            encrypted.serve_connection(conn, address, router, stopped).await
                        }
                    }
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    // All permits are free once all connections have closed.
    let _ = places.acquire_many(CONNECTIONS).await;
}

async fn serve_connection(
    conn: impl AsyncRead + AsyncWrite + Unpin + 'static,
    router: Router,
    mut stopped: watch::Receiver<bool>,
) {
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    builder.http1().timer(TokioTimer::new()).header_read_timeout(PATIENCE);
    let service = TowerToHyperService::new(router);
    let mut talk = pin!(builder.serve_connection(TokioIo::new(conn), service));
    let ended = tokio::select! {
        ended = talk.as_mut() => ended,
        () = wait_stopped(&mut stopped) => {
            talk.as_mut().graceful_shutdown();
            talk.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection was interrupted");
    }
}
