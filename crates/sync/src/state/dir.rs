//! The state directory of a sync, through which other commands reach its daemon.
//!
//! Each pair of a directory and a server has one. The server counts as it is spelled, so a
//! directory can have several, of which at most one has a running process.

use super::journal::Journal;
use super::report::{self, Decision, Report};
use crate::host::{Host, ThisHost};
use crate::local::fs::Root;
use crate::local::workdir;
use dfs_core::sync::Direction;
use dfs_paths::address::Source;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::output::Output;
use dfs_paths::text;
use siphasher::sip128::{Hasher128, SipHasher13};
use std::fs::{File, TryLockError};
use std::hash::Hasher;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file that a running process keeps locked exclusively.
pub const LOCK: &str = "lock";
/// The file with the directory, a zero byte and the server.
const PAIR: &str = "pair";

/// The state directory of one directory and one server.
#[derive(Clone)]
pub struct StateDir {
    /// The synced directory.
    pub dir: PathBuf,
    /// The state directory.
    pub path: PathBuf,
    /// The machine that has both.
    pub host: Arc<dyn Host>,
}

impl StateDir {
    /// Locates the state directory for a directory and a server.
    pub fn of(source: &Source, dir: &Path) -> Result<StateDir> {
        let dir = dir.canonicalize().or_else(|_| std::path::absolute(dir)).at_path(dir)?;
        let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        let state_dir = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state"));
        let state = state.filter(|path| path.is_absolute()).or_else(state_dir);
        let state = state.filter(|path| path.is_absolute()).ok_or_else(|| {
            Failure::line("cannot find a state directory for the sync journal")
                .hint("set HOME or XDG_STATE_HOME")
        })?;
        let mut name = SipHasher13::new();
        name.write(dir.as_os_str().as_bytes());
        name.write(b"\0");
        name.write(source.server.as_bytes());
        let name = format!("{:032x}", name.finish128().as_u128());
        Ok(StateDir { dir, path: state.join("dfs/sync").join(name), host: Arc::new(ThisHost) })
    }

    /// Records the directory and the server, so that [`StateDir::others`] finds this one.
    pub fn describe(&self, server: &str) -> io::Result<()> {
        let pair = [self.dir.as_os_str().as_bytes(), server.as_bytes()].join(&0);
        match std::fs::read(self.path.join(PAIR)) {
            Ok(recorded) if recorded == pair => Ok(()),
            _ => std::fs::write(self.path.join(PAIR), pair),
        }
    }

    /// The other state directories of this directory with their servers, last used first.
    pub fn others(&self) -> Vec<(StateDir, String)> {
        let all = self.path.parent().and_then(|all| all.read_dir().ok());
        let paths = all.into_iter().flatten().flatten().map(|entry| entry.path());
        let other = |path: PathBuf| {
            let pair = std::fs::read(path.join(PAIR)).ok()?;
            let server = pair.strip_prefix(self.dir.as_os_str().as_bytes())?.strip_prefix(&[0])?;
            Some((StateDir { path, ..self.clone() }, text::safe(server).into_owned()))
        };
        let mut others: Vec<_> =
            paths.filter(|path| *path != self.path).filter_map(other).collect();
        let used =
            |state_dir: &StateDir| state_dir.path.metadata().and_then(|meta| meta.modified()).ok();
        others.sort_by_key(|(state_dir, _)| std::cmp::Reverse(used(state_dir)));
        others
    }

    /// The state directory of the process that syncs this directory, with whichever server.
    pub fn running(&self) -> Option<StateDir> {
        let others = self.others().into_iter().map(|(state_dir, _)| state_dir);
        [self.clone()].into_iter().chain(others).find(StateDir::is_running)
    }

    /// The state directory and the server of the last sync, unless there was one with this server.
    pub fn previous_sync(&self) -> Option<(StateDir, String)> {
        let mut others = self.others().into_iter();
        let other = others.find(|(state_dir, _)| Journal::exists(&state_dir.path));
        other.filter(|_| !Journal::exists(&self.path))
    }

    /// Whether a process syncs it.
    fn is_running(&self) -> bool {
        let lock = File::open(self.path.join(LOCK));
        lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Prints the status. Fails if no process runs, or if something cannot be synced.
    pub fn status(&self) -> Result<()> {
        // Checked first: a new process replaces the report of an earlier one.
        let running = self.running();
        let Some((line, details, has_failed)) =
            Report::read(&running.as_ref().unwrap_or(self).path)
        else {
            let failure = Failure::new(text::shown(&self.dir), "was never synced with this server");
            return Err(match self.previous_sync() {
                Some((_, server)) => failure
                    .hint(format!("it was synced with --server {}", dfs_core::text::quote(server))),
                None => failure,
            });
        };
        let running = running.is_some();
        let mut output = Output::default();
        output.line(&if running { line } else { format!("not running; last status: {line}") })?;
        for detail in details {
            output.line(&detail)?;
        }
        let direction = Root::open(&self.dir).ok().and_then(|root| workdir::direction(&root).ok());
        if let Some(direction) = direction.filter(|direction| *direction != Direction::Both) {
            output.line(&format!("direction: {} only", direction.name()))?;
        }
        output.flush()?;
        if running && !has_failed { Ok(()) } else { Err(Failure::Reported) }
    }

    /// Tells the running process what to do about the deletions that it has stopped at.
    pub fn answer(&self, answer: Decision) -> Result<()> {
        report::answer(&self.path, answer).at_path(&self.path)
    }
}
