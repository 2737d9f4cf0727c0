//! Chooses the cache directory of a session.

use dfs_client::cache::home::{absolute_env, caches};
use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Maximum number of sessions per user and server.
const SESSIONS_MAX: usize = 1000;

/// The candidate cache directories for a server, in order. A session takes the first unused one,
/// including any data that a killed program left there. `$DFS_CACHE` overrides the location.
pub(crate) fn candidates(server: &str) -> impl Iterator<Item = PathBuf> {
    let caches = absolute_env("DFS_CACHE").unwrap_or_else(|| caches().join("library"));
    let dir = caches.join(server.replace('/', "_"));
    (0..SESSIONS_MAX).map(move |number| dir.join(number.to_string()))
}

/// A lock on a cache directory, held for the life of a session. The cache has its own lock, but
/// waits 2 s for it, so a new session would wait that long for every running one.
pub(crate) struct CacheDirLock {
    _lock: Option<File>,
}

/// Claims a directory, unless another session has it. Opening the cache reports other errors.
pub(crate) fn claim(dir: &Path) -> Option<CacheDirLock> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    let lock = created.and_then(|()| File::open(dir)).ok();
    match lock.as_ref().map(File::try_lock) {
        Some(Err(TryLockError::WouldBlock)) => None,
        _ => Some(CacheDirLock { _lock: lock }),
    }
}
