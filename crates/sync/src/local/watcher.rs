//! Scans the local directory, and then follows its changes with inotify.

use super::fs::{Root, is_absent, proc_path};
use super::ignore::Ignore;
use crate::host::Host;
use dfs_core::sync::is_below;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::path::join;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// Capacity of the event channel. When it is full, the kernel's queue fills and reports overflow.
const QUEUE: usize = 64;

/// A local change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEvent {
    /// The entry at this path may have changed.
    Path(Vec<u8>),
    /// A directory appeared or disappeared at this path, so its whole tree has changed.
    Tree(Vec<u8>),
    /// Some changes were missed.
    Overflow,
}

/// The inotify watcher. Each directory is watched before it is read, so that no change is missed.
pub struct LocalWatcher {
    inotify: Inotify,
    dirs: Mutex<HashMap<WatchDescriptor, Vec<u8>>>,
    is_incomplete: AtomicBool,
}

/// The result of a scan.
#[derive(Default)]
pub struct Scan {
    /// The entries. A directory precedes its contents.
    pub found: Vec<(Vec<u8>, Metadata)>,
    /// Unreadable directories, whose contents are unknown.
    pub unreadable: Vec<(Vec<u8>, io::Error)>,
}

impl LocalWatcher {
    /// Starts the watcher. Events arrive on the returned channel.
    pub fn open(
        host: Arc<dyn Host>,
    ) -> Result<(Arc<LocalWatcher>, mpsc::Receiver<Vec<LocalEvent>>)> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC).map_err(|error| {
            let failure = Failure::of_system("cannot create an inotify instance", &error.into());
            failure.hint("too many instances are in use: raise fs.inotify.max_user_instances")
        })?;
        let (dirs, is_incomplete) = Default::default();
        let watcher = Arc::new(LocalWatcher { inotify, dirs, is_incomplete });
        let (send, seen) = mpsc::channel(QUEUE);
        let watching = watcher.clone();
        // The thread blocks in a read until the process exits.
        let started = host.threads().serve("watching", async move {
            while let Ok(events) = host.read_events(&watching.inotify).await {
                let seen = events.iter().filter_map(|event| watching.translate(event)).collect();
                if send.send(seen).await.is_err() {
                    return;
                }
            }
        });
        started.about("cannot start the inotify thread")?;
        Ok((watcher, seen))
    }

    /// Whether some directories are unwatched because the kernel's watch limit was reached.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(Ordering::Relaxed)
    }

    fn translate(&self, event: &InotifyEvent) -> Option<LocalEvent> {
        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
            return Some(LocalEvent::Overflow);
        }
        let mut dirs = self.dirs.lock();
        if event.mask.contains(AddWatchFlags::IN_IGNORED) {
            dirs.remove(&event.wd);
            return None;
        }
        if event.mask.contains(AddWatchFlags::IN_MOVE_SELF) {
            // The parent reports the move of any other directory.
            return dirs.get(&event.wd)?.is_empty().then_some(LocalEvent::Overflow);
        }
        let path = join(dirs.get(&event.wd)?, event.name.as_ref()?.as_bytes());
        let whole = AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_MOVED_TO;
        let is_tree = event.mask.contains(AddWatchFlags::IN_ISDIR) && event.mask.intersects(whole);
        if is_tree && event.mask.contains(AddWatchFlags::IN_MOVED_FROM) {
            // If the directory is still in the tree, the scan of its new path watches it again.
            for (watch, _) in dirs.extract_if(|_, dir| *dir == path || is_below(dir, &path)) {
                // It fails only if the directory was deleted meanwhile.
                let _ = self.inotify.rm_watch(watch);
            }
        }
        Some(if is_tree { LocalEvent::Tree(path) } else { LocalEvent::Path(path) })
    }

    /// Opens a directory and watches it.
    pub fn watch(&self, root: &Root, path: &[u8]) -> io::Result<File> {
        let mask = AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_ATTRIB
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_MOVE_SELF
            | AddWatchFlags::IN_ONLYDIR;
        // Held over both calls, so that an immediate event or rename finds the path.
        let mut dirs = self.dirs.lock();
        let dir = root.dir(path)?;
        match self.inotify.add_watch(&proc_path(&dir, ".".as_ref()), mask).map_err(io::Error::from)
        {
            Ok(watch) => drop(dirs.insert(watch, path.to_vec())),
            Err(error) if is_absent(&error) || error.kind() == io::ErrorKind::PermissionDenied => {}
            // The kernel has no room for more watches.
            Err(_) => self.is_incomplete.store(true, Ordering::Relaxed),
        }
        Ok(dir)
    }
}

/// Reads everything below a directory that is not ignored. With `watcher`, it also sets watches.
pub fn scan(root: &Root, from: &[u8], ignore: &Ignore, watcher: Option<&LocalWatcher>) -> Scan {
    let mut below = Scan::default();
    let mut left = vec![from.to_vec()];
    while let Some(path) = left.pop() {
        let dir = watcher.map_or_else(|| root.dir(&path), |watcher| watcher.watch(root, &path));
        let read = dir.and_then(|dir| {
            for entry in proc_path(&dir, ".".as_ref()).read_dir()? {
                let entry = entry?;
                let path = join(&path, entry.file_name().as_bytes());
                match entry.metadata() {
                    Ok(meta) if ignore.has(&path, meta.is_dir()) => {}
                    Ok(meta) => {
                        left.extend(meta.is_dir().then(|| path.clone()));
                        below.found.push((path, meta));
                    }
                    Err(error) if is_absent(&error) || ignore.has_any_kind(&path) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        });
        match read {
            Err(error) if !is_absent(&error) => below.unreadable.push((path, error)),
            _ => {}
        }
    }
    below
}
