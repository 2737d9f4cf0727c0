//! Operations on names and directories.

use super::{FILES, Place, Program, SYMLINK, ended};
use crate::history::{Register, Value};
use crate::kernel::{DIR_MODE, MODE, Stat};
use dfs_client::vfs::OpenFlags;
use dfs_core::{Code, Ino};
use rand::RngExt;

/// For this long, all programs race to create the same name.
const RACE_MS: u128 = 400;

/// Namespace operations.
impl Program {
    pub(super) async fn stat(&self, at: Place<'_>) -> Option<Stat> {
        let from = self.begin(format!("stat {at}"));
        let found = self.kernel.stat(at.dir, &at.name()).await;
        let line = self.history.end(from, found);
        match found {
            Ok(stat) => {
                self.record_lookup(at, from, Some(stat.ino), line);
                self.history.read(Register::Mode(stat.ino), from, mode(stat.mode), line);
            }
            Err(Code::NotFound) => self.record_lookup(at, from, None, line),
            Err(_) => {}
        }
        found.ok()
    }

    pub(super) async fn chmod(&mut self, at: Place<'_>) {
        let Some(Stat { ino, .. }) = self.stat(at).await else { return };
        let bits = 0o600 | self.random.random_range(0..0o100);
        let from = self.begin(format!("chmod {ino} {bits:o}"));
        let writing = self.history.write(&self.machine, Register::Mode(ino), mode(bits));
        let changed = self.kernel.chmod(ino, bits).await;
        let line = self.history.end(from, changed);
        ended(writing, &changed, mode(bits), line);
    }

    /// Creates the hard link `new`.
    pub(super) async fn link(&self, at: Place<'_>, new: Place<'_>) {
        let from = self.begin(format!("link {at} {new}"));
        let making = self.history.write(&self.machine, new.register(), Value::Some);
        let linked = self.kernel.link(at.dir, &at.name(), &new.name()).await;
        let line = self.history.end(from, linked);
        let value = linked.map_or(Value::Some, Value::Inode);
        ended(making, &linked.map(drop), value, line);
        if let Ok(ino) = linked {
            self.record_lookup(at, from, Some(ino), line);
        }
    }

    /// Creates a symbolic link, or removes it if it exists.
    pub(super) async fn toggle_symlink(&self, at: Place<'_>) {
        if self.stat(at).await.is_some() {
            return self.unlink(at).await;
        }
        let from = self.begin(format!("symlink {at}"));
        let making = self.history.write(&self.machine, at.register(), Value::Some);
        let made = self.kernel.symlink(at.dir, &at.name()).await;
        let line = self.history.end(from, made);
        ended(making, &made.map(drop), made.map_or(Value::Some, Value::Inode), line);
    }

    /// Exclusively creates a name that other programs may create concurrently.
    pub(super) async fn race(&self, dir: Ino, home: &str) {
        let moment = crate::machine::time().as_millis() / RACE_MS;
        let file = format!("once{moment}");
        let at = Place { dir, home, name: &file };
        let from = self.begin(format!("make {at}"));
        self.history.race(&at.to_string());
        let flags = OpenFlags { write: true, exclusive: true, ..OpenFlags::default() };
        let made = self.kernel.create(dir, &at.name(), flags).await;
        let line = self.history.end(from, made.as_ref().map(|open| open.ino));
        if matches!(made, Ok(_) | Err(Code::Exists)) {
            self.history.raced(&at.to_string(), made.is_ok(), line);
        }
        if let Ok(open) = made {
            let _ = self.kernel.close(open).await;
        }
    }

    pub(super) async fn unlink(&self, at: Place<'_>) {
        let from = self.begin(format!("unlink {at}"));
        let removing = self.history.write(&self.machine, at.register(), Value::Nothing);
        let removed = self.kernel.unlink(at.dir, &at.name()).await;
        let line = self.history.end(from, removed);
        ended(removing, &removed, Value::Nothing, line);
        if removed == Err(Code::NotFound) {
            self.record_lookup(at, from, None, line);
        }
    }

    pub(super) async fn rename(&self, at: Place<'_>, to: Place<'_>) {
        let from = self.begin(format!("rename {at} {to}"));
        let leaving = self.history.write(&self.machine, at.register(), Value::Nothing);
        let arriving = self.history.write(&self.machine, to.register(), Value::Some);
        let renamed = self.kernel.rename((at.dir, &at.name()), (to.dir, &to.name())).await;
        let line = self.history.end(from, renamed);
        ended(leaving, &renamed, Value::Nothing, line);
        ended(arriving, &renamed, Value::Some, line);
        // With two directories, the missing entry may be the other directory.
        if renamed == Err(Code::NotFound) && at.dir == to.dir {
            self.record_lookup(at, from, None, line);
        }
    }

    /// Syncs the entries of a directory.
    pub(super) async fn sync(&self, dir: Ino, home: &str) {
        let from = self.begin(format!("fsync {home}"));
        let synced = self.kernel.fsync_dir(dir).await;
        self.history.end(from, synced);
        if synced.is_ok() {
            let within = format!("{home}/");
            let is_name =
                |at: &Register| matches!(at, Register::Name(at) if at.starts_with(&within));
            self.history.synced(&self.machine, from, is_name);
        }
    }
}

/// The default mode of a new file, directory or link counts as the register's initial value.
fn mode(bits: u32) -> Value {
    if [MODE, DIR_MODE, 0o777].contains(&bits) { Value::Nothing } else { Value::Bits(bits) }
}

/// The name of the subdirectory in every home.
pub(super) const DIR: &str = "dir";

/// A directory, and its name in the history.
pub(super) type Dir = (Ino, String);

fn inside(dir: Ino) -> Dir {
    (dir, format!("dir{dir}"))
}

/// Subdirectories of homes, and directory listings.
impl Program {
    /// The subdirectory of a home, if it exists. It is identified by inode, because a later one
    /// with the same name is a different directory.
    pub(super) async fn below(&self, home: &Dir) -> Option<Dir> {
        let at = Place { dir: home.0, home: &home.1, name: DIR };
        self.stat(at).await.map(|dir| inside(dir.ino))
    }

    pub(super) async fn mkdir(&self, at: Place<'_>) -> Option<Dir> {
        let from = self.begin(format!("mkdir {at}"));
        let making = self.history.write(&self.machine, at.register(), Value::Some);
        let made = self.kernel.mkdir(at.dir, &at.name()).await;
        let line = self.history.end(from, made);
        ended(making, &made.map(drop), made.map_or(Value::Some, Value::Inode), line);
        made.ok().map(inside)
    }

    /// Removes a directory. Success proves that it was empty.
    pub(super) async fn rmdir(&self, at: Place<'_>) {
        let from = self.begin(format!("rmdir {at}"));
        let removing = self.history.write(&self.machine, at.register(), Value::Nothing);
        let removed = self.kernel.rmdir(at.dir, &at.name()).await;
        let line = self.history.end(from, removed);
        ended(removing, &removed.map(drop), Value::Nothing, line);
        match removed {
            Ok(dir) => {
                let (dir, home) = inside(dir);
                FILES.iter().for_each(|name| {
                    self.record_lookup(Place { dir, home: &home, name }, from, None, line);
                });
            }
            Err(Code::NotFound) => self.record_lookup(at, from, None, line),
            Err(_) => {}
        }
    }

    /// Lists a directory.
    pub(super) async fn list(&self, dir: Ino, home: &str) {
        let from = self.begin(format!("list {home}"));
        let listed = self.kernel.list(dir).await;
        let line = self.history.end(from, &listed);
        let Ok(listed) = listed else { return };
        for name in FILES.into_iter().chain([SYMLINK]) {
            let ino = listed.get(name).copied();
            self.record_lookup(Place { dir, home, name }, from, ino, line);
        }
    }
}
