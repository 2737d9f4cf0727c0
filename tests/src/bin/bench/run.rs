//! One group of workloads on one side.

use crate::report::Report;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A file system under measurement.
pub struct Side {
    /// The name of its column.
    pub label: String,
    /// The directory in which workloads run.
    pub work_dir: PathBuf,
    /// A shell command that empties the client's caches.
    pub cold: String,
}

/// The working directory of one group, and the report that receives its results.
pub struct Run<'a> {
    side: &'a Side,
    scale: f64,
    report: &'a mut Report,
    work_dir: PathBuf,
}

/// The error of a failed workload.
pub type Failure = Box<dyn std::error::Error>;

impl<'a> Run<'a> {
    /// Creates the working directory.
    pub fn new(side: &'a Side, scale: f64, report: &'a mut Report) -> Result<Run<'a>, String> {
        let work_dir = side.work_dir.join(format!("bench-{}", std::process::id()));
        std::fs::create_dir(&work_dir).map_err(|e| format!("{}: {e}", work_dir.display()))?;
        Ok(Run { side, scale, report, work_dir })
    }

    /// Removes the working directory.
    pub fn end(self) -> Result<(), String> {
        std::fs::remove_dir_all(&self.work_dir)
            .map_err(|e| format!("{}: {e}", self.work_dir.display()))
    }

    /// Returns the working directory.
    pub fn work_dir(&self) -> &Path {
        &self.work_dir
    }

    /// Scales a count by this run's scale factor.
    pub fn count(&self, at_scale_1: u64) -> u64 {
        ((at_scale_1 as f64 * self.scale) as u64).max(8)
    }

    /// Runs `work` and records `count` per second.
    pub fn rate(
        &mut self,
        row: &'static str,
        count: u64,
        work: impl FnOnce() -> Result<(), Failure>,
    ) {
        self.measure(row, work, |took| count as f64 / took.as_secs_f64());
    }

    /// Records how many seconds `work` takes.
    pub fn seconds(&mut self, row: &'static str, work: impl FnOnce() -> Result<(), Failure>) {
        self.measure(row, work, |took| took.as_secs_f64());
    }

    fn measure(
        &mut self,
        row: &'static str,
        work: impl FnOnce() -> Result<(), Failure>,
        value: impl FnOnce(Duration) -> f64,
    ) {
        let start = Instant::now();
        let worked = work();
        let took = start.elapsed();
        self.record(row, worked.map(|()| value(took)));
    }

    /// Records a value.
    pub fn record(&mut self, row: &'static str, value: Result<f64, Failure>) {
        self.report.add(row, &self.side.label, value.map_err(|error| error.to_string()));
    }

    /// Empties the client's caches and the kernel's page cache.
    pub fn cold(&self) -> Result<(), Failure> {
        self.cold_client()?;
        std::fs::write("/proc/sys/vm/drop_caches", "3")?;
        Ok(())
    }

    /// Empties the client's caches; a server on this machine keeps its own.
    pub fn cold_client(&self) -> Result<(), Failure> {
        rustix::fs::sync();
        if !self.side.cold.is_empty() {
            command(Command::new("sh").args(["-c", &self.side.cold]))?;
        }
        std::fs::write("/proc/sys/vm/drop_caches", "2")?;
        Ok(())
    }
}

/// Runs a program to completion. The error names its exit status.
pub fn command(command: &mut Command) -> Result<(), Failure> {
    // A mount daemon that the command starts would keep inherited pipes open.
    let ended = command.stdin(Stdio::null()).stdout(Stdio::null()).status()?;
    if !ended.success() {
        return Err(format!("{} exited with {ended}", command.get_program().display()).into());
    }
    Ok(())
}
