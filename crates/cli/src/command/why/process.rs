//! Maps a thread to its process (proc(5)), reading only files that cannot block on that process.

use std::fmt;

/// A process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// The process ID; 0 if unknown.
    pub pid: u32,
    /// The command name from `/proc/PID/comm`.
    pub name: Option<String>,
}

impl Process {
    /// The process that a thread belongs to.
    pub fn of_thread(tid: u32) -> Process {
        let status = std::fs::read(format!("/proc/{tid}/status")).unwrap_or_default();
        let pid = thread_group(&String::from_utf8_lossy(&status)).unwrap_or(tid);
        let name = std::fs::read(format!("/proc/{pid}/comm")).ok();
        let name = name.map(|name| String::from_utf8_lossy(&name).trim_end().to_owned());
        Process { pid, name }
    }
}

fn thread_group(status: &str) -> Option<u32> {
    status.lines().find_map(|line| line.strip_prefix("Tgid:")?.trim().parse().ok())
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.pid, &self.name) {
            (0, _) => f.write_str("the kernel"),
            (pid, Some(name)) => write!(f, "pid {pid} ({name})"),
            (pid, None) => write!(f, "pid {pid}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_of_a_thread_is_found() {
        let found = std::thread::spawn(|| {
            let tid = nix::unistd::gettid().as_raw() as u32;
            (tid, Process::of_thread(tid))
        });
        let (tid, process) = found.join().unwrap();
        assert_ne!(tid, process.pid);
        assert_eq!(process.pid, std::process::id());
        assert_eq!(process, Process::of_thread(std::process::id()));
        assert!(process.to_string().ends_with(')'), "{process}");
        assert_eq!(Process::of_thread(0).to_string(), "the kernel");
    }
}
