//! The HTTP listener of `metrics_listen=`. It has its own thread and runtime, so it responds even
//! when the mount hangs.

use crate::exit::{Failure, Result};
use dfs_client::vfs::Vfs;
use hyper::header::{ALLOW, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Time limit of a connection, which carries one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent connections; further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 16;
/// Maximum size of the head of a request.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Pause after a failed `accept`.
const PAUSE: Duration = Duration::from_secs(1);

/// A bound socket that does not serve yet.
pub(crate) struct Endpoint(std::net::TcpListener);

impl Endpoint {
    /// Binds `HOST:PORT`.
    pub(crate) fn bind(address: &str) -> Result<Endpoint> {
        std::net::TcpListener::bind(address).map(Endpoint).map_err(|error| {
            Failure::mount(format!("option 'metrics_listen': cannot listen on {address}: {error}"))
        })
    }

    /// Serves the metrics at every path until the process ends.
    pub(crate) fn start(self, vfs: Arc<Vfs>) -> io::Result<()> {
        self.0.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("dfs-metrics".to_owned());
        thread.spawn(move || {
            if let Err(error) = runtime.block_on(self.accept(vfs)) {
                tracing::error!(%error, "the metrics listener has failed");
            }
        })?;
        Ok(())
    }

    async fn accept(self, vfs: Arc<Vfs>) -> io::Result<()> {
        let listener = TcpListener::from_std(self.0)?;
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
            match listener.accept().await {
                Ok((stream, _)) => {
                    let vfs = vfs.clone();
                    dfs_threads::spawn(async move {
                        if let Err(error) = serve(stream, &vfs).await {
                            tracing::debug!(%error, "metrics connection closed early");
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a metrics connection");
                    sleep(PAUSE).await;
                }
            }
        }
    }
}

async fn serve(stream: TcpStream, vfs: &Vfs) -> io::Result<()> {
    let service = service_fn(|request: Request<_>| ready(respond(request.method(), vfs)));
    let connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    timeout(CONNECTION_TIMEOUT, connection).await?.map_err(io::Error::other)
}

fn respond(method: &Method, vfs: &Vfs) -> hyper::http::Result<Response<String>> {
    let response = Response::builder();
    if method != Method::GET && method != Method::HEAD {
        let refusal = response.status(StatusCode::METHOD_NOT_ALLOWED);
        return refusal.header(ALLOW, "GET, HEAD").body(String::new());
    }
    response.header(CONTENT_TYPE, dfs_metrics::CONTENT_TYPE).body(super::text(vfs))
}
