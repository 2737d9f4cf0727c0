//! A real PostgreSQL for tests, with all its files in a temporary folder and on no port but a socket there.
//!
//! Other tests of the workspace take it in by its path and need `postgres` and `tempfile`.

use postgres::NoTls;
use std::ffi::OsString;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Where Debian has the programs.
const FOLDER: &str = "/usr/lib/postgresql";
const USER: &str = "postgres";

/// A running server.
pub struct Server {
    folder: tempfile::TempDir,
    host: Option<Host>,
    server: Child,
    databases: AtomicU32,
}

/// A host of its own: its network namespace, and its address.
#[derive(Clone)]
pub struct Host {
    /// The path of the namespace.
    pub net: String,
    /// Where it listens, at the usual port.
    pub ip: String,
}

fn programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir(FOLDER).ok()?;
    versions
        .filter_map(|entry| Some(entry.ok()?.path().join("bin")))
        .find(|bin| bin.join("initdb").exists())
}

/// Skips the test if PostgreSQL is not installed.
pub fn require() {
    dfs_fixtures::require(programs().is_some(), "PostgreSQL (Debian: postgresql-15)");
}

/// PostgreSQL refuses to run as root.
fn as_user(program: &str, host: Option<&Host>) -> Command {
    let program = programs().expect("it was found before").join(program);
    let mut words: Vec<OsString> = Vec::new();
    if let Some(host) = host {
        words.extend(["nsenter".into(), format!("--net={}", host.net).into(), "--".into()]);
    }
    if is_root() {
        let (user, group) = (format!("--reuid={USER}"), format!("--regid={USER}"));
        words.extend(["setpriv".into(), user.into(), group.into(), "--clear-groups".into()]);
    }
    words.push(program.into());
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

fn folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let own = Command::new("chown").arg(USER).arg(folder.path()).status();
    assert!(own.unwrap().success() || !is_root());
    folder
}

impl Server {
    /// Starts a server, or skips the test if PostgreSQL is not installed.
    pub fn start() -> Server {
        Server::start_on(None)
    }

    /// The same on a host of its own.
    pub fn start_on(host: Option<Host>) -> Server {
        require();
        let (folder, user) = (folder(), format!("--username={USER}"));
        let data = folder.path().join("data");
        let mut make = as_user("initdb", None);
        let made = make.args(["--no-sync", "--auth=trust", &user, "-D"]).arg(&data).status();
        assert!(made.unwrap().success());
        let access = std::fs::OpenOptions::new().append(true).open(data.join("pg_hba.conf"));
        // Only who is in the same network gets there.
        let anybody = b"host all all all trust\nhost replication all all trust\n";
        access.unwrap().write_all(anybody).unwrap();
        Server::serve(folder, host)
    }

    fn serve(folder: tempfile::TempDir, host: Option<Host>) -> Server {
        let server = spawn(folder.path(), host.as_ref());
        let server = Server { folder, host, server, databases: AtomicU32::new(0) };
        server.until_it_answers();
        server
    }

    fn until_it_answers(&self) {
        until("PostgreSQL starts", || {
            postgres::Client::connect(&self.local("postgres"), NoTls).is_ok()
        });
    }

    /// Ends the server and its backends without a checkpoint, so a restart runs crash recovery.
    pub fn kill(&mut self) {
        let pid = nix::unistd::Pid::from_raw(self.pid() as i32);
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGQUIT).unwrap();
        self.server.wait().unwrap();
    }

    /// Starts a killed server with its data and address.
    pub fn restart(&mut self) {
        self.server = spawn(self.folder.path(), self.host.as_ref());
        self.until_it_answers();
    }

    /// The process ID of the postmaster.
    pub fn pid(&self) -> u32 {
        self.server.id()
    }

    /// Another one that follows this one: from now on nothing is committed here that it does not have.
    pub fn standby(&self, host: Host) -> Server {
        let (folder, leader) = (folder(), &self.host.as_ref().expect("it has a host").ip);
        let copied = as_user("pg_basebackup", Some(&host))
            .args(["--checkpoint=fast", "--write-recovery-conf", "-h", leader, "-U", USER, "-D"])
            .arg(folder.path().join("data"))
            .status();
        assert!(copied.unwrap().success());
        let standby = Server::serve(folder, Some(host));
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute("ALTER SYSTEM SET synchronous_standby_names = '*'").unwrap();
        client.batch_execute("SELECT pg_reload_conf()").unwrap();
        let follows = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
        until("the standby follows", || {
            client.query_one(follows, &[]).unwrap().get::<_, i64>(0) == 1
        });
        standby
    }

    /// It leads from now on.
    pub fn promote(&self) {
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute("SELECT pg_promote()").unwrap();
    }

    /// The address of a database for who is on this machine.
    fn local(&self, database: &str) -> String {
        format!("host={} user={USER} dbname={database}", self.folder.path().display())
    }

    /// The address of a new database.
    pub fn database(&self) -> String {
        let name = format!("t{}", self.databases.fetch_add(1, Ordering::Relaxed));
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute(&format!("CREATE DATABASE {name}")).unwrap();
        self.local(&name)
    }

    /// Ends all other connections, as a server does that goes.
    pub fn cut_connections(&self) {
        let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname LIKE 't%'";
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute(cut).unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn spawn(folder: &Path, host: Option<&Host>) -> Child {
    let listen = host.map_or("", |host| &host.ip);
    as_user("postgres", host)
        .arg("-D")
        .arg(folder.join("data"))
        .args(["-c", &format!("listen_addresses={listen}"), "-c", "fsync=off", "-k"])
        .arg(folder)
        .spawn()
        .unwrap()
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(30), "{what}");
        // Looks again soon.
        std::thread::sleep(Duration::from_millis(20));
    }
}
