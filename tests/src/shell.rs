//! Other programs, run with a deadline.

use crate::wait;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// Runs a command to completion. Kills it and panics if it takes longer than `limit`.
pub fn output_within(limit: Duration, mut command: Command) -> Output {
    command.stdin(Stdio::null());
    let what = format!("{command:?}");
    let temp = tempfile::tempdir().expect("cannot create a temporary directory");
    let (out, err) = (temp.path().join("out"), temp.path().join("err"));
    // Use files, not pipes: a daemon that inherits a pipe would keep it open and block the test.
    command.stdout(std::fs::File::create(&out).expect("make a file"));
    command.stderr(std::fs::File::create(&err).expect("make a file"));
    let mut child = command.spawn().unwrap_or_else(|e| panic!("cannot start {what}: {e}"));
    let started = std::time::Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().expect("wait for a child") {
            break status;
        }
        if started.elapsed() > limit {
            // Not reaped if a hung mount holds it.
            let _ = child.kill();
            panic!("{what}: did not exit within {limit:?}");
        }
        wait::before_next_poll(started);
    };
    let read = |path: &Path| std::fs::read(path).unwrap_or_default();
    Output { status, stdout: read(&out), stderr: read(&err) }
}

/// Runs a shell script in `work_dir` and returns its output. Panics unless it succeeds in time.
pub fn script(limit: Duration, work_dir: &Path, text: &str) -> String {
    let output = try_script(limit, work_dir, text);
    assert!(output.status.success(), "{text}: {}", describe(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Like [`script`], but accepts any exit status. The script itself changes into the directory, so
/// that a hung mount cannot block the test process.
pub fn try_script(limit: Duration, work_dir: &Path, text: &str) -> Output {
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("cd \"$0\"\n{text}")]).arg(work_dir);
    // The user's git configuration and default server must not affect the test.
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_SYSTEM", "/dev/null");
    command.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_KEY_0", "core.excludesFile");
    command.env("GIT_CONFIG_VALUE_0", "/dev/null").env_remove("DFS_SERVER");
    output_within(limit, command)
}

/// Status and output for a message.
pub fn describe(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    format!("{}\n{}\n{}", output.status, text(&output.stdout), text(&output.stderr))
}

/// A background process, killed when dropped.
pub struct Running {
    child: std::process::Child,
    what: String,
}

impl Running {
    /// Spawns the command.
    pub fn start(mut command: Command) -> Running {
        let what = format!("{command:?}");
        let child = command.spawn().unwrap_or_else(|e| panic!("cannot start {what}: {e}"));
        Running { child, what }
    }

    /// Spawns the command with a piped standard input, see [`Running::input`].
    pub fn start_with_input(mut command: Command) -> Running {
        command.stdin(Stdio::piped());
        Running::start(command)
    }

    /// Writes to its standard input.
    pub fn input(&mut self, text: &str) {
        use std::io::Write;
        let input = self.child.stdin.as_mut().expect("started with an input");
        input.write_all(text.as_bytes()).expect("it reads its input");
    }

    /// Returns the PID.
    pub fn pid(&self) -> i32 {
        self.child.id() as i32
    }

    /// Returns its working directory. A removed directory ends in ` (deleted)`.
    pub fn work_dir(&self) -> std::path::PathBuf {
        std::fs::read_link(format!("/proc/{}/cwd", self.pid())).expect("it runs")
    }

    /// Whether it still runs.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("wait for a child").is_none()
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(self.pid());
        // It may have exited already.
        let _ = nix::sys::signal::kill(pid, signal);
    }

    /// Waits up to `limit` for it to exit and returns the status.
    pub fn end_within(&mut self, limit: Duration) -> std::process::ExitStatus {
        let what = format!("exit of {}", self.what);
        wait::until(limit, &what, || self.child.try_wait().expect("wait for a child"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have exited, or be blocked on a mount that the `World` aborts later.
        let _ = self.child.kill();
        let _ = self.child.try_wait();
    }
}
