//! Handles to processes that the tests started, which are safe against PID reuse.

use crate::wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// A signal takes effect only after a pending disk flush, which is slow on a busy machine.
const SIGNAL_WITHIN: Duration = Duration::from_secs(60);

/// A process that a test started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pid: i32,
    /// Start time in clock ticks since boot, which distinguishes it from a later process with its
    /// PID.
    started: u64,
}

impl Process {
    /// Returns the process with this PID, if one exists.
    pub fn running(pid: i32) -> Option<Process> {
        Some(Process { pid, started: stat(pid)?.started })
    }

    /// Finds the process whose executable is named `program`, regardless of its `argv[0]`, and that
    /// has `argument` on its command line. Panics if there are several.
    pub fn find(program: &str, argument: &Path) -> Option<Process> {
        let mut found = Process::find_all(program, argument);
        assert!(found.len() < 2, "several {program} {}: {found:?}", argument.display());
        found.pop()
    }

    /// Like [`Process::find`], but returns all matches.
    pub fn find_all(program: &str, argument: &Path) -> Vec<Process> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir("/proc").expect("no /proc").flatten() {
            let Ok(pid) = entry.file_name().to_string_lossy().parse() else { continue };
            let exe = std::fs::read_link(entry.path().join("exe")).unwrap_or_default();
            let is_program = exe.file_name().is_some_and(|name| {
                name.to_string_lossy().trim_end_matches(" (deleted)") == program
            });
            // Only now, because it blocks while the process waits for a mapped file.
            let line = is_program.then(|| std::fs::read(entry.path().join("cmdline")));
            let Some(Ok(line)) = line else { continue };
            let wanted = argument.as_os_str().as_encoded_bytes();
            if line.split(|byte| *byte == 0).skip(1).any(|word| word == wanted) {
                found.extend(Process::running(pid));
            }
        }
        found
    }

    /// Returns its running child processes.
    pub fn children(self) -> Vec<Process> {
        let all = std::fs::read_dir("/proc").expect("no /proc").flatten();
        let pids = all.filter_map(|entry| entry.file_name().to_string_lossy().parse().ok());
        pids.filter(|pid| stat(*pid).is_some_and(|s| s.parent == self.pid))
            .filter_map(Process::running)
            .collect()
    }

    /// Returns its name in the process table; empty if it is gone.
    pub fn name(self) -> String {
        let name = std::fs::read_to_string(format!("/proc/{}/comm", self.pid));
        name.unwrap_or_default().trim_end().to_owned()
    }

    /// Returns the PID.
    pub fn pid(self) -> i32 {
        self.pid
    }

    /// Returns whether it is running or stopped, and not a zombie.
    pub fn is_alive(self) -> bool {
        stat(self.pid).is_some_and(|s| s.started == self.started && s.state != 'Z')
    }

    /// Returns the number of voluntary context switches of each thread, by thread ID.
    pub fn sleeps(self) -> BTreeMap<i32, u64> {
        let of = |thread: i32| {
            let path = format!("/proc/{}/task/{thread}/status", self.pid);
            let status = std::fs::read_to_string(path).ok()?;
            let line = status.lines().find_map(|l| l.strip_prefix("voluntary_ctxt_switches:"))?;
            Some((thread, line.trim().parse().ok()?))
        };
        self.threads().into_iter().filter_map(of).collect()
    }

    /// Returns the IDs of its threads; none if it has exited.
    pub fn threads(self) -> Vec<i32> {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.pid)).into_iter().flatten();
        let ids = tasks.flatten().filter_map(|task| task.file_name().to_str()?.parse().ok());
        if self.is_alive() { ids.collect() } else { Vec::new() }
    }

    /// Returns the CPU time that it has used. Unlike elapsed time, it excludes waiting for others.
    pub fn cpu_time(self) -> Duration {
        let clock = nix::time::ClockId::pid_cpu_clock_id(Pid::from_raw(self.pid));
        clock.and_then(nix::time::ClockId::now).expect("it runs").into()
    }

    /// Sends a signal if it still runs.
    pub fn signal(self, signal: Signal) {
        if self.is_alive() {
            // It may exit between the check and the signal.
            let _ = kill(Pid::from_raw(self.pid), signal);
        }
    }

    /// Kills it and waits until it is gone.
    pub fn kill(self) {
        self.signal(Signal::SIGKILL);
        wait::until_true(SIGNAL_WITHIN, "exit of a killed process", || !self.is_alive());
    }

    /// Sends SIGSTOP and waits until the process is stopped.
    pub fn stop(self) {
        self.signal(Signal::SIGSTOP);
        wait::until_true(SIGNAL_WITHIN, "stop of a process", || {
            stat(self.pid).is_some_and(|s| s.state == 'T') && !self.has_running_thread()
        });
    }

    /// Threads stop one by one, and until then one in `sigwait` still takes signals. A thread in an
    /// uninterruptible wait does not count, because it may wait for one that has stopped.
    fn has_running_thread(self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid)).into_iter().flatten();
        let ids = threads.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        ids.filter_map(stat).any(|thread| matches!(thread.state, 'R' | 'S'))
    }

    /// Resumes a stopped process.
    pub fn resume(self) {
        self.signal(Signal::SIGCONT);
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(self) -> u64 {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.pid));
        let text = text.unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|l| l.trim().trim_end_matches(" kB").parse::<u64>().ok());
        kib.unwrap_or(0) * 1024
    }
}

struct Stat {
    state: char,
    parent: i32,
    started: u64,
}

/// Parses the fields of proc_pid_stat(5) that follow the parenthesized name.
fn stat(pid: i32) -> Option<Stat> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    let started = fields.nth(17)?.parse().ok()?;
    Some(Stat { state, parent, started })
}
