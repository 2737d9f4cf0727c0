//! Completes an `open` with `O_CREAT` whose name another client has just given to a symbolic link
//! or a special file.
//!
//! The reply to a create must be a regular file. `ESTALE` makes the kernel repeat the `open` with a
//! new lookup, but only once. That lookup therefore gets the entry that the create has found, even
//! if the name has changed again: both belong to one system call.

use dfs_client::vfs::Entry;
use dfs_core::Ino;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// An entry that is unused for this long belongs to an `open` that was not repeated.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The entries for repeated lookups, by thread.
#[derive(Debug, Default)]
pub(super) struct OpenRetries(Mutex<HashMap<u32, Retry>>);

#[derive(Debug)]
struct Retry {
    dir: Ino,
    name: Vec<u8>,
    entry: Entry,
    since: Instant,
}

impl OpenRetries {
    /// Keeps `entry` for the next lookup by thread `tid`, unless that is 0 for an unknown thread.
    pub(super) fn add(&self, tid: u32, dir: Ino, name: Vec<u8>, entry: Entry) {
        let mut all = self.0.lock();
        all.retain(|_, retry| retry.since.elapsed() < AGE_MAX);
        if tid != 0 {
            let entry = Entry { ttl: Duration::ZERO, ..entry };
            all.insert(tid, Retry { dir, name, entry, since: Instant::now() });
        }
    }

    /// Takes the entry for this lookup, if there is one.
    pub(super) fn take(&self, tid: u32, dir: Ino, name: &[u8]) -> Option<Entry> {
        let mut all = self.0.lock();
        all.get(&tid).filter(|retry| retry.dir == dir && retry.name == name)?;
        all.remove(&tid).filter(|retry| retry.since.elapsed() < AGE_MAX).map(|retry| retry.entry)
    }
}
