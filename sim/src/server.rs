//! The server's machine: what its disk holds, and the program that serves it.

use crate::invariants::Running;
use crate::{disk, machine};
use dfs_core::BootTime;
use dfs_core::limits::CLOCK_RATE_ERROR_PER_MILLE;
use dfs_core::time::Timestamp;
use dfs_server::clock::{self, SystemClock};
use dfs_server::collect::Collector;
use dfs_server::filestore::{ObjectStore, Options};
use dfs_server::lasting::Lasting;
use dfs_server::metastore::{Durability, MemoryStore};
use dfs_server::metrics::Metrics;
use dfs_server::nameserver::{NameServer, Settings};
use dfs_server::rpc::Services;

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use turmoil::net::{TcpListener, TcpStream};

/// Its name, and where it listens.
pub const SERVER: &str = "server";
pub const PORT: u16 = 7440;

/// How wrong a clock may be, in thousandths.
pub const HURRY_MAX: i32 = CLOCK_RATE_ERROR_PER_MILLE as i32;

/// What survives the program.
pub struct Disk {
    /// Metadata.
    pub metadata: Arc<MemoryStore>,
    /// Objects, and who has which directory.
    pub folder: PathBuf,
    /// How much too fast its clock is, in thousandths.
    pub hurry: i32,
}

/// A clock that is as wrong as one may be.
struct Clock(i32);

impl clock::Clock for Clock {
    fn now(&self) -> BootTime {
        BootTime(SystemClock.now().0.mul_f64(1.0 + f64::from(self.0) / 1000.0))
    }

    fn wall(&self) -> Timestamp {
        SystemClock.wall()
    }
}

/// Serves the disk until the machine dies.
pub async fn run(disk: Arc<Disk>, running: Rc<Running>) -> turmoil::Result {
    disk::boot(&disk.folder)?;
    let (data, objects) = (disk.folder.join("data"), disk.folder.join("data/objects"));
    std::fs::create_dir_all(&objects)?;
    File::open(&data)?.sync_all()?;
    let options = Options { durability: Durability::Strict, reserve: 0 };
    let (objects, _) = ObjectStore::open(&objects, options)?;
    let settings = Settings {
        durability: Durability::Strict,
        lock_pool: 16,
        root_squash: false,
        reserve_bytes: 0,
        threads: machine::THREADS,
        root: Default::default(),
        followed: false,
    };
    let (store, clock) = (disk.metadata.clone(), Arc::new(Clock(disk.hurry)));
    let server = NameServer::start(store, Arc::new(objects), clock, settings)?;
    running.serves(&server);
    server.remember_delegations(&data.join("delegations"))?;
    let (metrics, collector) = (Arc::new(Metrics::new()), Collector::local(server.clone()));
    let (_stop, stopped) = watch::channel(false);
    let services = Services::new(server.clone(), metrics, collector.clone(), stopped);
    tokio::spawn(server.clone().keep_time());
    tokio::spawn(server.clone().keep_compact());
    collector.prepare().await?;
    tokio::spawn(collector.run());
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let (accepted, incoming) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if accepted.send(Ok::<_, io::Error>(Lasting::new(Wire(stream)))).await.is_err() {
                return;
            }
        }
    });
    let router = dfs_server::server::grpc().add_routes(services.routes());
    router.serve_with_incoming(ReceiverStream::new(incoming)).await?;
    Ok(())
}

/// A connection that a server of tonic takes.
struct Wire(TcpStream);

impl Connected for Wire {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
