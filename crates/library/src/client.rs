//! The client that all sessions, open files and watches share, and its life.

use crate::cancel::{self, CHECK_EVERY};
use crate::creating::Creating;
use crate::memory::Memory;
use crate::news::News;
use crate::path::follow;
use crate::place::{self, Claim};
use dfs_client::config::{Address, Config, Patience, RdwrLease, Reads};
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

/// No call waits longer for a server that does not answer, or for somebody else who writes.
const PATIENCE: Duration = Duration::from_secs(30);
/// The cache on disk grows to this.
const CACHE_BYTES: u64 = 1 << 30;

/// What happens to unsaved writes when a session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsaved {
    /// They are committed first.
    Commit,
    /// They stay in the cache, as those of a killed program do.
    Keep,
}

/// See the module. Dropping it ends the session.
pub(crate) struct Client {
    /// Taken when it is dropped.
    vfs: Option<Arc<Vfs>>,
    runtime: Handle,
    /// Who runs the program.
    pub who: Credentials,
    /// The directory of the server that is opened, without slashes at its ends.
    pub dir: Vec<u8>,
    /// The files that threads are creating.
    pub creating: Creating,
    /// What was read lately.
    pub memory: Memory,
    /// What the server tells of changes.
    pub news: Arc<News>,
    /// The process that has the threads; a child that it made by fork(2) has none.
    process: u32,
    /// The session is ending or has ended.
    is_ending: AtomicBool,
    /// Held while it ends, so that a second caller does not exit the process too early.
    ending: Mutex<()>,
    _claim: Claim,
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
        let (vfs, claim) = runtime.block_on(start(&parsed, &news, &runtime))?;
        Ok(Client {
            vfs: Some(Arc::new(vfs)),
            runtime,
            who: caller(),
            dir: parsed.path(),
            creating: Creating::new(),
            memory: Memory::default(),
            news,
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

    /// Whether this process has opened the session.
    pub fn is_ours(&self) -> bool {
        self.process == std::process::id()
    }

    /// Whether calls can succeed.
    pub fn is_usable(&self) -> bool {
        self.is_ours() && !self.is_ending.load(Ordering::SeqCst)
    }

    /// Waits for a call. Errors also: `NotConnected` in a child process, which needs a session of its own.
    pub fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        if !self.is_ours() {
            let text = "the session is that of the parent process";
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
            let _ = runtime.block_on(timeout(PATIENCE, end));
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

    /// What is at a path. A link that stands last is followed.
    pub fn stat(&self, path: &Path) -> Result<Attr> {
        self.run(async { follow(self.vfs(), &self.who, path, true).await?.found(path) })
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

/// Connects, with the first cache folder that is free.
async fn start(source: &Source, news: &Arc<News>, runtime: &Handle) -> Result<(Vfs, Claim)> {
    for folder in place::folders(&source.server) {
        let Some(claim) = place::claim(&folder) else { continue };
        let config = config(source, &folder);
        match Vfs::start(config, news.clone(), runtime.clone()).await {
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
        patience: Patience::Soft(PATIENCE),
        strict: false,
        reads: Reads::Snapshot,
        rdwr_lease: RdwrLease::UntilClose,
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

/// The present umask of the process. umask(2) cannot read it without changing it.
pub(crate) fn umask() -> u32 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    mask.and_then(|mask| u32::from_str_radix(mask.trim(), 8).ok()).unwrap_or(0o022)
}
