//! The environment of one test: its directory, its seed, the processes and mounts that it started,
//! and the watchdog that aborts them if the test hangs.

use crate::logs::{say, show_tail};
use crate::mount::{Mount, MountBuilder};
use crate::process::Process;
use crate::server::{Server, ServerBuilder};
use crate::{fusectl, isolated, sizes};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long a test body may take to return after its mounts were aborted.
const LAST_CHANCE: Duration = Duration::from_secs(15);

/// The environment of a test body. Dropping it cleans up the test's processes and mounts.
pub struct World {
    name: String,
    seed: u64,
    started: Instant,
    left: Arc<Resources>,
    dir: TempDir,
    has_long_deadlines: AtomicBool,
    /// Whether servers run without authentication.
    is_open: AtomicBool,
}

/// The resources to clean up, shared with the watchdog and with servers and mounts.
#[derive(Default)]
pub struct Resources {
    processes: Mutex<Vec<Process>>,
    mounts: Mutex<Vec<PathBuf>>,
    logs: Mutex<Vec<(String, PathBuf)>>,
}

impl Resources {
    /// Registers a process to kill when the test ends.
    pub fn process(&self, process: Process) {
        self.processes.lock().unwrap().push(process);
    }

    /// Registers a mount point to detach when the test ends.
    pub fn mount(&self, path: &Path) {
        self.mounts.lock().unwrap().push(path.to_path_buf());
    }

    /// Registers a log to show if the test fails.
    pub fn log(&self, title: &str, path: &Path) {
        let mut logs = self.logs.lock().unwrap();
        if !logs.iter().any(|(_, known)| known == path) {
            logs.push((title.to_owned(), path.to_path_buf()));
        }
    }

    /// Aborts all mounts and kills all processes, which unblocks anything that waits on them.
    fn break_all(&self) {
        let mounts = self.mounts.lock().unwrap().clone();
        mounts.iter().for_each(|path| fusectl::abort(path));
        for process in self.processes.lock().unwrap().iter() {
            process.signal(Signal::SIGKILL);
        }
        mounts.iter().for_each(|path| fusectl::detach(path));
    }

    fn show_logs(&self) {
        for (title, path) in self.logs.lock().unwrap().iter() {
            show_tail(title, path);
        }
    }
}

/// Runs a test body for at most `limit`, in its own process, mount namespace and [`World`].
pub fn run(limit: Duration, body: impl FnOnce(&World) + Send + 'static) {
    dfs_fixtures::require_mounts();
    let limit = sizes::limit(limit);
    let Some(name) = isolated::name() else {
        return isolated::run(&isolated::name_of_caller(), limit + LAST_CHANCE * 2);
    };
    fusectl::leave_others();
    run_here(&name, limit, body);
}

fn run_here(name: &str, limit: Duration, body: impl FnOnce(&World) + Send + 'static) {
    let world = World::new(name);
    let (left, seed) = (world.left.clone(), world.seed);
    let (send, ended) = mpsc::sync_channel(1);
    let work = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| body(&world)));
        if result.is_err() {
            world.left.show_logs();
        }
        drop(world);
        // If the watchdog is gone, the test has already failed.
        let _ = send.send(result);
    });
    work.expect("cannot start a thread");
    let result = ended.recv_timeout(limit).unwrap_or_else(|_| {
        say(&format!("e2e {name}: timed out after {limit:?}; aborting its mounts"));
        left.show_logs();
        left.break_all();
        // Prefer the body's own panic, which shows where it hung.
        let late = ended.recv_timeout(LAST_CHANCE);
        Err(late.ok().and_then(|r| r.err()).unwrap_or_else(|| Box::new("hung test")))
    });
    if let Err(panic) = result {
        say(&format!("replay: DFS_SEED={seed} scripts/test e2e -k {name}"));
        std::panic::resume_unwind(panic);
    }
}

impl World {
    fn new(name: &str) -> World {
        let seed = crate::seed::of_this_run();
        let dir = tempfile::Builder::new()
            .prefix("dfs-e2e-")
            .tempdir()
            .expect("cannot create the test directory");
        let left = Arc::new(Resources::default());
        let has_long_deadlines = AtomicBool::new(false);
        World {
            name: name.to_owned(),
            seed,
            started: Instant::now(),
            left,
            dir,
            has_long_deadlines,
            is_open: AtomicBool::new(false),
        }
    }

    /// Returns the test's directory, which is on a local disk.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Creates a subdirectory of the test's directory.
    pub fn subdirectory(&self, name: &str) -> PathBuf {
        let path = self.dir().join(name);
        std::fs::create_dir_all(&path).expect("cannot create a directory");
        path
    }

    /// Mounts a tmpfs of `mib` MiB in the test's directory. It is unmounted when the test ends.
    pub fn small_disk(&self, name: &str, mib: u64) -> PathBuf {
        let path = self.subdirectory(name).canonicalize().expect("it was just made");
        self.left.mount(&path);
        let (kind, size) = (Some("tmpfs"), format!("size={mib}m"));
        mount(kind, &path, kind, MsFlags::empty(), Some(&size[..])).expect("cannot mount a tmpfs");
        assert!(fusectl::mounted(&path).is_some());
        path
    }

    /// The seed of this run.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns a generator derived from the seed. Each `stream` is independent.
    pub fn random(&self, stream: u64) -> StdRng {
        StdRng::seed_from_u64(self.seed ^ stream.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// Returns the registry of resources to clean up.
    pub fn left(&self) -> &Arc<Resources> {
        &self.left
    }

    /// Sets up a server with its data in this world.
    pub fn server_builder(&self) -> ServerBuilder<'_> {
        let builder = ServerBuilder::new(self);
        match self.is_open.load(Ordering::Relaxed) {
            true => builder.without_authentication(),
            false => builder,
        }
    }

    /// Starts all later servers without authentication, so that a restored one needs no keys.
    pub fn disable_authentication(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    /// A server with defaults.
    pub fn server(&self) -> Server {
        self.server_builder().start()
    }

    /// Sets up a mount of `server` named `name`.
    pub fn mount_builder(&self, server: &Server, name: &str) -> MountBuilder<'_> {
        let builder = MountBuilder::new(self, server, name);
        match self.has_long_deadlines.load(Ordering::Relaxed) {
            true => builder.env("DFS_TEST_LONG_DEADLINES=1"),
            false => builder,
        }
    }

    /// Adds a second to each deadline of an early change on all later mounts. The create of a file
    /// that stays open is then sent after 1 to 2 s, which can save a call.
    pub fn lengthen_deadlines(&self) {
        self.has_long_deadlines.store(true, Ordering::Relaxed);
    }

    /// A mount with defaults.
    pub fn mount(&self, server: &Server, name: &str) -> Mount {
        self.mount_builder(server, name).start()
    }

    /// A server and two mounts of it.
    pub fn two_mounts(&self) -> (Server, Mount, Mount) {
        let server = self.server();
        let (a, b) = (self.mount(&server, "a"), self.mount(&server, "b"));
        (server, a, b)
    }

    /// Like [`World::two_mounts`], with the session term
    /// [`SHORT_SESSION`](crate::server::SHORT_SESSION).
    pub fn two_mounts_with_short_sessions(&self) -> (Server, Mount, Mount) {
        let server = self.server_builder().short_session().start();
        let (a, b) = (self.mount(&server, "a"), self.mount(&server, "b"));
        (server, a, b)
    }

    /// Prints a one-line summary of what the test did.
    pub fn say(&self, what: impl std::fmt::Display) {
        let seconds = self.started.elapsed().as_secs_f64();
        say(&format!("e2e {}: {what}; {seconds:.1} s, seed {}", self.name, self.seed));
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.left.break_all();
        if std::env::var_os("DFS_E2E_KEEP").is_some() {
            self.dir.disable_cleanup(true);
            say(&format!("kept: {}", self.dir.path().display()));
        }
        // Files in the directory stay in use until the killed processes have exited.
        let processes = std::mem::take(&mut *self.left.processes.lock().unwrap());
        for process in processes {
            let end = Instant::now() + Duration::from_secs(10);
            while process.is_alive() && Instant::now() < end {
                std::thread::park_timeout(Duration::from_millis(5));
            }
        }
    }
}
