//! Which cache folder a session has.

use dfs_client::cache::home::{absolute_env, caches};
use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// More sessions of one user with one server are an error.
const SESSIONS_MAX: usize = 1000;

/// The folders for sessions with a server, in the order they are tried: the first one that no other session has is
/// taken, and with it what a program that was killed has left there. `$DFS_CACHE` says where they are instead of the
/// user's caches.
pub(crate) fn folders(server: &str) -> impl Iterator<Item = PathBuf> {
    let caches = absolute_env("DFS_CACHE").unwrap_or_else(|| caches().join("library"));
    let folder = caches.join(server.replace('/', "_"));
    (0..SESSIONS_MAX).map(move |number| folder.join(number.to_string()))
}

/// A lock on a cache folder, held as long as its session. The cache has a lock of its own, but
/// waits 2 s for it, which each new session would pay for every running one.
pub(crate) struct Claim {
    _lock: Option<File>,
}

/// Claims a folder, unless another session has it. Opening the cache reports all other problems.
pub(crate) fn claim(folder: &Path) -> Option<Claim> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    let lock = created.and_then(|()| File::open(folder)).ok();
    match lock.as_ref().map(File::try_lock) {
        Some(Err(TryLockError::WouldBlock)) => None,
        _ => Some(Claim { _lock: lock }),
    }
}
