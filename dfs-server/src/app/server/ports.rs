//! The addresses of a server. They are reserved before it takes an epoch or counts as a standby,
//! and refuse connections until it serves.

use crate::app::cli::{Listen, Options, Role};
use anyhow::{Context as _, Result, ensure};
use rustix::fs::Access;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use tokio::net::{TcpListener, TcpSocket, UnixListener};

/// Connections that may wait to be accepted.
const BACKLOG: u32 = 1024;

/// The addresses of `--listen`, `--http-listen` and `--metrics-listen`.
pub(super) struct Ports {
    pub rpc: Vec<RpcPort>,
    pub http: Option<TcpPort>,
    pub metrics: Option<TcpPort>,
}

/// An address of `--listen`.
pub(super) enum RpcPort {
    Tcp(TcpPort),
    /// Is only checked: the file of a socket that does not listen looks like a dead server's.
    Unix(PathBuf),
}

/// A bound TCP socket that does not listen yet.
pub(super) struct TcpPort {
    pub address: SocketAddr,
    socket: TcpSocket,
}

impl Ports {
    /// Fails if an address is in use, or is not one of this host.
    pub(super) fn reserve(options: &Options) -> Result<Ports> {
        let rpc = options.listen.iter().map(|listen| match listen {
            Listen::Tcp(address) => TcpPort::reserve(*address).map(RpcPort::Tcp),
            Listen::Unix(path) => check_unix(path).map(|()| RpcPort::Unix(path.clone())),
        });
        let http = options.http.filter(|_| options.cluster.role != Role::Store);
        Ok(Ports {
            rpc: rpc.collect::<Result<_>>()?,
            http: http.map(TcpPort::reserve).transpose()?,
            metrics: options.metrics.map(TcpPort::reserve).transpose()?,
        })
    }
}

impl TcpPort {
    fn reserve(address: SocketAddr) -> Result<TcpPort> {
        let bind = || {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            // Linux lets sockets with SO_REUSEADDR share a port until one of them listens. The
            // option is therefore set only to get past the connections of an earlier process.
            if socket.bind(address).is_err() {
                socket.set_reuseaddr(true)?;
                socket.bind(address)?;
                socket.set_reuseaddr(false)?;
            }
            io::Result::Ok(socket)
        };
        let socket = bind().with_context(|| format!("cannot listen on {address}"))?;
        Ok(TcpPort { address, socket })
    }

    /// The bound address, which has the chosen port if port 0 was requested.
    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Another handle to the same socket, which stays open as long as either does.
    pub(super) fn try_clone(&self) -> Result<TcpPort> {
        let socket = TcpSocket::from_std_stream(self.socket.as_fd().try_clone_to_owned()?.into());
        Ok(TcpPort { address: self.address, socket })
    }

    /// Starts to accept connections. Must be called inside a runtime.
    pub(super) fn listen(self) -> Result<TcpListener> {
        let TcpPort { address, socket } = self;
        // Connections inherit the option, so they do not block the port for the next process.
        let listener = socket.set_reuseaddr(true).and_then(|()| socket.listen(BACKLOG));
        listener.with_context(|| format!("cannot listen on {address}"))
    }
}

/// Fails if [`bind_unix`] would, without changing anything.
pub(super) fn check_unix(path: &Path) -> Result<()> {
    let check = || {
        std::os::unix::net::SocketAddr::from_pathname(path)?;
        ensure!(UnixStream::connect(path).is_err(), "another server is listening there");
        ensure!(!path.is_dir(), "it is a directory");
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        rustix::fs::access(parent, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)?;
        ensure!(parent.is_dir(), "{} is not a directory", parent.display());
        Ok(())
    };
    check().with_context(|| format!("cannot listen on unix:{}", path.display()))
}

/// Binds a Unix socket; one left behind by a dead server is replaced, a live one is not.
pub(super) fn bind_unix(path: &Path) -> Result<UnixListener> {
    check_unix(path)?;
    if path.exists() {
        std::fs::remove_file(path)
            .with_context(|| format!("cannot replace the dead socket {}", path.display()))?;
    }
    UnixListener::bind(path).with_context(|| format!("cannot listen on unix:{}", path.display()))
}

#[tokio::test]
async fn reserved_port_is_exclusive_and_refuses_connections_until_it_listens() {
    let address = dfs_fixtures::free_address();
    // In the second round, the port has a closed connection of the first.
    for _ in 0..2 {
        let port = TcpPort::reserve(address).unwrap();
        assert!(TcpPort::reserve(address).is_err());
        assert!(std::net::TcpListener::bind(address).is_err());
        assert!(std::net::TcpStream::connect(address).is_err());
        let listener = port.listen().unwrap();
        let _client = std::net::TcpStream::connect(address).unwrap();
        drop(listener.accept().await.unwrap());
        // A child process that another test is starting may still have the descriptor.
        let socket = std::net::TcpStream::from(listener.as_fd().try_clone_to_owned().unwrap());
        socket.shutdown(std::net::Shutdown::Both).unwrap();
    }
}
