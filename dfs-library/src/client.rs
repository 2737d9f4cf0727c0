//! The client that all sessions, open files and watches share, and its life.

use crate::memory::Memory;
use crate::news::News;
use crate::path::follow;
use crate::place;
use dfs_client::config::{Address, Config, Patience, RdwrLease, Reads};
use dfs_client::vfs::Vfs;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::source::{self, Source};
use dfs_core::{Code, FsError, Result};
use dfs_threads::Threads;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// No call waits longer for a server that does not answer, or for somebody else who writes.
const PATIENCE: Duration = Duration::from_secs(30);
/// The cache on disk grows to this.
const CACHE_BYTES: u64 = 1 << 30;

/// See the module. Dropping it ends the session.
pub(crate) struct Client {
    /// Taken when it is dropped.
    vfs: Option<Vfs>,
    runtime: Handle,
    /// Who runs the program.
    pub who: Credentials,
    /// The directory of the server that is opened, without slashes at its ends.
    pub dir: Vec<u8>,
    /// What was read lately.
    pub memory: Memory,
    /// What the server tells of changes.
    pub news: Arc<News>,
    /// Bits that new files do not get.
    pub umask: u32,
    /// The process that has the threads; a child that it made by fork(2) has none.
    process: u32,
    /// Dropped: the runtime ends.
    _running: oneshot::Sender<()>,
}

impl Client {
    /// Connects: see `Session::open`.
    pub fn open(source: &str) -> Result<Client> {
        let parsed = source::parse(source)
            .map_err(|why| FsError::new(Code::Invalid, format!("source '{source}' {why}")))?;
        let (runtime, running) = start_runtime()?;
        let news = Arc::new(News::default());
        let vfs = Some(runtime.block_on(start(&parsed, &news, &runtime))?);
        let (who, umask, process) = (caller(), umask(), std::process::id());
        let dir = parsed.path();
        let memory = Memory::default();
        Ok(Client { vfs, runtime, who, dir, memory, news, umask, process, _running: running })
    }

    pub fn vfs(&self) -> &Vfs {
        self.vfs.as_ref().expect("it is taken only by drop")
    }

    /// Whether this process has opened the session.
    pub fn is_ours(&self) -> bool {
        self.process == std::process::id()
    }

    /// Waits for a call. Errors also: `NotConnected` in a child process, which needs a session of its own.
    pub fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        if !self.is_ours() {
            let text = "the session is that of the parent process";
            return Err(FsError::new(Code::NotConnected, text));
        }
        self.runtime.block_on(work)
    }

    /// What is at a path. A link that stands last is followed.
    pub fn stat(&self, path: &str) -> Result<Attr> {
        self.run(async { follow(self.vfs(), &self.who, path, true).await?.found(path) })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if !self.is_ours() {
            return std::mem::forget(self.vfs.take());
        }
        let Some(vfs) = self.vfs.take() else { return };
        let runtime = self.runtime.clone();
        let end = move || {
            // It must be dropped inside its runtime.
            let _inside = runtime.enter();
            // What cannot be saved stays in the cache for the next session.
            let _ = runtime.block_on(async { timeout(PATIENCE, vfs.shutdown()).await });
            drop(vfs);
        };
        // A thread that ends its program has lost by then what a runtime needs of it.
        let ended = std::thread::Builder::new().spawn(end).map(JoinHandle::join);
        drop(ended);
    }
}

/// Connects, with the first cache folder that is free.
async fn start(source: &Source, news: &Arc<News>, runtime: &Handle) -> Result<Vfs> {
    for folder in place::folders(&source.server) {
        let config = config(source, &folder);
        match Vfs::start(config, news.clone(), runtime.clone()).await {
            Err(error) if error.code == Code::Busy => {}
            started => return started,
        }
    }
    Err(FsError::new(Code::TooManyOpen, format!("too many sessions with {}", source.server)))
}

fn config(source: &Source, cache: &Path) -> Config {
    Config {
        server: Address::of(&source.server),
        subtree: source.dir.clone(),
        cache_dir: cache.to_owned(),
        cache_bytes: CACHE_BYTES,
        read_only: false,
        patience: Patience::Soft(PATIENCE),
        strict: false,
        reads: Reads::Snapshot,
        rdwr_lease: RdwrLease::Open,
        rwlock: false,
        multiuser: false,
        passthrough: false,
        lease_wait: PATIENCE,
        threads: Threads::Many,
        description: description(),
    }
}

/// How others are told of this program.
pub(crate) fn description() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    let program = program.file_name().unwrap_or_default().to_string_lossy();
    format!("{program} (process {})", std::process::id())
}

/// A thread that drives the client's tasks until the sender is dropped.
fn start_runtime() -> Result<(Handle, oneshot::Sender<()>)> {
    let fail = |e: std::io::Error| FsError::new(Code::NoMemory, format!("cannot start: {e}"));
    let runtime = Builder::new_current_thread().enable_all().build().map_err(fail)?;
    let (handle, (running, over)) = (runtime.handle().clone(), oneshot::channel::<()>());
    let thread = std::thread::Builder::new().name("dfs-library".to_owned());
    // An error of the receiver is what it waits for.
    thread.spawn(move || drop(runtime.block_on(over))).map_err(fail)?;
    Ok((handle, running))
}

/// Who runs this program.
fn caller() -> Credentials {
    use nix::unistd::{getegid, geteuid, getgroups};
    let groups = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw()).collect();
    Credentials::new(geteuid().as_raw(), getegid().as_raw(), groups)
}

/// Bits that new files do not get. umask(2) would have to change them to tell.
fn umask() -> u32 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    mask.and_then(|mask| u32::from_str_radix(mask.trim(), 8).ok()).unwrap_or(0o022)
}
