//! Programs that run random operations on a few names concurrently.

mod content;
mod names;
mod shared_files;
mod snapshots;

pub use snapshots::PATH_API;

use crate::history::{History, LogicalTime, Register, Value, Write};
use crate::kernel::{Kernel, Outcome};
use crate::mix::{Mix, Verb};
use crate::scenario::Scenario;
use dfs_client::config::Dialer;
use dfs_core::name::Name;
use dfs_core::{Code, Ino};
use names::{DIR, Dir};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fmt;
use std::sync::Arc;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The name for hard links. It is never renamed: a rename between two links of a file is a no-op.
const LINK: &str = "link";
/// The name of the symbolic link in a directory.
const SYMLINK: &str = "symlink";
/// All file names.
const FILES: [&str; 4] = ["a", "b", "c", LINK];

/// One program of one machine.
pub struct Program {
    pub machine: String,
    pub kernel: Arc<Kernel>,
    pub history: History,
    pub random: StdRng,
    pub root: Ino,
    /// The home directories, each named after the machine that mostly works in it.
    pub homes: Vec<String>,
    /// The probability that a program works in a random home instead of its own.
    pub visits: f64,
    pub mix: Mix,
    pub scenario: &'static Scenario,
    /// Reaches the server without the mount.
    pub server: Dialer,
    /// The size of all file contents, so that a write replaces the old data completely.
    pub size: usize,
    /// The file in strict mode, once it is open.
    pub ranges: Option<shared_files::Handles>,
    /// The snapshots that it has read.
    pub snapshots: Vec<snapshots::SnapshotRecord>,
}

/// A name in a directory.
#[derive(Clone, Copy)]
struct Place<'a> {
    dir: Ino,
    home: &'a str,
    name: &'a str,
}

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.home, self.name)
    }
}

impl Place<'_> {
    fn name(&self) -> Name {
        name(self.name)
    }

    fn register(&self) -> Register {
        Register::Name(self.to_string())
    }
}

fn name(name: &str) -> Name {
    Name::new(name.as_bytes()).expect("a plain name")
}

impl Program {
    /// Makes a call.
    pub async fn call(&mut self) {
        self.linger(self.scenario.pause).await;
        let verb = self.mix.any(&mut self.random);
        match verb {
            Verb::Append => return self.append().await,
            Verb::ReadLog => return self.read_log().await,
            Verb::Count => return self.count().await,
            Verb::Recount => return self.recount().await,
            Verb::Transact => return self.transact().await,
            Verb::ReadPair => return self.read_pair().await,
            Verb::Snapshot => return Box::pin(self.snapshot()).await,
            Verb::ReadRange => return self.read_range().await,
            Verb::WriteRange => return self.write_range(false).await,
            Verb::BufferRange => return self.write_range(true).await,
            Verb::Idle => return self.linger(4 * self.scenario.pause).await,
            Verb::Shrink => {
                self.history.note(format_args!("{}: memory is short", self.machine));
                return self.kernel.shrink();
            }
            _ => {}
        }
        let Some((dir, home)) = self.any_dir().await else { return };
        let (one, other) = (self.any_name(), self.any_name());
        let at = Place { dir, home: &home, name: one };
        let link = Place { name: LINK, ..at };
        let any = if self.random.random_bool(0.15) { link } else { at };
        let below = Place { name: DIR, ..at };
        let is_home = self.homes.contains(&home);
        match verb {
            Verb::Stat => _ = self.stat(any).await,
            Verb::Read => self.read(any).await,
            Verb::Replace => self.replace(any).await,
            Verb::Truncate => self.truncate(any).await,
            Verb::Unlink => self.unlink(any).await,
            Verb::Rename if one != other => self.rename(at, Place { name: other, ..at }).await,
            Verb::Move => {
                let Some((dir, home)) = self.any_dir().await else { return };
                if dir != at.dir {
                    self.rename(at, Place { dir, home: &home, name: other }).await;
                }
            }
            Verb::Link => self.link(at, link).await,
            Verb::Symlink => self.toggle_symlink(Place { name: SYMLINK, ..at }).await,
            Verb::Chmod => {
                let of_dir = self.random.random_bool(0.4);
                self.chmod(if of_dir { below } else { any }).await
            }
            Verb::Race => self.race(dir, &home).await,
            Verb::Sync => self.sync(dir, &home).await,
            Verb::List => self.list(dir, &home).await,
            Verb::Mkdir if is_home => {
                let Some(made) = self.mkdir(below).await else { return };
                self.replace(Place { dir: made.0, home: &made.1, name: one }).await;
            }
            Verb::Rmdir if is_home => self.rmdir(below).await,
            _ => {}
        }
    }

    /// Picks an existing directory, usually this machine's home.
    async fn any_dir(&mut self) -> Option<Dir> {
        let away = self.random.random_range(0..self.homes.len());
        let home = match self.random.random_bool(self.visits) {
            true => self.homes[away].clone(),
            false => self.machine.clone(),
        };
        let home = (self.dir(&home).await?, home);
        match self.random.random_bool(0.2) {
            true => self.below(&home).await.or(Some(home)),
            false => Some(home),
        }
    }

    fn any_name(&mut self) -> &'static str {
        NAMES[self.random.random_range(0..NAMES.len())]
    }

    /// The inode of a home directory, which its own machine creates.
    async fn dir(&self, home: &str) -> Option<Ino> {
        if let Ok(dir) = self.kernel.stat(self.root, &name(home)).await {
            return Some(dir.ino);
        }
        if home == self.machine {
            let from = self.begin(format!("mkdir {home}"));
            let made = self.kernel.mkdir(self.root, &name(home)).await;
            self.history.end(from, made);
        }
        self.kernel.stat(self.root, &name(home)).await.ok().map(|dir| dir.ino)
    }

    /// Reads all files and directories.
    pub async fn look(&mut self) {
        let mut files = Vec::new();
        for home in self.homes.clone() {
            let Some(dir) = self.dir(&home).await else { continue };
            let home = (dir, home);
            let below = self.below(&home).await;
            for (dir, home) in [home].iter().chain(&below) {
                self.list(*dir, home).await;
                for name in FILES {
                    files.extend(self.stat(Place { dir: *dir, home, name }).await);
                    self.read(Place { dir: *dir, home, name }).await;
                }
            }
        }
        for file in &files {
            let names = files.iter().filter(|other| other.ino == file.ino).count();
            if names != file.links as usize {
                let about = file.ino.to_string();
                self.history.wrong(format!("there are {names} names of {file:?}"), &about);
            }
        }
        self.read_log().await;
        self.read_pair().await;
        if self.scenario.mix.iter().any(|(verb, _)| *verb == Verb::ReadRange) {
            self.read_all_ranges().await;
        }
    }

    fn begin(&self, call: String) -> LogicalTime {
        self.history.begin(&self.machine, call)
    }

    /// Records the inode that a name referred to at some time between `from` and now.
    fn record_lookup(&self, at: Place<'_>, from: LogicalTime, ino: Option<Ino>, line: usize) {
        let value = ino.map_or(Value::Nothing, Value::Inode);
        self.history.read(at.register(), from, value, line);
    }
}

/// Records the outcome of a write according to the result of its call.
fn ended(write: Write, result: &Outcome<()>, value: Value, line: usize) {
    use Code::{Busy, Exists, NotFound, Stale, WouldBlock};
    match result {
        Ok(()) => write.done(value, line),
        Err(NotFound | Exists | Busy | Stale | WouldBlock) => write.refused(),
        Err(_) => write.doubtful(line),
    }
}
