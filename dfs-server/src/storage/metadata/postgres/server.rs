//! A real PostgreSQL for tests, with its files and its socket in a temporary directory.
//!
//! Other tests in the workspace include this file by path; they need `postgres` and `tempfile`.

use postgres::NoTls;
use std::ffi::OsString;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The directory in which Debian installs the programs.
const FOLDER: &str = "/usr/lib/postgresql";
const USER: &str = "postgres";
const PORT: u16 = 5432;

/// A running server.
pub struct Server {
    folder: tempfile::TempDir,
    host: Option<Host>,
    /// The port at 127.0.0.1, if it listens there.
    loopback: Option<u16>,
    server: Child,
    databases: AtomicU32,
}

/// A simulated host: a network namespace and an address.
#[derive(Clone)]
pub struct Host {
    /// The path of the namespace.
    pub net: String,
    /// The address to listen on, at the default port.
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

    /// Like [`start`](Server::start), on a simulated host.
    pub fn start_on(host: Option<Host>) -> Server {
        Server::create(host, None)
    }

    /// As [`start`](Server::start), but also at a free [port](Server::port) of 127.0.0.1.
    pub fn start_on_loopback() -> Server {
        let free = dfs_fixtures::free_address();
        Server::create(None, Some(free.port()))
    }

    fn create(host: Option<Host>, loopback: Option<u16>) -> Server {
        require();
        let (folder, user) = (folder(), format!("--username={USER}"));
        let data = folder.path().join("data");
        let mut make = as_user("initdb", None);
        let made = make.args(["--no-sync", "--auth=trust", &user, "-D"]).arg(&data).status();
        assert!(made.unwrap().success());
        let access = std::fs::OpenOptions::new().append(true).open(data.join("pg_hba.conf"));
        // Only processes in the same network can connect.
        let anybody = b"host all all all trust\nhost replication all all trust\n";
        access.unwrap().write_all(anybody).unwrap();
        Server::serve(folder, host, loopback)
    }

    fn serve(folder: tempfile::TempDir, host: Option<Host>, loopback: Option<u16>) -> Server {
        let server = spawn(folder.path(), host.as_ref(), loopback);
        let server = Server { folder, host, loopback, server, databases: AtomicU32::new(0) };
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
        self.server = spawn(self.folder.path(), self.host.as_ref(), self.loopback);
        self.until_it_answers();
    }

    /// The process ID of the postmaster.
    pub fn pid(&self) -> u32 {
        self.server.id()
    }

    /// Starts a synchronous standby. Every later commit on this server also reaches the standby.
    pub fn standby(&self, host: Host) -> Server {
        let (folder, leader) = (folder(), &self.host.as_ref().expect("it has a host").ip);
        let copied = as_user("pg_basebackup", Some(&host))
            .args(["--checkpoint=fast", "--write-recovery-conf", "-h", leader, "-U", USER, "-D"])
            .arg(folder.path().join("data"))
            .status();
        assert!(copied.unwrap().success());
        let standby = Server::serve(folder, Some(host), None);
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute("ALTER SYSTEM SET synchronous_standby_names = '*'").unwrap();
        client.batch_execute("SELECT pg_reload_conf()").unwrap();
        let follows = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
        until("the standby is synchronous", || {
            client.query_one(follows, &[]).unwrap().get::<_, i64>(0) == 1
        });
        standby
    }

    /// Promotes this standby to primary.
    pub fn promote(&self) {
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute("SELECT pg_promote()").unwrap();
    }

    /// The connection string of a database over the Unix socket.
    fn local(&self, database: &str) -> String {
        let (directory, port) = (self.directory().display(), self.port());
        format!("host={directory} port={port} user={USER} dbname={database}")
    }

    /// The directory with its socket and with `data`.
    pub fn directory(&self) -> &Path {
        self.folder.path()
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.loopback.unwrap_or(PORT)
    }

    /// Starts PgBouncer in transaction mode for a database, and returns the address through it.
    pub fn pooler(&self, database: &str) -> (Pooler, String) {
        let program = Path::new("/usr/sbin/pgbouncer");
        dfs_fixtures::require(program.exists(), "PgBouncer (Debian: pgbouncer)");
        let (directory, file) = (self.directory().display(), self.directory().join("pooler.ini"));
        let user = if is_root() { USER } else { "" };
        let settings = format!(
            "[databases]\npooled = {database}\n[pgbouncer]\nunix_socket_dir = {directory}\n\
             listen_port = 6432\nauth_type = any\npool_mode = transaction\n\
             server_round_robin = 1\nuser = {user}\n"
        );
        std::fs::write(&file, settings).unwrap();
        let pooler = Pooler(Command::new(program).arg("-q").arg(file).spawn().unwrap());
        let url = format!("host={directory} port=6432 user={USER} dbname=pooled");
        until("PgBouncer starts", || postgres::Client::connect(&url, NoTls).is_ok());
        (pooler, url)
    }

    /// The address of a new database.
    pub fn database(&self) -> String {
        let name = format!("t{}", self.databases.fetch_add(1, Ordering::Relaxed));
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute(&format!("CREATE DATABASE {name}")).unwrap();
        self.local(&name)
    }

    /// Terminates all other connections, as a server shutdown does.
    pub fn cut_connections(&self) {
        let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname LIKE 't%'";
        let mut client = postgres::Client::connect(&self.local("postgres"), NoTls).unwrap();
        client.batch_execute(cut).unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// A running PgBouncer.
pub struct Pooler(Child);

impl Drop for Pooler {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs statements, and returns the first column of the first row, or "" if there is none.
pub fn sql(database: &str, statements: &str) -> String {
    let messages = postgres::Client::connect(database, NoTls).unwrap().simple_query(statements);
    let first = messages.unwrap().into_iter().find_map(|message| match message {
        postgres::SimpleQueryMessage::Row(row) => row.get(0).map(String::from),
        _ => None,
    });
    first.unwrap_or_default()
}

/// A dump that replaces the tables of the database into which it is loaded.
pub fn dump(database: &str) -> Vec<u8> {
    let mut command = as_user("pg_dump", None);
    let output = command.args(["--clean", "--if-exists", database]).stdout(Stdio::piped()).output();
    let output = output.unwrap();
    assert!(output.status.success());
    output.stdout
}

/// Loads a dump one statement at a time.
pub fn load(database: &str, dump: &[u8]) {
    let mut command = as_user("psql", None);
    command.args(["-X", "-v", "ON_ERROR_STOP=1", database]).stderr(Stdio::inherit());
    let mut psql = command.current_dir("/").stdin(Stdio::piped()).spawn().unwrap();
    psql.stdin.take().unwrap().write_all(dump).unwrap();
    assert!(psql.wait().unwrap().success());
}

fn spawn(folder: &Path, host: Option<&Host>, loopback: Option<u16>) -> Child {
    let listen = host.map_or(loopback.map_or("", |_| "127.0.0.1"), |host| &host.ip);
    as_user("postgres", host)
        .args(["-p", &loopback.unwrap_or(PORT).to_string()])
        .arg("-D")
        .arg(folder.join("data"))
        .args(["-c", &format!("listen_addresses={listen}"), "-c", "fsync=off", "-k"])
        .arg(folder)
        .spawn()
        .unwrap()
}

/// Waits for a condition, for at most 30 s.
pub fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(30), "{what}");
        // Polling interval.
        std::thread::sleep(Duration::from_millis(20));
    }
}
