//! Finds the user behind a write, whose history gives way to it. A mount checks permissions at
//! `open`, and later sends the data under its own credentials.

use super::{Claimant, State};
use dfs_core::Ino;
use dfs_core::extent::ObjectName;
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A forgotten write counts as one by the file's owner.
const RECORDS_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");
/// The wait for the create of a file, which a mount sends concurrently with the first objects.
const CREATE_WAIT: Duration = Duration::from_secs(2);
const CREATE_POLL: Duration = Duration::from_millis(20);

/// What a user writes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WriteTarget {
    /// A file that the user has created or opened.
    File(Ino),
    /// The objects of the upload with this version number.
    Upload(u64),
}

/// The users of recent writes.
pub(crate) struct Writers(Mutex<LruCache<WriteTarget, u32>>);

impl Default for Writers {
    fn default() -> Writers {
        Writers(Mutex::new(LruCache::sparse(RECORDS_MAX)))
    }
}

impl Writers {
    pub fn record(&self, target: WriteTarget, uid: u32) {
        self.0.lock().put(target, uid);
    }

    fn get(&self, target: WriteTarget) -> Option<u32> {
        self.0.lock().get(&target).copied()
    }
}

/// The last user who has opened a file for writing, or else its owner.
pub(crate) fn of_file(state: &State, ino: Ino) -> Option<u32> {
    let owner = || Some(state.store.inode(ino).ok()??.attr.uid);
    state.writers.get(WriteTarget::File(ino)).or_else(owner)
}

/// The user who uploads an object. Call it only when space is short.
pub(crate) async fn of_object(state: &State, name: ObjectName) -> Claimant {
    let began = Instant::now();
    loop {
        let uid = state.writers.get(WriteTarget::Upload(name.born));
        if let Some(uid) = uid.or_else(|| of_file(state, name.ino)) {
            return Claimant::User(uid);
        }
        if began.elapsed() >= CREATE_WAIT {
            return Claimant::Unknown;
        }
        sleep(CREATE_POLL).await;
    }
}
