//! A real ZooKeeper for tests, on a loopback port and in a temporary directory.
//!
//! Other tests include it with `#[path = "../../crates/oracle/tests/zookeeper/mod.rs"] mod
//! zookeeper;` and need `tempfile`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Where Debian installs ZooKeeper and its dependencies.
const JARS: &str = "/usr/share/java";
/// The startup timeout.
const START_MAX: Duration = Duration::from_secs(60);

/// A running server.
pub struct Server {
    /// `host:port`
    pub address: String,
    folder: tempfile::TempDir,
    server: Child,
}

/// Skips the test if ZooKeeper is not installed.
pub fn require() {
    let installed = Path::new(JARS).join("zookeeper.jar").exists();
    dfs_fixtures::require(installed, "ZooKeeper (Debian: libzookeeper-java)");
}

impl Server {
    /// Starts a server, or skips the test if ZooKeeper is not installed.
    pub fn start() -> Server {
        require();
        let folder = tempfile::tempdir().expect("a temporary folder");
        let address = dfs_fixtures::free_address().to_string();
        let server = run(&address, folder.path());
        let server = Server { address, folder, server };
        server.until_it_answers();
        server
    }

    fn until_it_answers(&self) {
        let begun = Instant::now();
        while !self.answers() {
            assert!(begun.elapsed() < START_MAX, "ZooKeeper did not start");
            // Poll interval.
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn answers(&self) -> bool {
        let Ok(mut stream) = TcpStream::connect(&self.address) else { return false };
        let mut said = String::new();
        // During startup it may accept a connection and never close it.
        stream.set_read_timeout(Some(Duration::from_secs(2))).is_ok()
            && stream.write_all(b"srvr").is_ok()
            && stream.read_to_string(&mut said).is_ok()
            && said.contains("Mode:")
    }

    /// Simulates a crash: the server restarts with its data.
    pub fn kill_and_restart(&mut self) {
        self.kill();
        self.restart();
    }

    /// Starts a killed server with its data and address.
    pub fn restart(&mut self) {
        self.server = run(&self.address, self.folder.path());
        self.until_it_answers();
    }

    /// The directory that holds `data`, the server's state.
    pub fn directory(&self) -> &Path {
        self.folder.path()
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.server.id()
    }

    /// Kills the server.
    pub fn kill(&mut self) {
        // It may have exited already.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

fn run(address: &str, folder: &Path) -> Child {
    let port = address.rsplit(':').next().expect("there is a port");
    let text = format!(
        "dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={port}\ntickTime=500\nadmin.enableServer=false\n",
        folder.join("data").display()
    );
    let config = folder.join("zoo.cfg");
    std::fs::write(&config, text).expect("its configuration is written");
    let server = Command::new("java")
        .args(["-Xmx256m", "-Dzookeeper.4lw.commands.whitelist=srvr", "-cp"])
        .arg(format!("{JARS}/zookeeper.jar"))
        .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
        .arg(config)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    server.expect("java starts")
}
