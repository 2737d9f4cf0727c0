//! Keeps open directories alive on the server after their removal (PROTOCOL 3.6).
//!
//! Like a file, an open directory needs a promise on its attributes or an open hold. Directories
//! are opened far more often than they change, so a hold is sent only when the promise ends. Holds
//! are not listed in acks: an ack can be sent after the last close, and its hold would never end.

use crate::metadata::Metadata;
use crate::session::Session;
use dfs_core::Ino;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard};

/// The directories with open handles. Holds are queued under the lock, so none follows the last
/// close.
pub(crate) struct OpenDirs {
    session: Arc<Session>,
    dirs: Mutex<BTreeMap<Ino, OpenDir>>,
}

#[derive(Debug, Default)]
struct OpenDir {
    handles: usize,
    /// Whether the server was asked for a hold, which the last close must end.
    is_held: bool,
}

impl OpenDirs {
    pub(crate) fn new(session: &Arc<Session>) -> OpenDirs {
        OpenDirs { session: Arc::clone(session), dirs: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Ino, OpenDir>> {
        self.dirs.lock().expect("a panic under this lock is a bug already reported")
    }

    pub(crate) fn all(&self) -> Vec<Ino> {
        self.lock().keys().copied().collect()
    }

    /// Counts a new handle of a directory.
    pub(crate) fn opened(&self, ino: Ino, metadata: &Metadata) {
        self.lock().entry(ino).or_default().handles += 1;
        // In this order, a concurrent invalidation either finds the handle or is seen here.
        if metadata.attr(ino).is_none() {
            self.hold_if_open(ino);
        }
    }

    /// Counts a closed handle. The last one ends the hold.
    pub(crate) fn closed(&self, ino: Ino) {
        let mut open = self.lock();
        let Entry::Occupied(mut dir) = open.entry(ino) else { return };
        dir.get_mut().handles -= 1;
        if dir.get().handles == 0 && dir.remove().is_held {
            self.session.outbox.orphan_done(ino);
        }
    }

    /// Ends any hold on a removed inode, unless it is an open directory.
    pub(crate) fn release_unless_open(&self, ino: Ino) {
        let open = self.lock();
        if !open.contains_key(&ino) {
            self.session.outbox.orphan_done(ino);
        }
    }

    /// Holds an inode that has lost its promise or its name, if it is an open directory.
    pub(crate) fn hold_if_open(&self, ino: Ino) {
        if let Some(dir) = self.lock().get_mut(&ino) {
            dir.is_held = true;
            self.session.outbox.open_hold(ino);
        }
    }

    /// Holds every open directory, because all promises have ended.
    pub(crate) fn hold_all(&self) {
        for (ino, dir) in self.lock().iter_mut() {
            dir.is_held = true;
            self.session.outbox.open_hold(*ino);
        }
    }
}
