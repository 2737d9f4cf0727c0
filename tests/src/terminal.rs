//! Drives interactive programs in a terminal: waits for output and sends keystrokes.

use crate::shell::Running;
use crate::world::World;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

/// Longest wait for something on the screen.
const LIMIT: Duration = Duration::from_secs(60);
/// How much of the output a failure shows, in bytes.
const TAIL: usize = 2_000;

/// A program in its own 80x24 terminal, created by script(1).
pub struct Terminal {
    running: Running,
    /// The file that receives its output.
    log: PathBuf,
    /// Number of output bytes already matched.
    seen: usize,
}

impl Terminal {
    /// Starts `command` in `directory`. `name` identifies its log in the test directory.
    pub fn start(world: &World, name: &str, directory: &Path, command: &str) -> Terminal {
        let log = world.dir().join(format!("terminal-{name}.log"));
        let inside =
            format!("cd '{}' && stty rows 24 cols 80 && exec {command}", directory.display());
        let mut script = Command::new("script");
        script.args(["-qefc", &inside, "/dev/null"]).env("TERM", "vt100");
        script.stdout(std::fs::File::create(&log).expect("make a file")).stderr(Stdio::null());
        Terminal { running: Running::start_with_input(script), log, seen: 0 }
    }

    /// Types keys.
    pub fn types(&mut self, keys: &str) {
        self.running.input(keys);
    }

    /// Waits until it prints `text` after the previous match.
    pub fn shows(&mut self, text: &str) {
        let started = std::time::Instant::now();
        loop {
            let printed = std::fs::read(&self.log).expect("its log is there");
            let new = &printed[self.seen..];
            if let Some(at) = new.windows(text.len()).position(|w| w == text.as_bytes()) {
                self.seen += at + text.len();
                return;
            }
            let tail = String::from_utf8_lossy(&new[new.len().saturating_sub(TAIL)..]);
            assert!(started.elapsed() < LIMIT, "no {text:?} on the screen: {tail:?}");
            crate::wait::before_next_poll(started);
        }
    }

    /// Waits until it exits and returns the status.
    pub fn is_over(&mut self) -> ExitStatus {
        self.running.end_within(LIMIT)
    }

    /// Waits until it exits and asserts success.
    pub fn ends(&mut self) {
        let status = self.is_over();
        assert!(status.success(), "{status}");
    }
}
