//! A child process that takes and releases locks on command.

use dfs_tests::shell::Running;
use dfs_tests::wait;
use nix::libc;
use nix::sys::signal::Signal;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A blocked call returns within this time once the conflict is gone.
const SERVED: Duration = Duration::from_secs(60);

/// One call of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// fcntl(2) with a command, lock type, start and length. Length 0 means to EOF.
    Record { command: i32, file: usize, kind: i32, start: i64, len: i64 },
    /// flock(2).
    Flock { file: usize, operation: i32 },
    /// Opens and closes another descriptor of the file.
    Close { file: usize },
}

/// The worker process and its output file.
pub struct Worker {
    process: Running,
    out: PathBuf,
    /// Number of output lines consumed.
    heard: usize,
}

impl Worker {
    /// Starts a worker on existing files. It writes the results of its calls to `out`.
    pub fn start(files: &[PathBuf], out: &Path) -> Worker {
        dfs_fixtures::require_program("python3");
        let mut command = Command::new("python3");
        command.args(["-c", include_str!("worker.py")]).args(files);
        command.stdout(File::create(out).unwrap());
        let process = Running::start_with_input(command);
        let mut worker = Worker { process, out: out.to_path_buf(), heard: 0 };
        assert_eq!(worker.next("a worker is ready"), "ready");
        worker
    }

    /// Sends a command without waiting for the result.
    pub fn send_order(&mut self, order: Order) {
        self.process.input(&match order {
            Order::Record { command, file, kind, start, len } => {
                format!("{command} {file} {kind} {start} {len}\n")
            }
            Order::Flock { file, operation } => format!("flock {file} {operation}\n"),
            Order::Close { file } => format!("close {file}\n"),
        });
    }

    /// Waits for the last call and returns its errno, or 0 on success.
    pub fn answer(&mut self, what: &str) -> i32 {
        self.next(what).parse().unwrap()
    }

    /// Waits until the worker is inside the lock call, and asserts that the call has not returned.
    pub fn waits(&mut self, what: &str) {
        let path = format!("/proc/{}/syscall", self.process.pid());
        let calls = [libc::SYS_fcntl, libc::SYS_flock].map(|number| format!("{number} "));
        wait::until_true(SERVED, &format!("{what}: in the call"), || {
            assert_eq!(self.replies(), None, "{what}: does not wait");
            let seen = std::fs::read_to_string(&path).unwrap();
            calls.iter().any(|call| seen.starts_with(call))
        });
    }

    /// Returns whether there is an unconsumed result.
    pub fn has_answer(&self) -> bool {
        self.replies().is_some()
    }

    pub fn pid(&self) -> i32 {
        self.process.pid()
    }

    /// Sends a signal that the worker handles.
    pub fn send_signal(&self) {
        self.process.signal(Signal::SIGUSR1);
    }

    pub fn kill(mut self) {
        self.process.signal(Signal::SIGKILL);
        self.process.end_within(SERVED);
    }

    fn next(&mut self, what: &str) -> String {
        let line = wait::until(SERVED, what, || self.replies());
        self.heard += 1;
        line
    }

    /// The next line, once it is complete.
    fn replies(&self) -> Option<String> {
        let text = std::fs::read_to_string(&self.out).unwrap();
        let whole = text.rfind('\n').map_or("", |end| &text[..=end]);
        whole.lines().nth(self.heard).map(str::to_owned)
    }
}
