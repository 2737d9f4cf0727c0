//! Accepts connections and distributes them to worker threads.
//!
//! Each worker has its own runtime, which drives a connection and all its calls for its whole life.
//! State that calls share is behind locks.

use super::ports::{RpcPort, bind_unix};
use super::{DRAIN, Signals};
use crate::auth::{Acceptor, Connection, KEEPALIVE};
use anyhow::{Context as _, Result};
use dfs_core::limits::{CALLS_PER_CONNECTION, SERVER_CONNECTION_WINDOW, SERVER_STREAM_WINDOW};
use dfs_proto::link::PING_TIMEOUT_DISABLED;
use dfs_threads::{Service, Threads};
use futures_util::FutureExt;
use rand::seq::SliceRandom;
use std::fs::Permissions;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::pin::pin;
use std::sync::mpsc::sync_channel;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;

/// The HTTP/2 frame size: large enough for bulk data, small enough to interleave small calls.
const FRAME: u32 = 256 << 10;
/// Calls that may be cancelled before the server has started them; more close the connection as a
/// flood. A busy server reads a client's calls and their cancellations at the same time.
const CANCELLED_CALLS_MAX: usize = 4 * CALLS_PER_CONNECTION as usize;
/// Connections that wait to be served.
const QUEUE: usize = 16;
/// The pause after a failed accept.
const PAUSE: Duration = Duration::from_millis(100);

/// The HTTP/2 server below all services. Its connections must be `MonitoredStream`.
pub fn grpc() -> Server {
    Server::builder()
        .initial_stream_window_size(SERVER_STREAM_WINDOW)
        .initial_connection_window_size(SERVER_CONNECTION_WINDOW)
        .max_frame_size(FRAME)
        .max_concurrent_streams(CALLS_PER_CONNECTION)
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_CALLS_MAX))
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(PING_TIMEOUT_DISABLED))
}

/// The tasks that serve calls. Unlike background tasks they are drained, and a failure ends the
/// server. Dropping this aborts them.
#[derive(Default)]
pub struct Listeners {
    tasks: JoinSet<Result<()>>,
    stop: watch::Sender<bool>,
}

impl Listeners {
    /// Becomes true when the server stops accepting calls.
    pub fn stopped(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Adds a server that cannot fail.
    pub fn spawn(&mut self, served: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(dfs_threads::boxed(served.map(Ok)));
    }

    /// Serves until a stop signal arrives or a listener fails.
    pub async fn until_stopped(&mut self, signals: &mut Signals) -> Result<()> {
        tokio::select! {
            () = signals.stop() => {}
            Some(ended) = self.tasks.join_next() => ended??,
        }
        super::notify(super::NotifyState::Stopping);
        Ok(())
    }

    /// Stops accepting calls and waits at most `limit` for those in flight.
    pub async fn drain(mut self, limit: Duration) {
        self.stop.send_replace(true);
        let drained = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(limit, drained).await.is_err() && limit == DRAIN {
            // A mount does not read its idle direct connection, so it never confirms the close.
            tracing::info!("closing the connections that clients have left open");
        }
    }
}

/// The pool of worker threads that serve connections.
pub struct WorkerPool {
    runtimes: Vec<Handle>,
    threads: Vec<Service>,
    stopping: watch::Sender<()>,
}

impl WorkerPool {
    /// Starts `count` workers. With 1, no thread is started and the runtime `own` serves.
    pub fn start(own: &Handle, count: usize) -> Result<WorkerPool> {
        let (stopping, _) = watch::channel(());
        let mut workers = WorkerPool { runtimes: Vec::new(), threads: Vec::new(), stopping };
        if count == 1 {
            workers.runtimes.push(own.clone());
            return Ok(workers);
        }
        for number in 0..count {
            let (sender, receiver) = sync_channel(1);
            let mut stopping = workers.stopping.subscribe();
            let thread = async move {
                // The receiver is waiting below.
                let _ = sender.send(Handle::current());
                // Returns an error when the pool drops the sender.
                let _ = stopping.changed().await;
            };
            let name = format!("calls-{number}");
            workers.threads.push(Threads::Many.serve_connected(&name, thread)?);
            workers.runtimes.push(receiver.recv()?);
        }
        Ok(workers)
    }

    /// Stops the workers and cancels their tasks.
    pub fn end(self) {
        drop(self.stopping);
        if !self.threads.into_iter().all(Service::join) {
            tracing::error!("a thread that served connections panicked");
        }
    }

    /// Accepts and serves connections until `listeners` are drained.
    pub(super) fn listen(
        &self,
        listeners: &mut Listeners,
        port: RpcPort,
        acceptor: &Acceptor,
        routes: &Routes,
    ) -> Result<()> {
        let (acceptor, stopping) = (acceptor.clone(), until(listeners.stopped()));
        match port {
            RpcPort::Tcp(port) => {
                let listener = port.listen()?;
                let queues = self.serve(listeners, routes);
                listeners.tasks.spawn(dfs_threads::boxed(async move {
                    let accept = |cx: &mut Context<'_>| listener.poll_accept(cx);
                    let authenticate = |(stream, address): (TcpStream, SocketAddr)| {
                        let (acceptor, stream) = (acceptor.clone(), stream.into_std());
                        async move {
                            let stream = TcpStream::from_std(stream.ok()?).ok()?;
                            acceptor.accept(stream, address.ip().to_canonical()).await
                        }
                    };
                    accept_all(accept, authenticate, queues, stopping).await;
                    Ok(())
                }));
            }
            RpcPort::Unix(path) => {
                let listener = bind_unix(&path)?;
                if acceptor.authenticates() {
                    // Any user may connect: the kernel identifies the peer, which acts as that
                    // user.
                    let all = Permissions::from_mode(0o666);
                    std::fs::set_permissions(&path, all).with_context(|| {
                        format!("cannot open unix:{} to all users", path.display())
                    })?;
                }
                let queues = self.serve(listeners, routes);
                listeners.tasks.spawn(dfs_threads::boxed(async move {
                    let accept = |cx: &mut Context<'_>| listener.poll_accept(cx);
                    let authenticate = |(stream, _): (UnixStream, _)| {
                        let (acceptor, stream) = (acceptor.clone(), stream.into_std());
                        async move {
                            acceptor.accept_local(UnixStream::from_std(stream.ok()?).ok()?).await
                        }
                    };
                    accept_all(accept, authenticate, queues, stopping).await;
                    // The socket may already have been removed.
                    let _ = std::fs::remove_file(&path);
                    Ok(())
                }));
            }
        }
        Ok(())
    }

    /// The same for the socket that the server announces to the users of its machine.
    pub(super) fn listen_announced(
        &self,
        listeners: &mut Listeners,
        listener: UnixListener,
        acceptor: &Acceptor,
        routes: &Routes,
    ) {
        let (acceptor, stopping) = (acceptor.clone(), until(listeners.stopped()));
        let queues = self.serve(listeners, routes);
        listeners.spawn(async move {
            let accept = |cx: &mut Context<'_>| listener.poll_accept(cx);
            let authenticate = |(stream, _): (UnixStream, _)| {
                let (acceptor, stream) = (acceptor.clone(), stream.into_std());
                async move {
                    acceptor.accept_announced(UnixStream::from_std(stream.ok()?).ok()?).await
                }
            };
            accept_all(accept, authenticate, queues, stopping).await;
        });
    }

    /// Starts a gRPC server on every worker and returns their connection queues.
    fn serve(&self, listeners: &mut Listeners, routes: &Routes) -> Vec<WorkerQueue> {
        let queue = |runtime: &Handle| {
            let (sender, incoming) = mpsc::channel(QUEUE);
            let router = grpc().add_routes(routes.clone());
            let incoming = ReceiverStream::new(incoming);
            let served = router.serve_with_incoming_shutdown(incoming, until(listeners.stopped()));
            let served = runtime.spawn(served);
            listeners.tasks.spawn(dfs_threads::boxed(async move { Ok(served.await??) }));
            WorkerQueue { runtime: runtime.clone(), sender }
        };
        self.runtimes.iter().map(queue).collect()
    }
}

/// The connection queue of a worker.
struct WorkerQueue {
    runtime: Handle,
    sender: mpsc::Sender<io::Result<Connection>>,
}

/// Picks the worker for each connection. Every worker is picked once per round, which separates a
/// mount's bulk data from its small calls. The order is random, or one worker would get the bulk
/// connections of all mounts.
struct WorkerPicker {
    count: usize,
    /// The workers not yet picked in this round.
    left: Vec<usize>,
}

impl WorkerPicker {
    fn next(&mut self) -> usize {
        if self.left.is_empty() {
            self.left.extend(0..self.count);
            self.left.shuffle(&mut rand::rng());
        }
        self.left.pop().unwrap_or_default()
    }
}

/// Accepts connections until `stopping` completes, and authenticates each on the worker that will
/// serve it. `authenticate` detaches the stream from this runtime immediately; its future runs on
/// the worker's.
async fn accept_all<S, M>(
    mut accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<S>>,
    authenticate: impl Fn(S) -> M,
    queues: Vec<WorkerQueue>,
    stopping: impl Future<Output = ()>,
) where
    M: Future<Output = Option<Connection>> + Send + 'static,
{
    let mut picker = WorkerPicker { count: queues.len(), left: Vec::new() };
    let mut stopping = pin!(stopping);
    loop {
        let accepted = tokio::select! {
            accepted = poll_fn(&mut accept) => accepted,
            () = &mut stopping => return,
        };
        match accepted {
            Ok(connection) => {
                let (authenticated, queue) = (authenticate(connection), &queues[picker.next()]);
                let sender = queue.sender.clone();
                dfs_threads::spawn_on(&queue.runtime, async move {
                    if let Some(connection) = authenticated.await {
                        // Fails only if the server is stopping.
                        let _ = sender.send(Ok(connection)).await;
                    }
                });
            }
            Err(error) => {
                // For example, no file descriptor is free.
                tracing::warn!(%error, "cannot accept a connection");
                sleep(PAUSE).await;
            }
        }
    }
}

/// Returns when the server stops.
async fn until(mut stopped: watch::Receiver<bool>) {
    // The sender lives until then.
    let _ = stopped.wait_for(|stop| *stop).await;
}

#[test]
fn consecutive_connections_go_to_different_threads() {
    let mut picker = WorkerPicker { count: 4, left: Vec::new() };
    for _ in 0..100 {
        let mut round = [0; 4].map(|_| picker.next());
        round.sort_unstable();
        assert_eq!(round, [0, 1, 2, 3]);
    }
}
