//! A server with Kerberos authentication. The workspace's programs must already be built.

use dfs_fixtures::kdc::Kdc;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::time::{Duration, Instant};

/// The server, with all programs installed in the KDC's directory.
pub struct Site {
    pub kdc: Kdc,
    server: Option<Child>,
    port: u16,
    /// The port for HTTP.
    pub http: u16,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Installs a program in `dir`, where it finds its sibling programs.
fn install(program: &Path, dir: &Path) {
    let to = dir.join(program.file_name().expect("a program has a name"));
    let linked = fs::hard_link(program, &to).or_else(|_| fs::copy(program, &to).map(drop));
    linked.unwrap_or_else(|e| panic!("{}: {e}: cargo build --workspace", program.display()));
}

/// Polls until the condition holds.
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(120), "{what}: timed out");
        // Poll interval.
        std::thread::sleep(Duration::from_millis(50));
    }
}

impl Site {
    pub fn start() -> Site {
        let kdc = Kdc::start(&["ONE.TEST"]);
        for service in ["dfs/localhost", "HTTP/localhost"] {
            kdc.service(service, &kdc.path("keytab"));
        }
        let built = std::env::var_os("DFS_BIN_DIR")
            .map(PathBuf::from)
            .unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/debug"));
        for program in ["dfs", "dfs-fuse", "dfs-server"] {
            install(&built.join(program), &kdc.path(""));
        }
        install(Path::new(env!("CARGO_BIN_EXE_dfs-krb5")), &kdc.path(""));
        let [port, http] = [(); 2].map(|()| dfs_fixtures::free_address().port());
        let mut site = Site { kdc, server: None, port, http };
        site.administer("secure");
        site.restart();
        site
    }

    fn kill(&mut self) {
        if let Some(mut server) = self.server.take() {
            // It may have exited already.
            let _ = server.kill();
            let _ = server.wait();
        }
    }

    /// Kills the server, if it runs, and starts it.
    pub fn restart(&mut self) {
        self.kill();
        let mut server = self.kdc.command(self.kdc.path("dfs-server"));
        // A ticket stays valid for this long after it expires.
        let own = self.kdc.configuration("server.conf", "clockskew = 10");
        // Kerberos skips a file that does not exist.
        let files = std::env::join_paths([self.kdc.path("rules.conf"), own]);
        server.env("KRB5_CONFIG", files.expect("temporary paths have no colon"));
        server.arg("--data").arg(self.kdc.path("data")).arg("--log=warn");
        server.arg(format!("--listen=127.0.0.1:{}", self.port));
        server.arg(format!("--http-listen=127.0.0.1:{}", self.http));
        self.server = Some(server.stdout(Stdio::null()).spawn().expect("the server starts"));
        until("the server listens", || TcpStream::connect(("127.0.0.1", self.port)).is_ok());
    }

    /// `HOST:PORT`
    pub fn address(&self) -> String {
        format!("localhost:{}", self.port)
    }

    /// Runs a `dfs-server` command and returns its output.
    pub fn administer(&self, line: &str) -> String {
        let mut command = self.kdc.command(self.kdc.path("dfs-server"));
        let output =
            command.args(line.split(' ')).arg("--data").arg(self.kdc.path("data")).output();
        let output = output.expect("it starts");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().into()
    }

    /// Runs `dfs` with the ticket cache named `who`.
    pub fn dfs(&self, who: &str, line: &str) -> Output {
        let mut command = self.kdc.command(self.kdc.path("dfs"));
        command.env("KRB5CCNAME", self.kdc.path(who)).env("DFS_SERVER", self.address());
        command.env("DFS_IDENTITIES", self.kdc.path(&format!("{who}-identities")));
        command.current_dir(self.kdc.path("")).args(line.split(' ')).output().expect("dfs starts")
    }
}
