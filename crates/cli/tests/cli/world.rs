//! Starts a private server for a test, and runs the command against it.

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getegid, geteuid};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Timeout for commands and server starts, generous enough for a loaded machine.
const LIMIT: Duration = Duration::from_secs(120);
/// Bounds of the polling interval. It grows with the wait, because most conditions run a command.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(500);

/// The exit code and output of a command.
#[derive(Debug)]
pub struct Outcome {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// A program that inherits none of the caller's `DFS_*` variables.
fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"DFS_") {
            command.env_remove(name);
        }
    }
    // Most tests that stop a server expect a failure.
    command.env("DFS_SERVER_WAIT", "0");
    command
}

/// The `dfs` command.
pub fn dfs() -> Command {
    let mut command = isolated(env!("CARGO_BIN_EXE_dfs"));
    command.current_dir("/");
    command
}

/// Runs a command to completion.
pub fn run(command: &mut Command) -> Outcome {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    end_of(command.spawn().unwrap())
}

/// Waits for the end of a command whose output is piped.
pub fn end_of(child: Child) -> Outcome {
    let pid = Pid::from_raw(child.id() as i32);
    let (send, ended) = mpsc::channel();
    std::thread::spawn(move || send.send(child.wait_with_output()));
    let Ok(output) = ended.recv_timeout(LIMIT) else {
        kill(pid, Signal::SIGKILL).unwrap();
        panic!("the command did not end within {LIMIT:?}");
    };
    let output = output.unwrap();
    Outcome {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Polls until the condition holds.
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < LIMIT, "{what}: not within {LIMIT:?}");
        std::thread::park_timeout((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX));
    }
}

/// A directory for a server.
pub struct ServerDir {
    pub base_dir: PathBuf,
}

impl ServerDir {
    /// Starts the server.
    pub fn served(self) -> World {
        let server = serve(&self.base_dir);
        World { base_dir: self.base_dir, server }
    }
}

/// A temporary directory, and a server that keeps its data there.
pub struct World {
    pub base_dir: PathBuf,
    pub server: Child,
}

impl World {
    /// Starts a server on a socket in a new directory.
    pub fn new() -> World {
        World::without_server().served()
    }

    /// Creates a directory for a server that is started later.
    pub fn without_server() -> ServerDir {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let base_dir =
            std::env::temp_dir().join(format!("dfs-cli-{}-{number}", std::process::id()));
        std::fs::create_dir(&base_dir).unwrap();
        ServerDir { base_dir }
    }

    /// The command for this server, run in its directory.
    pub fn dfs(&self, line: &str) -> Command {
        let mut command = dfs();
        command.args(line.split_whitespace());
        self.in_world(command)
    }

    /// A shell script in which `$0` is the command.
    pub fn shell(&self, script: &str) -> Command {
        let mut command = isolated("sh");
        command.args(["-c", script, env!("CARGO_BIN_EXE_dfs")]);
        self.in_world(command)
    }

    fn in_world(&self, mut command: Command) -> Command {
        command.env("DFS_SERVER", format!("unix:{}/s", self.base_dir.display()));
        command.current_dir(&self.base_dir);
        command
    }

    /// Runs the command, which must succeed with empty stderr, and returns its output.
    pub fn ok(&self, line: &str) -> String {
        let output = run(&mut self.dfs(line));
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "dfs {line}");
        output.stdout
    }

    /// Runs the command, which must fail, and returns its stderr.
    pub fn fails(&self, line: &str) -> String {
        let output = run(&mut self.dfs(line));
        assert_eq!(output.code, 1, "dfs {line}: {output:?}");
        output.stderr
    }
}

/// The `dfs-server` command.
pub fn server() -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_dfs")).with_file_name("dfs-server");
    assert!(program.is_file(), "build it first: cargo build --workspace");
    isolated(program)
}

/// Starts a server on a socket in a directory and waits until it is ready.
pub fn serve(base_dir: &Path) -> Child {
    serve_at(base_dir, &format!("unix:{}/s", base_dir.display()), "")
}

/// Like [`serve`], but on any address and with more options.
pub fn serve_at(base_dir: &Path, address: &str, options: &str) -> Child {
    let mut command = server();
    command.arg("--data").arg(base_dir.join("data")).args(["--listen", address]);
    command.current_dir(base_dir).args(options.split_whitespace());
    if options.contains("--role") {
        // File stores join uninvited, unless their directories are secured.
        command.arg("--no-authentication");
    }
    if !options.contains("--root-owner") {
        // The commands run as the user of the tests, who need not be root.
        command.arg(format!("--root-owner={}:{}", geteuid(), getegid()));
    }
    let log = std::fs::File::options().create(true).append(true).open(base_dir.join("log"));
    command.stdout(Stdio::piped()).stderr(log.unwrap());
    let mut server = command.spawn().unwrap();
    let stdout = BufReader::new(server.stdout.take().unwrap());
    let (send, ready) = mpsc::channel();
    std::thread::spawn(move || {
        for line in stdout.lines().map_while(Result::ok) {
            // The receiver may already be gone.
            let _ = line.contains("ready on").then(|| send.send(()));
        }
    });
    if ready.recv_timeout(LIMIT).is_err() {
        // Nothing else would stop it.
        let _ = server.kill();
        panic!("the server is not ready");
    }
    server
}

impl Drop for World {
    fn drop(&mut self) {
        // Either may already be gone; a failing test has reported the cause.
        let _ = self.server.kill();
        let _ = self.server.wait();
        let _ = std::fs::remove_dir_all(&self.base_dir);
    }
}
