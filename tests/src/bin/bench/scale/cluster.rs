//! A server process and its mounts in one directory. The layout matches `scripts/lib.sh`, so that
//! the script can clean up after an interrupted run.

use super::Failure;
use dfs_tests::process::Process;
use dfs_tests::server::free_address;
use dfs_tests::sys;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Both take seconds; the margin is for a busy machine.
const STOP_WITHIN: Duration = Duration::from_secs(60);
const SAVE_WITHIN: Duration = Duration::from_secs(120);
/// Interval for polling the state of another process.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A server and its mounts. Dropping it stops them and removes the directory.
pub struct Cluster {
    dir: PathBuf,
    bin: PathBuf,
    address: SocketAddr,
    options: Vec<String>,
    server: Option<Child>,
    mounts: Vec<String>,
}

impl Cluster {
    /// Creates the directory without starting anything. `options` are passed to the server.
    pub fn new(bin: &Path, dir: &Path, options: &[&str]) -> Result<Cluster, Failure> {
        std::fs::create_dir(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        let address = free_address();
        std::fs::write(dir.join("server.addr"), format!("{address}\n"))?;
        Ok(Cluster {
            dir: dir.to_path_buf(),
            bin: bin.to_path_buf(),
            address,
            options: options.iter().map(|&option| option.to_owned()).collect(),
            server: None,
            mounts: Vec::new(),
        })
    }

    /// Returns the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the server's data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the server's listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts the server and returns when it is ready.
    pub fn start(&mut self) -> Result<(), Failure> {
        let log = File::options().append(true).create(true).open(self.dir.join("server.log"))?;
        let mut command = Command::new(self.bin.join("dfs-server"));
        command.arg("--data").arg(self.data()).args(["--listen", &self.address.to_string()]);
        // The clients connect through a relay, and have no login.
        command.env("DFS_NO_AUTHENTICATION", "1");
        command.args(&self.options).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn()?;
        std::fs::write(self.dir.join("server.pid"), format!("{}\n", child.id()))?;
        let mut line = String::new();
        // The ready line is the server's only output.
        if let Some(out) = child.stdout.take() {
            BufReader::new(out).read_line(&mut line)?;
        }
        self.server = Some(child);
        match line.starts_with("dfs-server ready") {
            true => Ok(()),
            false => Err(format!("the server did not start: {}", self.log_tail()).into()),
        }
    }

    fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(self.dir.join("server.log")).unwrap_or_default();
        log.lines().last().unwrap_or("the log is empty").to_owned()
    }

    /// Stops the server gracefully.
    pub fn stop(&mut self) -> Result<(), Failure> {
        let Some(mut server) = self.server.take() else { return Ok(()) };
        let process =
            Process::running(server.id() as i32).ok_or("the server exited unexpectedly")?;
        process.signal(nix::sys::signal::Signal::SIGTERM);
        until(STOP_WITHIN, "server shutdown", || {
            server.try_wait().is_ok_and(|ended| ended.is_some())
        })?;
        Ok(std::fs::remove_file(self.dir.join("server.pid"))?)
    }

    /// Kills the server.
    pub fn kill(&mut self) -> Result<(), Failure> {
        let Some(mut server) = self.server.take() else { return Ok(()) };
        server.kill()?;
        server.wait()?;
        Ok(std::fs::remove_file(self.dir.join("server.pid"))?)
    }

    /// Resident memory of the server in bytes.
    pub fn server_memory(&self) -> u64 {
        let process = self.server.as_ref().and_then(|child| Process::running(child.id() as i32));
        process.map_or(0, Process::resident_bytes)
    }

    /// Mounts at `NAME` with a cache of `cache_mib` MiB in `cache-NAME`. Returns the mount point.
    pub fn mount(&mut self, name: &str, cache_mib: u64) -> Result<PathBuf, Failure> {
        self.mount_through(self.address, name, cache_mib)
    }

    /// The same, through a relay at `address`.
    pub fn mount_through(
        &mut self,
        address: SocketAddr,
        name: &str,
        cache_mib: u64,
    ) -> Result<PathBuf, Failure> {
        let point = self.dir.join(name);
        std::fs::create_dir_all(&point)?;
        let options = format!("cache={},cache_size={cache_mib}m", self.cache(name).display());
        let mut command = Command::new(self.bin.join("dfs-fuse"));
        command.arg(address.to_string()).arg(&point).args(["-o", &options]);
        self.mounts.push(name.to_owned());
        crate::run::command(&mut command).map_err(|e| format!("mount {name}: {e}"))?;
        Ok(point)
    }

    /// Unmounts, waits until everything is saved, and removes the cache.
    pub fn unmount(&mut self, name: &str) -> Result<(), Failure> {
        self.unmount_keeping_cache(name)?;
        Ok(std::fs::remove_dir_all(self.cache(name))?)
    }

    /// Unmounts, and waits until everything is saved.
    pub fn unmount_keeping_cache(&mut self, name: &str) -> Result<(), Failure> {
        self.mounts.retain(|mounted| mounted != name);
        crate::run::command(Command::new("umount").arg(self.dir.join(name)))
            .map_err(|e| format!("umount {name}: {e}"))?;
        let lock = File::open(self.cache(name).join("dfs-fuse.lock"))?;
        until(SAVE_WITHIN, "daemon exit", || {
            flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok()
        })
    }

    /// Returns the cache directory of a mount.
    pub fn cache(&self, name: &str) -> PathBuf {
        self.dir.join(format!("cache-{name}"))
    }

    /// Bytes that the server's data takes on its disk.
    pub fn data_bytes(&self) -> u64 {
        sys::disk_usage(&self.data())
    }

    fn end(&mut self) -> Result<(), Failure> {
        for name in self.mounts.clone() {
            self.unmount(&name)?;
        }
        self.stop()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Do not remove a directory that still has a mount in it. The script detaches the mount.
        let ended = self.end();
        let removed = ended.and_then(|()| Ok(std::fs::remove_dir_all(&self.dir)?));
        if let Err(error) = removed {
            eprintln!("   cannot remove {}: {error}", self.dir.display());
        }
    }
}

/// Polls until a condition on another process holds.
fn until(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), Failure> {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() > limit {
            return Err(format!("{what}: timed out after {limit:?}").into());
        }
        std::thread::park_timeout(LOOK_EVERY);
    }
    Ok(())
}
