//! A real MIT KDC for tests, on a loopback port and in a temporary directory. It changes neither
//! the system configuration nor the caller's environment: start programs that use it with
//! [`Kdc::command`].
//!
//! Other tests include it with `#[path = "../../crates/krb5/tests/kdc/mod.rs"] mod kdc;` and need
//! `tempfile`.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// The password of every user that [`Kdc::user`] makes.
const PASSWORD: &str = "correct horse";
/// The startup timeout.
const START_MAX: Duration = Duration::from_secs(30);
/// Another program may take the port that was free a moment ago.
const PORTS_TRIED: usize = 5;
/// The required programs and their Debian packages.
const PROGRAMS: [(&str, &str); 4] = [
    ("krb5kdc", "krb5-kdc"),
    ("kdb5_util", "krb5-kdc"),
    ("kadmin.local", "krb5-admin-server"),
    ("kinit", "krb5-user"),
];
/// System directories that may be missing from `PATH`.
const FOLDERS: [&str; 5] = ["/usr/sbin", "/usr/bin", "/sbin", "/usr/local/sbin", "/usr/local/bin"];

/// A running KDC. Dropping it kills the process and removes the directory.
pub struct Kdc {
    folder: tempfile::TempDir,
    realms: Vec<String>,
    port: u16,
    server: Option<Child>,
}

impl Kdc {
    /// Starts a KDC for these realms; the first is the default. Hosts map to realms by domain:
    /// `files.one.test` belongs to `ONE.TEST`.
    ///
    /// Skips the test if the programs are not installed.
    pub fn start(realms: &[&str]) -> Kdc {
        for (program, package) in PROGRAMS {
            dfs_fixtures::require(
                find(program).is_some(),
                &format!("{program} (Debian: {package})"),
            );
        }
        let folder = tempfile::tempdir().expect("a temporary folder");
        let realms = realms.iter().map(|&realm| realm.to_owned()).collect();
        let mut kdc = Kdc { folder, realms, port: 0, server: None };
        for attempt in 0..PORTS_TRIED {
            kdc.port = free_port();
            kdc.write_configuration();
            if attempt == 0 {
                for realm in &kdc.realms {
                    kdc.run(
                        kdc.command("kdb5_util").args(["-r", realm, "create", "-s", "-P", "x"]),
                    );
                }
            }
            if kdc.serve() {
                return kdc;
            }
        }
        panic!("no port for the Kerberos server after {PORTS_TRIED} attempts");
    }

    /// A command that uses this KDC and none of the system's tickets, keytabs or replay caches.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let program = program.as_ref();
        let mut command = Command::new(find(&program.to_string_lossy()).unwrap_or(program.into()));
        command
            .env("KRB5_CONFIG", self.path("krb5.conf"))
            .env("KRB5_KDC_PROFILE", self.path("kdc.conf"))
            .env("KRB5CCNAME", self.path("ccache"))
            .env("KRB5_KTNAME", self.path("keytab"))
            .env("KRB5RCACHENAME", format!("file2:{}", self.path("replays").display()));
        command
    }

    /// A file in the server's folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a client's configuration that differs from the server's: `settings` are lines of
    /// `[libdefaults]` and come first. Put it into `KRB5_CONFIG`.
    pub fn configuration(&self, name: &str, settings: &str) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, self.krb5_conf(settings)).expect("the configuration is written");
        path
    }

    /// Creates a user, `alice` or `alice@REALM`.
    pub fn user(&self, principal: &str) {
        self.administer(principal, &format!("addprinc -pw \"{PASSWORD}\" {principal}"));
    }

    /// Creates a service, `dfs/HOST`, and writes its key to a keytab.
    pub fn service(&self, principal: &str, keytab: &Path) {
        self.administer(principal, &format!("addprinc -randkey {principal}"));
        self.renew_key(principal, keytab);
    }

    /// Rotates a service's key and writes it to a keytab. Existing tickets use the old key.
    pub fn renew_key(&self, principal: &str, keytab: &Path) {
        self.administer(principal, &format!("ktadd -k {} {principal}", keytab.display()));
    }

    /// Lets users of one realm have tickets for services of another.
    pub fn trust(&self, users: &str, services: &str) {
        for realm in [users, services] {
            let principal = format!("krbtgt/{services}@{users}");
            let add = format!("addprinc -pw \"{PASSWORD}\" {principal}");
            self.administer(&format!("@{realm}"), &add);
        }
    }

    /// Writes a ticket that is valid for `seconds` to a cache.
    pub fn kinit(&self, principal: &str, seconds: u32, ccache: &Path) {
        let lifetime = format!("{seconds}s");
        let mut command = self.command("kinit");
        command.args(["-l", &lifetime, "-c"]).arg(ccache).arg(principal).stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::null()).spawn().expect("kinit starts");
        let mut stdin = child.stdin.take().expect("stdin is a pipe");
        writeln!(stdin, "{PASSWORD}").expect("kinit reads the password");
        assert!(child.wait().expect("kinit ends").success(), "kinit {principal}");
    }

    /// Stops the KDC and keeps its files.
    pub fn stop(&mut self) {
        if let Some(mut server) = self.server.take() {
            // It may have exited already.
            let _ = server.kill();
            let _ = server.wait();
        }
    }

    fn administer(&self, principal: &str, query: &str) {
        let realm = principal.split_once('@').map_or(self.realms[0].as_str(), |(_, realm)| realm);
        let output = self.run(self.command("kadmin.local").args(["-r", realm, "-q", query]));
        // `kadmin.local` exits with 0 even if the query fails.
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!errors.contains("while"), "kadmin.local {query}: {errors}");
    }

    fn run(&self, command: &mut Command) -> Output {
        let output = command.stdin(Stdio::null()).output().expect("the program starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command:?}: {errors}");
        output
    }

    /// Starts the KDC. Returns false if it exits immediately, as when its port is taken.
    fn serve(&mut self) -> bool {
        let log = fs::File::create(self.path("kdc.out")).expect("the log file is created");
        let mut command = self.command("krb5kdc");
        command.arg("-n");
        for realm in &self.realms {
            command.args(["-r", realm]);
        }
        let errors = log.try_clone().expect("the same file again");
        command.stdin(Stdio::null()).stdout(log).stderr(errors);
        let server = self.server.insert(command.spawn().expect("krb5kdc starts"));
        let start = Instant::now();
        while start.elapsed() < START_MAX {
            if server.try_wait().expect("krb5kdc is ours").is_some() {
                return false;
            }
            if TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).is_ok() {
                return true;
            }
            // The port can only be polled.
            std::thread::sleep(Duration::from_millis(5));
        }
        panic!("krb5kdc: {}", fs::read_to_string(self.path("kdc.out")).unwrap_or_default());
    }

    fn write_configuration(&self) {
        fs::write(self.path("krb5.conf"), self.krb5_conf("")).expect("krb5.conf is written");
        let (port, folder) = (self.port, self.folder.path().display());
        let mut text = format!(
            "[kdcdefaults]\nkdc_listen = 127.0.0.1:{port}\nkdc_tcp_listen = 127.0.0.1:{port}\n[realms]\n"
        );
        for realm in &self.realms {
            let _ = writeln!(
                text,
                "{realm} = {{\ndatabase_name = {folder}/{realm}.db\nkey_stash_file = {folder}/{realm}.stash\n\
                 acl_file = {folder}/acl\nmax_life = 1d\nsupported_enctypes = aes256-cts:normal\n}}"
            );
        }
        let _ = writeln!(text, "[logging]\nkdc = FILE:{folder}/kdc.log\nadmin_server = STDERR");
        fs::write(self.path("kdc.conf"), text).expect("kdc.conf is written");
    }

    fn krb5_conf(&self, settings: &str) -> String {
        let mut text = format!(
            "[libdefaults]\n{settings}\ndefault_realm = {}\ndns_lookup_kdc = false\n\
             dns_lookup_realm = false\ndns_canonicalize_hostname = false\nrdns = false\n[realms]\n",
            self.realms[0]
        );
        for realm in &self.realms {
            let _ = writeln!(text, "{realm} = {{\nkdc = 127.0.0.1:{}\n}}", self.port);
        }
        text.push_str("[domain_realm]\n");
        for realm in &self.realms {
            let _ = writeln!(text, ".{} = {realm}", realm.to_lowercase());
        }
        text
    }
}

impl Drop for Kdc {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A port that is free for both of the server's protocols.
fn free_port() -> u16 {
    loop {
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port of the loopback");
        let port = tcp.local_addr().expect("it is bound").port();
        if UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
}

/// Finds a program in `PATH` or [`FOLDERS`]. An absolute path is used as it is.
fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(FOLDERS.map(PathBuf::from));
    folders.map(|folder| folder.join(program)).find(|path| path.is_file())
}
