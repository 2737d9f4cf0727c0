//! A test's `dfs-server`, which runs on its own port and can be killed and restarted.

use crate::network::{Host, inside};
use crate::process::Process;
use crate::world::{Resources, World};
use crate::{logs, programs, sizes, wait};
use nix::sys::signal::Signal;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use dfs_fixtures::free_address;

/// Starting is normally much faster. This allows for a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Number of starts available in addition to `sizes::server_kills()`.
const FURTHER_STARTS: usize = 4;
/// A drain is bounded by the server itself.
const STOP_WITHIN: Duration = Duration::from_secs(30);
/// Work that needs no reply takes milliseconds.
const STOPPED_MAX: Duration = Duration::from_secs(20);

/// The variable that disables authentication.
const NO_AUTHENTICATION: &str = "DFS_NO_AUTHENTICATION";
/// The options of servers that have other peers than mounts and commands.
const WITH_PEERS: [&str; 4] = ["--role", "--num-file-servers", "--metadata", "--http-listen"];

/// The session term of servers that are built with [`ServerBuilder::short_session`].
pub const SHORT_SESSION: Duration = Duration::from_secs(5);

/// Configures and starts a server.
pub struct ServerBuilder<'w> {
    world: &'w World,
    data: PathBuf,
    args: Vec<String>,
    address: SocketAddr,
    net: Option<String>,
    env: Vec<(String, String)>,
    program: PathBuf,
}

impl<'w> ServerBuilder<'w> {
    pub(crate) fn new(world: &'w World) -> ServerBuilder<'w> {
        ServerBuilder {
            world,
            data: world.dir().join("data"),
            args: Vec::new(),
            address: free_address(),
            net: None,
            env: Vec::new(),
            program: programs::ours("dfs-server"),
        }
    }

    /// Overrides the data directory.
    pub fn data(mut self, data: &Path) -> Self {
        self.data = data.to_path_buf();
        self
    }

    /// Listens on this address, such as that of a previous server.
    pub fn at(mut self, address: SocketAddr) -> Self {
        self.address = address;
        self
    }

    /// Runs the server in the network namespace of `host`.
    pub fn on(mut self, host: &Host) -> Self {
        self.net = Some(host.net());
        self.at(host.address())
    }

    /// Shortens the session term, and with it the grace period, to [`SHORT_SESSION`].
    pub fn short_session(self) -> Self {
        self.env(("DFS_TEST_TIMERS", &format!("session={}s", SHORT_SESSION.as_secs())))
    }

    /// Extends the session term, the grace period and the kernel's cache timeouts to an hour. A test
    /// that completes has not waited for any of them.
    pub fn long_session(self) -> Self {
        self.env(("DFS_TEST_TIMERS", "session=3600s"))
    }

    /// Disables authentication, unless the directory has it. Earlier releases ignore the variable.
    pub fn without_authentication(self) -> Self {
        self.env((NO_AUTHENTICATION, "1"))
    }

    /// Sets an environment variable.
    pub fn env(mut self, (name, value): (&str, &str)) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs the program in this directory, such as that of an earlier release.
    pub fn programs(mut self, directory: &Path) -> Self {
        self.program = directory.join("dfs-server");
        self
    }

    /// Adds an argument.
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Adds arguments.
    pub fn args<const N: usize>(self, args: [&str; N]) -> Self {
        args.into_iter().fold(self, |builder, arg| builder.arg(arg))
    }

    /// Starts it and waits until it is ready.
    pub fn start(self) -> Server {
        self.start_until("dfs-server ready on")
    }

    /// Starts a name server and waits until it reports that it is a standby.
    pub fn start_standby(self) -> Server {
        self.start_until("dfs-server stands by on")
    }

    /// Starts it without waiting for anything.
    pub fn spawn(self) -> Server {
        self.start_until("")
    }

    /// Whether the test expects peers without credentials: file stores, HTTP clients, other hosts,
    /// or the clients of an earlier release or of a directory without authentication.
    fn has_anonymous_peers(&self) -> bool {
        self.args.iter().any(|arg| WITH_PEERS.iter().any(|option| arg.starts_with(option)))
            || self.net.is_some()
            || self.program != programs::ours("dfs-server")
            || self.data.join("format").exists() && !self.data.join("security").exists()
    }

    fn start_until(mut self, line: &'static str) -> Server {
        if self.has_anonymous_peers() {
            self = self.without_authentication();
        }
        let has_chosen = self.env.iter().any(|(name, _)| name == NO_AUTHENTICATION)
            || self.args.iter().any(|arg| arg == "--secure" || arg.starts_with("--join"))
            || self.data.join("security").exists();
        let log = match self.data.file_name() {
            Some(name) if name != "data" => Path::new(name).with_extension("log"),
            _ => "server.log".into(),
        };
        let spec = Spec {
            data: self.data,
            address: self.address,
            metrics: free_address(),
            args: self.args,
            net: self.net,
            env: self.env,
            program: self.program,
            log: self.world.dir().join(log),
            line,
            is_default: !has_chosen,
        };
        self.world.left().log("server", &spec.log);
        let starts = sizes::server_kills() + FURTHER_STARTS;
        let server = Server {
            standby: Mutex::new((0..starts).map(|_| spec.standby()).collect()),
            spec,
            left: self.world.left().clone(),
            child: Mutex::new(None),
        };
        server.start();
        server
    }
}

struct Spec {
    data: PathBuf,
    address: SocketAddr,
    metrics: SocketAddr,
    args: Vec<String>,
    /// The server's network namespace, if it has its own.
    net: Option<String>,
    env: Vec<(String, String)>,
    program: PathBuf,
    log: PathBuf,
    /// The output line that signals a completed start.
    line: &'static str,
    /// Whether it has authentication only because that is the default.
    is_default: bool,
}

impl Spec {
    fn stdout(&self) -> PathBuf {
        self.log.with_extension("stdout")
    }

    /// Spawns a shell that executes the server on request. A test with files open on a mount cannot
    /// spawn a process while the server is down (see `isolated`).
    fn standby(&self) -> Child {
        let script = "read go && exec \"$0\" \"$@\" </dev/null >>\"$DFS_OUT\" 2>>\"$DFS_LOG\"";
        let mut command = inside(self.net.as_deref(), Path::new("sh"), &["-c", script]);
        command.arg(&self.program);
        command.arg("--data").arg(&self.data).args(["--listen", &self.address.to_string()]);
        command.args(["--metrics-listen", &self.metrics.to_string()]).args(&self.args);
        command.args(logs::filter().map(|filter| format!("--log={filter}")));
        // The number of connection threads, for servers whose arguments do not set it.
        let threads = std::env::var("DFS_E2E_THREADS").ok();
        let dfs_output = self.args.iter().any(|arg| arg.starts_with("--threads"));
        command.args(threads.filter(|_| !dfs_output).map(|threads| format!("--threads={threads}")));
        command.envs(self.env.iter().cloned());
        command.env("DFS_OUT", self.stdout()).env("DFS_LOG", &self.log);
        command.stdin(Stdio::piped()).spawn().expect("cannot start a shell")
    }
}

/// A server that runs, or has been killed and can be started again. Methods take `&self`, so that a
/// test may kill it under its own load.
pub struct Server {
    spec: Spec,
    left: Arc<Resources>,
    child: Mutex<Option<Child>>,
    standby: Mutex<Vec<Child>>,
}

impl Server {
    /// Starts the server with its previous data directory and port.
    pub fn start(&self) {
        let mut child = self.child.lock().unwrap();
        assert!(child.is_none(), "the server is already running");
        let _ = std::fs::remove_file(self.spec.stdout());
        let mut started =
            self.standby.lock().unwrap().pop().expect("the server was restarted too often");
        let mut go = started.stdin.take().expect("it waits for its input");
        go.write_all(b"go\n").expect("dfs-server is gone before it started");
        drop(go);
        let pid = started.id() as i32;
        self.left.process(Process::running(pid).expect("the server just started"));
        wait::until(READY_WITHIN, "the server's ready line", || {
            if let Some(status) = started.try_wait().expect("wait for dfs-server") {
                panic!("the server exited during startup: {status}");
            }
            let log = std::fs::read_to_string(self.spec.stdout()).unwrap_or_default();
            log.contains(self.spec.line).then_some(())
        });
        *child = Some(started);
    }

    /// `HOST:PORT`, the source of mounts.
    pub fn source(&self) -> String {
        self.spec.address.to_string()
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.spec.address
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.spec.data
    }

    /// Whether it has authentication although its test has not asked for that, and so issues no
    /// invitations.
    pub(crate) fn has_default_authentication(&self) -> bool {
        self.spec.is_default
    }

    /// The directory of its program.
    pub fn programs(&self) -> &Path {
        self.spec.program.parent().expect("a program is in a directory")
    }

    /// The running process.
    pub fn process(&self) -> Process {
        let child = self.child.lock().unwrap();
        let pid = child.as_ref().expect("the server does not run").id() as i32;
        Process::running(pid).expect("the server exited unexpectedly")
    }

    /// Whether it runs.
    pub fn is_alive(&self) -> bool {
        let mut child = self.child.lock().unwrap();
        child.as_mut().is_some_and(|c| c.try_wait().expect("wait for dfs-server").is_none())
    }

    /// `kill -9`.
    pub fn kill(&self) {
        let mut child = self.child.lock().unwrap().take().expect("the server does not run");
        child.kill().expect("cannot kill the server");
        child.wait().expect("wait for dfs-server");
    }

    /// Runs `work` while the server is stopped. Panics if `work` waits for a reply.
    pub fn while_stopped<T: Send + 'static>(
        &self,
        what: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.process().stop();
        let value = wait::start(what, work).ends_within(STOPPED_MAX);
        self.process().resume();
        value.unwrap_or_else(|| panic!("{what}: waited for the stopped server"))
    }

    /// Kills it and starts it again.
    pub fn kill_and_restart(&self) {
        self.kill();
        self.start();
    }

    /// Sends SIGTERM and returns the exit status.
    pub fn stop(&self) -> std::process::ExitStatus {
        self.process().signal(Signal::SIGTERM);
        let mut child = self.child.lock().unwrap().take().expect("the server does not run");
        wait::until(STOP_WITHIN, "exit of the server after SIGTERM", || {
            child.try_wait().expect("wait for dfs-server")
        })
    }

    /// Runs a second server on the same data, which is expected to fail, and returns its output.
    pub fn second_instance(&self) -> Output {
        let mut command = Command::new(programs::ours("dfs-server"));
        command.arg("--data").arg(&self.spec.data);
        command.args(["--listen", &free_address().to_string()]);
        crate::shell::output_within(Duration::from_secs(20), command)
    }

    /// The metrics as text.
    pub fn metrics(&self) -> String {
        self.try_metrics().expect("cannot read the metrics")
    }

    /// The same, for a standby, which closes the port for a moment when it takes over.
    pub fn try_metrics(&self) -> std::io::Result<String> {
        scrape(self.spec.metrics)
    }
}

/// Reads the metrics at an address.
pub fn scrape(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text).map(|_| text)
}

impl Drop for Server {
    fn drop(&mut self) {
        let child = self.child.get_mut().unwrap_or_else(|poisoned| poisoned.into_inner());
        let standby = self.standby.get_mut().unwrap_or_else(|poisoned| poisoned.into_inner());
        for mut child in child.take().into_iter().chain(standby.drain(..)) {
            // It may have exited already, which the test has had the chance to check.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
