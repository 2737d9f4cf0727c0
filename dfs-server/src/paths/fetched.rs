//! Tells a program when a file changes that it has fetched.

use super::{Paths, Place, User};
use crate::nameserver::changes::Told as Changed;
use dfs_core::attr::Attr;
use dfs_core::hub::Item;
use dfs_core::{Code, Ino, Result};
use lru::LruCache;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::mpsc;

/// Files that are remembered of one program; then the one that was fetched least recently is forgotten.
const FILES: NonZeroUsize = NonZeroUsize::new(10_000).expect("not 0");
/// Messages that may wait for the network.
const QUEUE: usize = 4;

/// A file that has changed, and what it is now, if it is still there.
pub type Callback = (Ino, Option<Attr>);

/// The files that a program has fetched, with the version that it has at least.
pub struct Known(Mutex<LruCache<Ino, u64>>);

impl Default for Known {
    fn default() -> Known {
        Known(Mutex::new(LruCache::new(FILES)))
    }
}

impl Known {
    fn files(&self) -> MutexGuard<'_, LruCache<Ino, u64>> {
        self.0.lock().expect("no panic under this lock")
    }

    /// The program is about to get this version, or a later one.
    pub fn note(&self, attr: &Attr) {
        self.files().put(attr.ino, attr.content_ver);
    }

    /// Whether a file that the program has fetched is another one now, or none; it will know.
    fn learns(&self, ino: Ino, now: Option<&Attr>) -> bool {
        let mut files = self.files();
        match (files.peek_mut(&ino), now) {
            (None, _) => false,
            (Some(version), Some(now)) => {
                std::mem::replace(version, now.content_ver) != now.content_ver
            }
            (Some(_), None) => files.pop(&ino).is_some(),
        }
    }

    /// Those that changes were about; all of them if some changes were missed.
    fn touched(&self, changed: Option<&[Changed]>) -> BTreeSet<Ino> {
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
    /// Tells what a program has fetched and is another file now, with its attributes, or none. The first
    /// message says what changed before; it may be empty.
    pub fn watch_known(
        &self,
        user: &User,
        known: Arc<Known>,
    ) -> Result<mpsc::Receiver<Result<Vec<Callback>>>> {
        let guest = self.guest(user)?;
        let (send, told) = mpsc::channel(QUEUE);
        let paths = self.clone();
        // Ends when nobody reads any more.
        tokio::spawn(async move {
            // Before anything is looked at: what changes meanwhile is looked at again.
            let mut changes = paths.server.changes.listen();
            let (mut files, mut begun) = (known.touched(None), false);
            loop {
                let mut told = Vec::new();
                for ino in files {
                    let now = match paths.find(&guest, &Place::File(ino)).await {
                        Ok(attr) => Some(attr).filter(|attr| attr.nlink > 0),
                        Err(error) if matches!(error.code, Code::NotFound | Code::AccessDenied) => {
                            None
                        }
                        Err(error) => return drop(send.send(Err(error)).await),
                    };
                    if known.learns(ino, now.as_ref()) {
                        told.push((ino, now));
                    }
                }
                let speaks = !told.is_empty() || !std::mem::replace(&mut begun, true);
                if speaks && send.send(Ok(told)).await.is_err() {
                    return;
                }
                let changed = tokio::select! {
                    changed = changes.next() => changed,
                    () = send.closed() => return,
                };
                files = known.touched(changed.as_deref());
            }
        });
        Ok(told)
    }
}
