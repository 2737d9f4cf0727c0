//! The server as a separate process.

use super::{Running, WORK_LIMIT};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tonic::transport::Channel;

/// A server process that is killed when the test ends.
pub struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may already have exited, which the test has noticed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Process {
    /// Starts a server on a free port. It may not be listening yet on return.
    pub fn start(dir: &Path) -> (Process, Running) {
        Process::start_at(dir, None)
    }

    /// Like [`Process::start`], but also listens on a Unix socket.
    pub fn start_at(dir: &Path, socket: Option<&Path>) -> (Process, Running) {
        // List the socket first, so that it exists once the port that tests wait for is open.
        let socket = socket.map(|socket| format!("--listen=unix:{}", socket.display()));
        Process::start_with(dir, socket)
    }

    /// Like [`Process::start`], with more arguments.
    pub fn start_with(dir: &Path, args: impl IntoIterator<Item = String>) -> (Process, Running) {
        Process::spawn(Command::new(env!("CARGO_BIN_EXE_dfs-server")), dir, args)
    }

    /// Starts a server whose sessions and grace period last one second.
    pub fn start_with_short_sessions(dir: &Path) -> (Process, Running) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dfs-server"));
        command.env("DFS_TEST_TIMERS", "session=1s");
        Process::spawn(command, dir, None)
    }

    /// Starts a server with a memory limit in bytes. It aborts if it needs more.
    pub fn start_capped(dir: &Path, bytes: u64, args: Vec<String>) -> (Process, Running) {
        let mut command = Command::new("prlimit");
        command.args(["--core=0", &format!("--data={bytes}"), env!("CARGO_BIN_EXE_dfs-server")]);
        Process::spawn(command, dir, args)
    }

    fn spawn(
        mut command: Command,
        dir: &Path,
        args: impl IntoIterator<Item = String>,
    ) -> (Process, Running) {
        let free = dfs_fixtures::free_address();
        command.arg("--data").arg(dir).args(["--log", "warn"]).args(args);
        // The tests use plain TCP, and state their users. A secured directory ignores this.
        command.arg("--no-authentication");
        command.args(["--listen", &free.to_string()]);
        let child = command.stdout(Stdio::null()).spawn().unwrap();
        (Process(child), Running::at(format!("http://{free}")))
    }

    /// The bytes that the process has written so far, to any descriptor.
    pub fn written(&self) -> u64 {
        let counters =
            std::fs::read_to_string(format!("/proc/{}/io", self.0.id())).unwrap_or_default();
        let line = counters.lines().find_map(|line| line.strip_prefix("wchar: "));
        line.map_or(0, |bytes| bytes.parse().unwrap())
    }

    /// Kills it with SIGKILL. Returns whether it was still running.
    pub fn kill(mut self) -> bool {
        let ran = self.0.try_wait().unwrap().is_none();
        // `drop` reaps the process.
        let _ = self.0.kill();
        ran
    }

    /// Shuts it down with SIGTERM. The runtime keeps running, so that clients see the shutdown.
    pub async fn stop(mut self) {
        let pid = nix::unistd::Pid::from_raw(self.0.id() as i32);
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        let ended = tokio::task::spawn_blocking(move || self.0.wait().unwrap());
        assert!(ended.await.unwrap().success());
    }

    /// The resident memory in bytes.
    pub fn memory(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
    }
}

/// A connection to a server that has just been started.
pub async fn until_it_listens(server: &Running) -> Channel {
    let deadline = Instant::now() + WORK_LIMIT;
    loop {
        match Channel::from_shared(server.url.clone()).unwrap().connect().await {
            Ok(channel) => return channel,
            Err(error) => assert!(Instant::now() < deadline, "no server: {error}"),
        }
        // Poll, because there is no notification when a port opens.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
