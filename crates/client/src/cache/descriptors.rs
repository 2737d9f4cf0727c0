//! The file descriptors of working files and journals, pooled within the limit of the process.
//!
//! A [`Descriptor`] closes its file when the pool is full and reopens it by path on the next use.
//! All caches of a process share one pool, as they share the limit. A file that has lost its path
//! is never closed.
//!
//! Lock order: the pool, then one slot, which is only tried.

use super::disk;
use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// The pool holds at most 1/`POOL_PART` of the descriptor limit, capped at `POOL_MAX`.
const POOL_PART: usize = 4;
const POOL_MAX: usize = 8192;

/// The slots that may be closed, in the order of a second-chance replacement.
static POOL: Mutex<VecDeque<Weak<Slot>>> = Mutex::new(VecDeque::new());
/// The number of open slots.
static OPEN: AtomicUsize = AtomicUsize::new(0);

/// A file of the cache that is open for reading and writing whenever it is used.
#[derive(Debug)]
pub struct Descriptor(Arc<Slot>);

#[derive(Debug)]
struct Slot {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    file: Option<Arc<File>>,
    /// Device and inode number of the file when it was last closed.
    identity: (u64, u64),
    recently_used: bool,
    pinned: bool,
}

/// How many files this process may have open.
pub fn limit() -> usize {
    let soft = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(soft).unwrap_or(usize::MAX)
}

/// Opens a file. If the process has no descriptor left, the pool gives up its own first.
pub fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    match options.open(path) {
        Err(e) if disk::is_out_of_descriptors(&e) => {
            shrink(&mut POOL.lock(), 0);
            options.open(path)
        }
        opened => opened,
    }
}

/// Whether `path` leads to the file with this metadata.
pub fn leads_to(path: &Path, file: &Metadata) -> bool {
    path.metadata().is_ok_and(|found| identity(&found) == identity(file))
}

impl Descriptor {
    /// Takes over `file`, which is open at `path`.
    pub fn new(path: &Path, file: File) -> Descriptor {
        let file = Some(Arc::new(file));
        let state = State { file, identity: (0, 0), recently_used: true, pinned: false };
        let slot = Arc::new(Slot { path: path.to_owned(), state: Mutex::new(state) });
        OPEN.fetch_add(1, Ordering::Relaxed);
        admit(&slot);
        Descriptor(slot)
    }

    /// The open file. Fails if it was closed and its path no longer leads to it.
    pub fn get(&self) -> io::Result<Arc<File>> {
        let mut state = self.0.state.lock();
        state.recently_used = true;
        if let Some(file) = &state.file {
            return Ok(Arc::clone(file));
        }
        let file = open(OpenOptions::new().read(true).write(true), &self.0.path);
        let file = Arc::new(file.map_err(io::Error::other)?);
        if identity(&file.metadata()?) != state.identity {
            return Err(io::Error::other("the file was replaced"));
        }
        state.file = Some(Arc::clone(&file));
        OPEN.fetch_add(1, Ordering::Relaxed);
        drop(state);
        admit(&self.0);
        Ok(file)
    }

    /// Keeps the file open from now on, because its path is about to be removed.
    pub fn pin(&self) -> io::Result<()> {
        self.0.state.lock().pinned = true;
        self.get().map(drop)
    }

    /// Whether its path still leads to the file.
    pub fn is_at_its_path(&self) -> bool {
        let metadata = self.get().and_then(|file| file.metadata());
        metadata.is_ok_and(|metadata| leads_to(&self.0.path, &metadata))
    }

    /// Takes the file out of the pool, if it is open.
    pub fn into_file(self) -> Option<File> {
        let file = self.0.state.lock().file.take()?;
        OPEN.fetch_sub(1, Ordering::Relaxed);
        Arc::into_inner(file)
    }
}

impl Slot {
    /// Closes the file unless it is in use. Returns whether the slot leaves the pool.
    fn try_close(&self) -> bool {
        let Some(mut state) = self.state.try_lock() else { return false };
        if std::mem::take(&mut state.recently_used) {
            return false;
        }
        let Some(file) = state.file.as_ref().filter(|_| !state.pinned) else { return true };
        if Arc::strong_count(file) > 1 {
            return false;
        }
        if let Ok(metadata) = file.metadata()
            && leads_to(&self.path, &metadata)
        {
            (state.file, state.identity) = (None, identity(&metadata));
            OPEN.fetch_sub(1, Ordering::Relaxed);
        }
        true
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if self.state.lock().file.is_some() {
            OPEN.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Adds a slot that was just opened, and closes others if the pool is full.
fn admit(slot: &Arc<Slot>) {
    let capacity = (limit() / POOL_PART).min(POOL_MAX);
    let mut pool = POOL.lock();
    shrink(&mut pool, capacity);
    if pool.len() > 2 * OPEN.load(Ordering::Relaxed) {
        pool.retain(|slot| slot.strong_count() > 0);
    }
    pool.push_back(Arc::downgrade(slot));
}

fn shrink(pool: &mut VecDeque<Weak<Slot>>, capacity: usize) {
    // The first round may only clear the marks of recent use.
    for _ in 0..2 * pool.len() {
        if OPEN.load(Ordering::Relaxed) <= capacity {
            return;
        }
        let Some(next) = pool.pop_front() else { return };
        if next.upgrade().is_some_and(|slot| !slot.try_close()) {
            pool.push_back(next);
        }
    }
}

fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn descriptor(path: &Path) -> Descriptor {
        std::fs::write(path, b"content").unwrap();
        Descriptor::new(path, File::open(path).unwrap())
    }

    /// Evicts the descriptor as a full pool would. Returns whether it is closed.
    fn evict(descriptor: &Descriptor) -> bool {
        let _ = descriptor.0.try_close() || descriptor.0.try_close();
        descriptor.0.state.lock().file.is_none()
    }

    #[test]
    fn evicted_descriptor_reopens_only_its_own_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let descriptor = descriptor(&path);
        assert!(evict(&descriptor));
        assert_eq!(io::read_to_string(&*descriptor.get().unwrap()).unwrap(), "content");
        assert!(evict(&descriptor));
        std::fs::rename(&path, dir.path().join("moved")).unwrap();
        std::fs::write(&path, b"other").unwrap();
        assert!(descriptor.get().is_err());
    }

    #[test]
    fn descriptor_that_could_not_be_reopened_stays_open() {
        let dir = tempfile::tempdir().unwrap();
        let (pinned, removed) = (dir.path().join("pinned"), dir.path().join("removed"));
        let (first, second) = (descriptor(&pinned), descriptor(&removed));
        assert!(evict(&first));
        first.pin().unwrap();
        std::fs::remove_file(&removed).unwrap();
        assert!(!evict(&first) && !evict(&second));
        assert!(first.is_at_its_path() && !second.is_at_its_path());
    }
}
