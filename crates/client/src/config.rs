//! Client configuration. `dfs-fuse` parses it from the mount options.

use dfs_core::access::Credentials;
use dfs_core::name::Name;
use dfs_threads::Threads;
use std::fmt;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

deprecated_names!(config);

/// Where the server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `host:port`.
    Tcp(String),
    /// Path of a Unix socket.
    Unix(PathBuf),
    /// A custom transport.
    Through(Dialer),
    /// As `Through`, for a cluster on a network other than TCP.
    Network(Dialer, StoreDialer),
}

impl Address {
    /// Parses a server address in the form that `dfs_core::source` produces.
    pub fn of(server: &str) -> Address {
        match server.strip_prefix("unix:") {
            Some(socket) => Address::Unix(socket.into()),
            None => Address::Tcp(server.to_owned()),
        }
    }
}

/// A connection of a custom transport.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// A connection attempt in progress.
pub type Dialing = Pin<Box<dyn Future<Output = io::Result<Box<dyn Wire>>> + Send>>;

/// Opens connections to a server over a custom transport.
#[derive(Clone)]
pub struct Dialer(pub Arc<dyn Fn() -> Dialing + Send + Sync>);

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

impl PartialEq for Dialer {
    fn eq(&self, other: &Dialer) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Dialer {}

/// Opens a connection to the file store with this address.
#[derive(Clone, Copy, Debug)]
pub struct StoreDialer(pub fn(&str) -> Dialing);

impl PartialEq for StoreDialer {
    fn eq(&self, other: &StoreDialer) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for StoreDialer {}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(host_port) => f.write_str(host_port),
            Address::Unix(path) => write!(f, "unix:{}", path.display()),
            Address::Through(_) | Address::Network(..) => f.write_str("the server"),
        }
    }
}

/// The retry policy for an unresponsive server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// Retry indefinitely; a signal interrupts the wait.
    Hard,
    /// Fail with EIO after this time.
    Soft(Duration),
}

/// What an open reader sees when a newer version is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// The newer version.
    Follow,
    /// The version at open, until close.
    Snapshot,
}

/// When a file opened read-write takes its write lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdwrLease {
    /// At open if it is free, else at the first write.
    Try,
    /// At open, waiting for it.
    Open,
    /// As `Open`, and every writer locks the file: the lease stays until the last one closes, and
    /// nothing is committed in the background meanwhile.
    UntilClose,
}

/// The configuration of a client.
#[derive(Clone, Debug)]
pub struct Config {
    /// The server.
    pub server: Address,
    /// Directory of the server's tree that becomes the root, as names from the real root.
    pub subtree: Vec<Name>,
    /// The cache directory, used by one daemon at a time.
    pub cache_dir: PathBuf,
    /// The cache size limit in bytes on disk.
    pub cache_bytes: u64,
    /// The local user who can read the cache directory. Only files that this user may read are
    /// fetched unasked. `None` stands for root.
    pub cache_user: Option<Credentials>,
    /// Refuse every change with EROFS.
    pub read_only: bool,
    /// Each user authenticates with their own Kerberos ticket, and is `nobody` without one.
    pub multiuser: bool,
    /// The retry policy for an unresponsive server.
    pub patience: RetryPolicy,
    /// What open readers see.
    pub reads: Reads,
    /// All files are opened in strict mode.
    pub strict: bool,
    /// When read-write opens take the lease.
    pub rdwr_lease: RdwrLease,
    /// Opens for reading take a read lease too.
    pub rwlock: bool,
    /// The kernel may read cache files directly: those of snapshots and old trees, and with
    /// `read_only` all files.
    pub passthrough: bool,
    /// Longest wait for a lease.
    pub lease_wait: Duration,
    /// The threads for blocking work.
    pub threads: Threads,
    /// The description that the server lists for this client: host, mount point, process.
    pub description: String,
}
