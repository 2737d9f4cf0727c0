//! The processes of one file system. Unlike other test servers, they may refuse to start.

use super::cells::Layout;
use dfs_tests::process::Process;
use dfs_tests::secured::administer;
use dfs_tests::server::free_address;
use dfs_tests::shell::{self, Running};
use dfs_tests::world::World;
use dfs_tests::{logs, postgresql, programs, wait, zookeeper};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

// The matrix checks that nothing harmful happens while the servers' timers run, so there is often
// no condition to wait for.
pub use dfs_tests::wait::pause;

const TIMERS: &str = "collection=1s,repair=1s,session=3s";
/// More than two collection cycles under `TIMERS`.
pub const CYCLES: Duration = Duration::from_millis(3500);
/// The deadline of everything that must succeed.
pub const DEADLINE: Duration = Duration::from_secs(60);
/// How long a command may wait while the deployment is impaired.
pub const ATTEMPT: Duration = Duration::from_secs(4);

/// One `dfs-server`.
pub struct Node {
    pub data: PathBuf,
    pub address: String,
    pub args: Vec<String>,
    log: PathBuf,
    running: Option<Running>,
}

impl Node {
    /// A node with its data in `dir/name/data`, so that `dir/name` can be a disk of its own.
    pub fn new(dir: &Path, name: &str, args: Vec<String>) -> Node {
        fs::create_dir_all(dir.join(name)).unwrap();
        let (data, log) = (dir.join(name).join("data"), dir.join(format!("{name}.log")));
        Node { data, address: free_address().to_string(), args, log, running: None }
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self, w: &World) {
        let log = File::options().create(true).append(true).open(&self.log).unwrap();
        let mut command = Command::new(programs::ours("dfs-server"));
        command.arg("--data").arg(&self.data).args(["--listen", &self.address]).args(&self.args);
        // The layout with authentication has a secured directory, which ignores this.
        command.arg("--no-authentication");
        command.env("DFS_TEST_TIMERS", TIMERS).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.running = Some(Running::start(command));
        self.process().into_iter().for_each(|process| w.left().process(process));
    }

    pub fn process(&self) -> Option<Process> {
        Process::running(self.running.as_ref()?.pid())
    }

    pub fn end(&mut self, signal: Signal) {
        if let Some(mut running) = self.running.take()
            && running.is_running()
        {
            running.signal(signal);
            running.end_within(DEADLINE);
        }
    }

    /// The last log line, if the process has exited with an error. Panics if it crashed.
    fn refusal(&mut self) -> Option<String> {
        let running = self.running.as_mut()?;
        let status = (!running.is_running()).then(|| running.end_within(DEADLINE))?;
        assert!(matches!(status.code(), Some(1 | 2)), "{:?} ended with {status}", self.data);
        let log = fs::read_to_string(&self.log).unwrap();
        let last = log.lines().rfind(|line| !line.starts_with("hint:"));
        Some(last.expect("a refusal has a message").to_owned())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            logs::show_tail("server", &self.log);
        }
        // Waits for the exit, so that the node's disk can be unmounted.
        self.process().into_iter().for_each(Process::kill);
    }
}

pub struct Deployment<'w> {
    pub w: &'w World,
    pub dir: PathBuf,
    /// The name server, then the file stores.
    pub nodes: Vec<Node>,
    pub zookeeper: Option<zookeeper::Server>,
    pub postgresql: Option<postgresql::Server>,
    /// The connection string of the database.
    pub database: String,
    needs_login: bool,
}

impl<'w> Deployment<'w> {
    /// Starts ZooKeeper and PostgreSQL if the layout has them, but no node.
    pub fn new(w: &'w World, dir: &Path, layout: Layout) -> Deployment<'w> {
        let zookeeper = (layout == Layout::Failover).then(zookeeper::Server::start);
        let postgresql = (layout == Layout::Failover).then(postgresql::Server::start);
        let database = postgresql.as_ref().map(postgresql::Server::database).unwrap_or_default();
        let oracle = zookeeper.as_ref().map(|z| format!("--oracle=zookeeper://{}/dfs", z.address));
        let (stores, args) = match layout {
            Layout::Single | Layout::Secured => (0, ""),
            Layout::Stores => (2, "--role=name --num-file-servers=2 --replicas=1 --stripe-width=2"),
            _ => (3, "--role=name --num-file-servers=3 --replicas=2 --stripe-width=2"),
        };
        let mut args: Vec<String> = args.split_whitespace().map(String::from).collect();
        args.extend(oracle.clone());
        args.extend(postgresql.as_ref().map(|_| format!("--metadata={database}")));
        let mut nodes = vec![Node::new(dir, "node0", args)];
        let leader = oracle.unwrap_or(format!("--name-server={}", nodes[0].address));
        for index in 1..=stores {
            let args = vec!["--role=store".to_owned(), leader.clone()];
            nodes.push(Node::new(dir, &format!("node{index}"), args));
        }
        let needs_login = layout == Layout::Secured;
        if needs_login {
            administer(&nodes[0].data, "secure");
        }
        Deployment { w, dir: dir.to_owned(), nodes, zookeeper, postgresql, database, needs_login }
    }

    /// Starts all nodes without waiting for them.
    pub fn spawn(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.spawn(self.w));
    }

    /// Starts all nodes and waits until the name server answers and lists all file stores.
    pub fn start(&mut self) {
        self.spawn();
        if std::mem::take(&mut self.needs_login) {
            let Node { address, data, .. } = &self.nodes[0];
            wait::until_true(DEADLINE, "the port", || {
                std::net::TcpStream::connect(address).is_ok()
            });
            let line =
                administer(data, &format!("invite admin --root --admin --address {address}"));
            self.ok(&["login", &line]);
        }
        self.until_serving();
    }

    pub fn until_serving(&mut self) {
        wait::until_true(DEADLINE, "the name server lists all file stores", || {
            assert_eq!(self.refusal(), None);
            pause(Duration::from_millis(100));
            let listed = String::from_utf8(self.dfs(ATTEMPT, &["stores"]).stdout).unwrap();
            self.nodes[1..].iter().all(|store| listed.contains(&store.address)) && self.answers()
        });
    }

    pub fn answers(&self) -> bool {
        self.dfs(ATTEMPT, &["ls", "/"]).status.success()
    }

    /// Ends all nodes.
    pub fn end(&mut self, signal: Signal) {
        self.nodes.iter_mut().for_each(|node| node.end(signal));
    }

    /// Why a node has exited, if one has.
    pub fn refusal(&mut self) -> Option<String> {
        self.nodes.iter_mut().find_map(Node::refusal)
    }

    /// The problem that an exited node or `dfs health` reports.
    pub fn reported_problem(&mut self) -> Option<String> {
        self.refusal().or_else(|| {
            let health = self.dfs(DEADLINE, &["health"]);
            let text = String::from_utf8_lossy(&health.stdout);
            let line = text.lines().find(|line| line.starts_with("FAILED"));
            line.filter(|_| health.status.code() == Some(1)).map(str::to_owned)
        })
    }

    /// Runs `dfs` in the deployment's directory. It is killed after `limit`.
    pub fn dfs(&self, limit: Duration, args: &[&str]) -> Output {
        self.dfs_as("admin", limit, args)
    }

    /// Like `dfs`, but with the credentials of `client`.
    pub fn dfs_as(&self, client: &str, limit: Duration, args: &[&str]) -> Output {
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", &limit.as_secs().to_string()]).arg(programs::ours("dfs"));
        command.args(args).args(["--server", &self.nodes[0].address]).current_dir(&self.dir);
        // Many mistakes keep the server from starting.
        command.env("DFS_IDENTITIES", self.dir.join(client)).env("DFS_SERVER_WAIT", "0");
        shell::output_within(limit + DEADLINE, command)
    }

    /// Runs `dfs`, which must succeed.
    pub fn ok(&self, args: &[&str]) {
        let output = self.dfs(DEADLINE, args);
        assert!(output.status.success(), "dfs {args:?}: {}", shell::describe(&output));
    }
}
