//! Callbacks that notify a path API client when a file that it has fetched changes.

use super::{Paths, Place, User};
use crate::nameserver::coherence::changes::ChangedItems;
use dfs_core::attr::Attr;
use dfs_core::callback::Item;
use dfs_core::{Code, Ino, Result};
use lru::LruCache;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::mpsc;

/// Maximum number of files tracked per client; the least recently fetched is evicted.
const FILES: NonZeroUsize = NonZeroUsize::new(10_000).expect("not 0");
/// Maximum number of messages queued for the network.
const QUEUE: usize = 4;

/// A changed file and its current attributes; `None` if it was removed.
pub type Callback = (Ino, Option<Attr>);

/// The files that a client has fetched, each with the oldest version that it may have.
pub struct FetchedVersions(Mutex<LruCache<Ino, u64>>);

impl Default for FetchedVersions {
    fn default() -> FetchedVersions {
        FetchedVersions(Mutex::new(LruCache::new(FILES)))
    }
}

impl FetchedVersions {
    fn files(&self) -> MutexGuard<'_, LruCache<Ino, u64>> {
        self.0.lock().expect("no panic under this lock")
    }

    /// Records that the client is about to get this version or a later one.
    pub fn note(&self, attr: &Attr) {
        self.files().put(attr.ino, attr.content_ver);
    }

    /// Whether a fetched file has changed or was removed. Records the new state as notified.
    fn update_version(&self, ino: Ino, now: Option<&Attr>) -> bool {
        let mut files = self.files();
        match (files.peek_mut(&ino), now) {
            (None, _) => false,
            (Some(version), Some(now)) => {
                std::mem::replace(version, now.content_ver) != now.content_ver
            }
            (Some(_), None) => files.pop(&ino).is_some(),
        }
    }

    /// The fetched files that these changes affect; all of them if changes were missed.
    fn affected_by(&self, changed: Option<&[ChangedItems]>) -> BTreeSet<Ino> {
        let files = self.files();
        let Some(changed) = changed else { return files.iter().map(|(ino, _)| *ino).collect() };
        let about = changed.iter().flat_map(|items| items.iter()).filter_map(|item| match item {
            Item::Data { ino, .. } | Item::Nlink0 { ino } => Some(*ino),
            _ => None,
        });
        about.filter(|ino| files.contains(ino)).collect()
    }
}

impl Paths {
    /// Streams callbacks for fetched files that change or are removed. The first message reports
    /// earlier changes and may be empty.
    pub fn watch_known(
        &self,
        user: &User,
        known: Arc<FetchedVersions>,
    ) -> Result<mpsc::Receiver<Result<Vec<Callback>>>> {
        let session = self.session(user)?;
        let (send, callbacks) = mpsc::channel(QUEUE);
        let paths = self.clone();
        // The task ends when the receiver is dropped.
        dfs_threads::spawn(async move {
            // Subscribe before reading, so that concurrent changes are not missed.
            let mut changes = paths.server.changes.listen();
            let (mut files, mut begun) = (known.affected_by(None), false);
            loop {
                let mut callbacks = Vec::new();
                for ino in files {
                    let now = match paths.find(&session, &Place::File(ino)).await {
                        Ok(attr) => Some(attr).filter(|attr| attr.nlink > 0),
                        Err(error) if matches!(error.code, Code::NotFound | Code::AccessDenied) => {
                            None
                        }
                        Err(error) => return drop(send.send(Err(error)).await),
                    };
                    if known.update_version(ino, now.as_ref()) {
                        callbacks.push((ino, now));
                    }
                }
                let has_news = !callbacks.is_empty() || !std::mem::replace(&mut begun, true);
                if has_news && send.send(Ok(callbacks)).await.is_err() {
                    return;
                }
                let changed = tokio::select! {
                    changed = changes.next() => changed,
                    () = send.closed() => return,
                };
                files = known.affected_by(changed.as_deref());
            }
        });
        Ok(callbacks)
    }
}
