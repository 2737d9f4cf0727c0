//! Keeps a process that has lost an exclusive creation away from the winner's file (P4).
//!
//! The creation has returned, so the process takes the name for its own. After the error of a later
//! call, `gzip` removes that name, and `git` renames it. Those are new calls, which no fence cancels.

use dfs_client::vfs::{Found, Vfs};
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// At least this many of the latest creations are known. Far fewer can be unconfirmed.
const GENERATION: usize = 16 * 1024;
/// How long a process may take to clean up. After that, it means the file that has the name.
const CLEANUP: Duration = Duration::from_secs(10);

type Key = (Ino, Vec<u8>);

#[derive(Clone, Copy)]
struct Creation {
    tid: u32,
    ino: Ino,
    first_refused: Option<Instant>,
}

/// The latest exclusive creation of each name, in a newer and an older generation.
pub(super) struct CreatedNames {
    vfs: Arc<Vfs>,
    generations: Mutex<[HashMap<Key, Creation>; 2]>,
}

impl CreatedNames {
    pub(super) fn new(vfs: Arc<Vfs>) -> CreatedNames {
        CreatedNames { vfs, generations: Mutex::default() }
    }

    /// Records that thread `tid` has created `ino` exclusively.
    pub(super) fn add(&self, tid: u32, key: Key, ino: Ino) {
        let [newer, older] = &mut *self.lock();
        if newer.len() >= GENERATION {
            older.retain(|_, it| it.first_refused.is_none() && self.vfs.has_lost(it.ino));
            older.extend(newer.drain());
        }
        newer.insert(key, Creation { tid, ino, first_refused: None });
    }

    /// Fails with `Io` if the process of `tid` is about to remove, replace or rename another file
    /// than the one that it has created under this name.
    pub(super) async fn check(
        &self,
        (tid, creds): (u32, &Credentials),
        dir: Ino,
        name: &[u8],
    ) -> Result<()> {
        let key = (dir, name.to_vec());
        let is_misled = |it: &Creation| {
            self.vfs.has_lost(it.ino)
                && it.first_refused.is_none_or(|at| at.elapsed() < CLEANUP)
                && is_same_process(tid, it.tid)
        };
        let Some(own) = self.with(&key, |it| *it).filter(is_misled) else { return Ok(()) };
        // A creation that was refused for space succeeds later.
        let found = Box::pin(self.vfs.lookup(creds, dir, name)).await?;
        if !matches!(found, Found::Entry(entry) if entry.attr.ino != own.ino) {
            return Ok(());
        }
        self.with(&key, |it| *it.first_refused.get_or_insert_with(Instant::now));
        Err(FsError::new(Code::Io, "another client has created this name first"))
    }

    fn with<T>(&self, key: &Key, access: impl FnOnce(&mut Creation) -> T) -> Option<T> {
        self.lock().iter_mut().find_map(|names| names.get_mut(key)).map(access)
    }

    fn lock(&self) -> MutexGuard<'_, [HashMap<Key, Creation>; 2]> {
        self.generations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_same_process(tid: u32, other: u32) -> bool {
    tid == other || Path::new(&format!("/proc/{tid}/task/{other}")).exists()
}
