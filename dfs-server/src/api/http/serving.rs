//! Connections over which HTTP/1 is spoken, encrypted if others than this machine reach them.

use crate::auth::Door;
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

/// Connections at once; further ones wait.
const CONNECTIONS: u32 = 256;
/// A client must have sent the head of its next request after this time.
const PATIENCE: Duration = Duration::from_secs(30);
/// Before another connection is taken, when there was no room for the last one.
const PAUSE: Duration = Duration::from_secs(1);

/// How others than this machine are served.
#[derive(Clone)]
pub struct Encrypted {
    /// What is spoken.
    pub tls: TlsAcceptor,
    /// Has room for so many of one address.
    pub door: Door,
}

impl Encrypted {
    async fn talk(
        self,
        (conn, address): (TcpStream, IpAddr),
        router: Router,
        stopped: watch::Receiver<bool>,
    ) {
        let Some(_counted) = self.door.stranger(address) else {
            return tracing::debug!(%address, "too many connections over HTTP");
        };
        match timeout(HANDSHAKE_MAX, self.tls.accept(conn)).await {
            Ok(Ok(conn)) => talk(conn, router, stopped).await,
            Ok(Err(error)) => tracing::debug!(%address, %error, "no TLS over HTTP"),
            Err(_) => tracing::debug!(%address, "no word over HTTP in time"),
        }
    }
}

/// Serves until `stopped`, and then what was asked before.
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
            () = over(&mut stopped) => break,
        };
        match conn {
            Ok((conn, address)) => {
                // Without it a small answer can wait for the peer's delayed ACK; it arrives all the same.
                let _ = conn.set_nodelay(true);
                let (router, stopped, encrypted) =
                    (router.clone(), stopped.clone(), encrypted.clone());
                tokio::spawn(async move {
                    let address = address.ip().to_canonical();
                    match encrypted {
                        None => talk(conn, router, stopped).await,
                        Some(encrypted) => encrypted.talk((conn, address), router, stopped).await,
                    }
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot take a connection over HTTP");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    // All places are free when all connections have ended.
    let _ = places.acquire_many(CONNECTIONS).await;
}

/// Waits until the server stops.
pub(super) async fn over(stopped: &mut watch::Receiver<bool>) {
    // The sender lives until then.
    let _ = stopped.wait_for(|stop| *stop).await;
}

async fn talk(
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
        () = over(&mut stopped) => {
            talk.as_mut().graceful_shutdown();
            talk.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection over HTTP was cut");
    }
}
