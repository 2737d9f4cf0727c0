//! A machine with a synced directory, whose user is not root.

use dfs_tests::server::Server;
use dfs_tests::shell::{self, Running};
use dfs_tests::world::World;
use dfs_tests::{programs, wait};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// The user and group of every machine.
pub const USER: u32 = 65534;
pub const LIMIT: Duration = Duration::from_secs(120);

/// A simulated client. `dir` in its home directory is synced with `/tree` on the server.
pub struct Machine<'w> {
    w: &'w World,
    pub home: PathBuf,
    pub program: PathBuf,
    server: String,
    daemon: Option<Running>,
}

/// A server in whose root directory the user may write.
pub fn server(w: &World) -> Server {
    w.server_builder().args(["--root-mode", "777"]).start()
}

impl<'w> Machine<'w> {
    pub fn new(w: &'w World, name: &str, server: &str) -> Machine<'w> {
        let (home, program) = (w.subdirectory(name), w.dir().join("dfs"));
        fs::set_permissions(w.dir(), Permissions::from_mode(0o755)).unwrap();
        // The user may not be able to reach the build directory.
        if !program.exists() {
            fs::copy(programs::ours("dfs"), &program).unwrap();
        }
        chown(&home, Some(USER), Some(USER)).unwrap();
        let machine = Machine { w, home, program, server: server.to_owned(), daemon: None };
        machine.sh("mkdir -p dir");
        machine
    }

    pub fn at(&self, path: &str) -> PathBuf {
        self.home.join("dir").join(path)
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.at(path)).unwrap_or_else(|error| format!("{path}: {error}"))
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.uid(USER).gid(USER).current_dir(&self.home).env_clear();
        command.env("PATH", "/usr/bin:/bin").env("HOME", &self.home).env("DFS", &self.program);
        command.env("DFS_SERVER", &self.server);
        command
    }

    /// Runs a script in the home directory, which must succeed. `$DFS` is the command.
    pub fn sh(&self, script: &str) -> String {
        let mut command = self.command(Path::new("/bin/sh"));
        command.args(["-ec", script]);
        let output = shell::output_within(LIMIT, command);
        assert!(output.status.success(), "{script}: {}", shell::describe(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn sync_command(&self, options: &str) -> Command {
        let mut command = self.command(&self.program);
        command.args(["sync", "dir", "--remote", "/tree"]).args(options.split_whitespace());
        command
    }

    pub fn sync(&self, options: &str) -> Output {
        shell::output_within(LIMIT, self.sync_command(options))
    }

    /// Runs `--once`, which must exit with `code`, and returns its standard error.
    pub fn once_with(&self, code: i32) -> String {
        let output = self.sync("--once");
        assert_eq!(output.status.code(), Some(code), "{}", shell::describe(&output));
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Runs `--once`, which must succeed without a warning.
    pub fn once(&self) {
        assert_eq!(self.once_with(0), "");
    }

    pub fn start(&mut self, options: &str) {
        let path = self.home.with_extension("log");
        self.w.left().log("sync", &path);
        let log = File::options().create(true).append(true).open(path).unwrap();
        let mut command = self.sync_command(options);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.daemon = Some(Running::start(command));
    }

    /// Kills the daemon.
    pub fn kill(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.signal(nix::sys::signal::Signal::SIGKILL);
            daemon.end_within(LIMIT);
        }
    }

    pub fn pid(&self) -> i32 {
        self.daemon.as_ref().expect("the daemon runs").pid()
    }

    pub fn status(&self) -> String {
        String::from_utf8_lossy(&self.sync("--status").stdout).into_owned()
    }

    pub fn until_status(&self, text: &str) {
        // Until the daemon has started, the status is that of the previous process.
        let is_shown = |status: String| status.contains(text) && !status.contains("not running");
        wait::until_true(LIMIT, text, || is_shown(self.status()));
    }

    /// Waits until a script succeeds.
    pub fn until(&self, script: &str) {
        let probe = format!("if ({script}) >/dev/null 2>&1; then echo yes; fi");
        wait::until_true(LIMIT, script, || self.sh(&probe) == "yes\n");
    }

    /// The sorted paths of the files in the directory, separated by spaces.
    pub fn files(&self) -> String {
        let script =
            "cd dir; find . -name .dfs-sync -prune -o -type f -printf '%P\\n' | sort | xargs";
        self.sh(script).trim().to_owned()
    }
}
