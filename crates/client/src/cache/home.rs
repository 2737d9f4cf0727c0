//! The caches of a user on this machine, seen from outside: where they are, who had one last, and which of
//! them no mount uses.

use dfs_core::holder::{FILE, Holder};
use nix::unistd::geteuid;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The folder that holds the caches of this user, unless the options of a mount say otherwise.
pub fn caches() -> PathBuf {
    if geteuid().is_root() {
        return PathBuf::from("/var/cache/dfs");
    }
    let home = || absolute_env("HOME").map(|home| home.join(".cache"));
    let base = absolute_env("XDG_CACHE_HOME").or_else(home);
    base.unwrap_or_else(std::env::temp_dir).join("dfs")
}

/// A path that a variable of the environment has.
pub fn absolute_env(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// Who has a cache, or had it last; `None` for other folders.
pub fn holder(cache: &Path) -> Option<Holder> {
    Some(Holder::from_bytes(&std::fs::read(cache.join(FILE)).ok()?))
}

/// A cache that no mount uses.
pub struct Unused {
    /// Its folder.
    pub folder: PathBuf,
    /// What was mounted.
    pub source: String,
    /// Bytes it takes on disk.
    pub bytes: u64,
    /// How long it has not been used.
    pub idle: Duration,
    /// It has bytes that are nowhere else, or may have them.
    pub precious: bool,
    /// No mount begins to use it as long as this lives.
    _lock: File,
}

/// The caches in a folder that no mount uses, by name. Errors: those of the folder; one that is not there
/// has none.
pub fn unused(caches: &Path) -> io::Result<Vec<Unused>> {
    let entries = match std::fs::read_dir(caches) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found: Vec<Unused> = entries.flatten().filter_map(|e| look_at(e.path())).collect();
    found.sort_by(|a, b| a.folder.cmp(&b.folder));
    Ok(found)
}

/// The cache in a folder; none if a mount has it, or it is none.
fn look_at(folder: PathBuf) -> Option<Unused> {
    let lock = OpenOptions::new().read(true).write(true).open(folder.join(FILE)).ok()?;
    lock.try_lock().ok()?;
    let holder = holder(&folder)?;
    let used = lock.metadata().and_then(|meta| meta.modified()).ok()?;
    let is_empty = |name: &str| {
        let entries = std::fs::read_dir(folder.join(name));
        entries.map_or(true, |mut entries| entries.next().is_none())
    };
    // A daemon that was killed said nothing of its end.
    let ended = holder.mountpoint.is_none() && holder.left.is_none();
    Some(Unused {
        source: holder.source,
        bytes: disk_bytes(&folder),
        idle: SystemTime::now().duration_since(used).unwrap_or_default(),
        precious: !ended || !is_empty("unsaved") || !is_empty("recovered"),
        folder,
        _lock: lock,
    })
}

fn disk_bytes(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| match entry.metadata().ok()? {
        meta if meta.is_dir() => Some(disk_bytes(&entry.path())),
        meta => Some(meta.blocks() * 512),
    });
    sizes.sum()
}

impl Unused {
    /// Removes it if it has not been used for so many days and has nothing that may be nowhere else; whether it
    /// did.
    pub fn remove_after(&self, days: u64) -> io::Result<bool> {
        let old = self.days() >= days && !self.precious;
        if old {
            std::fs::remove_dir_all(&self.folder)?;
        }
        Ok(old)
    }

    /// How long it has not been used, in whole days.
    pub fn days(&self) -> u64 {
        self.idle.as_secs() / (24 * 3600)
    }
}
