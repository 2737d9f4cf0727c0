//! Inspects a user's cache directories from outside a mount: their location, their last holder, and
//! which of them are unused.

use dfs_core::holder::{FILE, Holder};
use nix::unistd::geteuid;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

deprecated_names!(home);

/// The default parent directory of this user's caches.
pub fn caches() -> PathBuf {
    if geteuid().is_root() {
        return PathBuf::from("/var/cache/dfs");
    }
    let home = || absolute_env("HOME").map(|home| home.join(".cache"));
    let base = absolute_env("XDG_CACHE_HOME").or_else(home);
    base.unwrap_or_else(std::env::temp_dir).join("dfs")
}

/// The value of an environment variable, if it is an absolute path.
pub fn absolute_env(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// The current or last holder of a cache; `None` if the directory is not a cache.
pub fn holder(cache: &Path) -> Option<Holder> {
    Some(Holder::from_bytes(&std::fs::read(cache.join(FILE)).ok()?))
}

/// A cache that no mount uses.
pub struct UnusedCache {
    /// The cache directory.
    pub folder: PathBuf,
    /// What was mounted.
    pub source: String,
    /// Disk usage in bytes.
    pub bytes: u64,
    /// Time since the last use.
    pub idle: Duration,
    /// It may hold the only copy of some data.
    pub precious: bool,
    /// Prevents a mount from using the cache while this value exists.
    _lock: File,
}

/// Lists the unused caches in a directory, sorted by name. A missing directory has none; other I/O
/// errors are returned.
pub fn unused(caches: &Path) -> io::Result<Vec<UnusedCache>> {
    let entries = match std::fs::read_dir(caches) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found: Vec<UnusedCache> = entries.flatten().filter_map(|e| inspect(e.path())).collect();
    found.sort_by(|a, b| a.folder.cmp(&b.folder));
    Ok(found)
}

/// Inspects a directory. `None` if it is in use or is not a cache.
fn inspect(dir: PathBuf) -> Option<UnusedCache> {
    let lock = OpenOptions::new().read(true).write(true).open(dir.join(FILE)).ok()?;
    lock.try_lock().ok()?;
    let holder = holder(&dir)?;
    let used = lock.metadata().and_then(|meta| meta.modified()).ok()?;
    let is_empty = |name: &str| {
        let entries = std::fs::read_dir(dir.join(name));
        entries.map_or(true, |mut entries| entries.next().is_none())
    };
    // A killed daemon has not recorded its exit.
    let ended = holder.mountpoint.is_none() && holder.left.is_none();
    Some(UnusedCache {
        source: holder.source,
        bytes: disk_bytes(&dir),
        idle: SystemTime::now().duration_since(used).unwrap_or_default(),
        precious: !ended || !is_empty("unsaved") || !is_empty("recovered"),
        folder: dir,
        _lock: lock,
    })
}

fn disk_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| match entry.metadata().ok()? {
        meta if meta.is_dir() => Some(disk_bytes(&entry.path())),
        meta => Some(meta.blocks() * 512),
    });
    sizes.sum()
}

impl UnusedCache {
    /// Removes the cache if it has been idle for `days` days and cannot hold the only copy of any
    /// data. Returns whether it was removed.
    pub fn remove_after(&self, days: u64) -> io::Result<bool> {
        let old = self.days() >= days && !self.precious;
        if old {
            std::fs::remove_dir_all(&self.folder)?;
        }
        Ok(old)
    }

    /// Time since the last use, in whole days.
    pub fn days(&self) -> u64 {
        self.idle.as_secs() / (24 * 3600)
    }
}
