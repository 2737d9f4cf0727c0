//! Subdirectories of homes, and directory listings.

use super::{FILES, Place, Program, SYMLINK, ended};
use crate::history::Value;
use dfs_core::{Code, Ino};

/// The name of the subdirectory in every home.
pub(super) const DIR: &str = "dir";

/// A directory, and its name in the history.
pub(super) type Dir = (Ino, String);

fn inside(dir: Ino) -> Dir {
    (dir, format!("dir{dir}"))
}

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
