//! The client state shared by a session's clones, open files and watches, and its life cycle.

use crate::cache_dir::{self, CacheDirLock};
use crate::cancel::{self, CHECK_EVERY};
use crate::create_locks::CreateLocks;
use crate::memory::MemoryCache;
use crate::notifier::ChangeNotifier;
use crate::path::follow;
use dfs_client::config::{Address, Config, RdwrLease, Reads, RetryPolicy};
use dfs_client::interrupt::{self, Interrupt};
use dfs_client::vfs::Vfs;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::source::{self, Source};
use dfs_core::{Code, FsError, Result};
use dfs_threads::Threads;
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Longest wait for an unresponsive server or for another client's write lease.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Size limit of the disk cache.
const CACHE_BYTES: u64 = 1 << 30;

/// What happens to unsaved writes when a session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsaved {
    /// They are committed first.
    Commit,
    /// They stay in the cache, as they do when a program is killed.
    Keep,
}

/// The connection, cache and runtime of one session. Dropping it ends the session.
pub(crate) struct Client {
    /// `None` only during drop.
    vfs: Option<Arc<Vfs>>,
    runtime: Handle,
    /// The credentials of this process when it connected.
    caller: Credentials,
    /// The opened directory on the server, without leading or trailing slashes.
    pub dir: Vec<u8>,
    /// The files that threads are creating.
    pub create_locks: CreateLocks,
    /// Recently read small files.
    pub memory: MemoryCache,
    /// Change notifications from the server.
    pub notifier: Arc<ChangeNotifier>,
    /// The process that owns the runtime threads. A forked child does not inherit them.
    process: u32,
    /// The session is ending or has ended.
    is_ending: AtomicBool,
    /// Held while it ends, so that a second caller does not exit the process too early.
    ending: Mutex<()>,
    _claim: CacheDirLock,
    /// Dropping it stops the runtime.
    _running: oneshot::Sender<()>,
}

impl Client {
    /// The credentials of this process as the server maps them now, so that local permission checks
    /// match the server's.
    pub fn credentials(&self) -> Credentials {
        self.vfs().as_the_server_sees(self.caller.clone())
    }

    /// Connects: see `Session::open`.
    pub fn open(source: &str) -> Result<Client> {
        let parsed = source::parse(source)
            .map_err(|why| FsError::new(Code::Invalid, format!("source '{source}' {why}")))?;
        let (runtime, running) = start_runtime()?;
        let notifier = Arc::new(ChangeNotifier::default());
        let (vfs, claim) = runtime.block_on(start(&parsed, &notifier, &runtime))?;
        Ok(Client {
            caller: caller(),
            vfs: Some(Arc::new(vfs)),
            runtime,
            dir: parsed.path(),
            create_locks: CreateLocks::new(),
            memory: MemoryCache::default(),
            notifier,
            process: std::process::id(),
            is_ending: AtomicBool::new(false),
            ending: Mutex::new(()),
            _claim: claim,
            _running: running,
        })
    }

    pub fn vfs(&self) -> &Vfs {
        self.vfs.as_ref().expect("it is taken only by drop")
    }

    /// Whether this process opened the session.
    pub fn is_ours(&self) -> bool {
        self.process == std::process::id()
    }

    /// Whether calls can succeed.
    pub fn is_usable(&self) -> bool {
        self.is_ours() && !self.is_ending.load(Ordering::SeqCst)
    }

    /// Blocks on a call. Fails with `NotConnected` after the session has ended, and in a forked
    /// child.
    pub fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        if !self.is_ours() {
            let text = "the session belongs to the parent process";
            return Err(FsError::new(Code::NotConnected, text));
        }
        if !self.is_usable() {
            return Err(FsError::new(Code::NotConnected, "the session has ended"));
        }
        let Some(is_cancelled) = cancel::check() else { return self.runtime.block_on(work) };
        let interrupt = Interrupt::default();
        let mut work = pin!(interrupt::scope(interrupt.clone(), work));
        loop {
            // The check runs outside the runtime, because it may make calls of its own.
            match self.runtime.block_on(async { timeout(CHECK_EVERY, &mut work).await }) {
                Ok(result) => return result,
                Err(_) if is_cancelled() => interrupt.raise(),
                Err(_) => {}
            }
        }
    }

    /// Ends the session, unless it has ended or belongs to the parent process.
    pub fn end(&self, unsaved: Unsaved) {
        if !self.is_ours() {
            return;
        }
        let _ending = self.ending.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_ending.swap(true, Ordering::SeqCst) {
            return;
        }
        let Some(vfs) = self.vfs.clone() else { return };
        self.inside_runtime(move |runtime| {
            let end = async {
                match unsaved {
                    Unsaved::Commit => vfs.shutdown().await,
                    Unsaved::Keep => vfs.client().session.close().await,
                }
            };
            // What cannot be saved stays in the cache for the next session.
            let _ = runtime.block_on(timeout(WAIT_TIMEOUT, end));
        });
    }

    /// Runs `work` on a new thread: one that is ending its program has lost the thread-local
    /// state that a runtime needs.
    fn inside_runtime(&self, work: impl FnOnce(&Handle) + Send + 'static) {
        let runtime = self.runtime.clone();
        let work = move || {
            let _inside = runtime.enter();
            work(&runtime);
        };
        drop(std::thread::Builder::new().spawn(work).map(JoinHandle::join));
    }

    /// The attributes at a path, following a final symbolic link.
    pub fn stat(&self, path: &Path) -> Result<Attr> {
        self.run(async {
            follow(self.vfs(), &self.credentials(), path, true).await?.into_attr(path)
        })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if !self.is_ours() {
            return std::mem::forget(self.vfs.take());
        }
        self.end(Unsaved::Commit);
        // It must be dropped inside its runtime.
        let vfs = self.vfs.take();
        self.inside_runtime(move |_| drop(vfs));
    }
}

/// Connects, using the first free cache directory.
async fn start(
    source: &Source,
    notifier: &Arc<ChangeNotifier>,
    runtime: &Handle,
) -> Result<(Vfs, CacheDirLock)> {
    for dir in cache_dir::candidates(&source.server) {
        let Some(claim) = cache_dir::claim(&dir) else { continue };
        let config = config(source, &dir);
        match Vfs::start(config, notifier.clone(), runtime.clone()).await {
            Err(error) if error.code == Code::Busy => {}
            started => return Ok((started?, claim)),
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
        patience: RetryPolicy::Soft(WAIT_TIMEOUT),
        strict: false,
        reads: Reads::Snapshot,
        rdwr_lease: RdwrLease::UntilClose,
        rwlock: false,
        multiuser: false,
        cache_user: Some(caller()).filter(|user| user.uid != 0),
        passthrough: false,
        lease_wait: WAIT_TIMEOUT,
        threads: Threads::Many,
        description: description(),
    }
}

/// The description of this program that other clients see.
pub(crate) fn description() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    let program = program.file_name().unwrap_or_default().to_string_lossy();
    format!("{program} (process {})", std::process::id())
}

/// A thread that drives the client's tasks until the sender is dropped.
fn start_runtime() -> Result<(Handle, oneshot::Sender<()>)> {
    let fail = |e: std::io::Error| {
        FsError::new(Code::NoMemory, format!("cannot start the client runtime: {e}"))
    };
    let runtime = Builder::new_current_thread().enable_all().build().map_err(fail)?;
    let (handle, (running, over)) = (runtime.handle().clone(), oneshot::channel::<()>());
    let thread = std::thread::Builder::new().name("dfs-library".to_owned());
    // The receiver completes with an error when the sender is dropped.
    thread.spawn(move || drop(runtime.block_on(over))).map_err(fail)?;
    Ok((handle, running))
}

/// The credentials of this process.
fn caller() -> Credentials {
    use nix::unistd::{getegid, geteuid, getgroups};
    let groups = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw()).collect();
    Credentials::new(geteuid().as_raw(), getegid().as_raw(), groups)
}

/// The current umask of the process. umask(2) cannot read it without changing it.
pub(crate) fn umask() -> u32 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    mask.and_then(|mask| u32::from_str_radix(mask.trim(), 8).ok()).unwrap_or(0o022)
}
