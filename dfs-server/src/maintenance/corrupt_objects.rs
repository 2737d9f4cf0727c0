//! The objects in which the last scrub found no intact replica. A scan reads no data, so it would
//! miss them. Their names are kept in the data directory, so that a restart does not hide them.

use super::storage::{Storage, intact};
use crate::storage::objects::{Depth, ObjectStore};
use crate::storage::{datadir, disk};
use dfs_bucket::CONCURRENCY;
use dfs_core::extent::ObjectName;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

/// Has one name per line.
const FILE: &str = "corrupt-objects";
/// One scan begins no further reads after this time. The next one continues.
const RECHECK_TIME: Duration = Duration::from_secs(2);

/// The names. The methods that change them block on the disk.
#[derive(Default)]
pub(super) struct CorruptObjects {
    state: Mutex<State>,
    /// The data directory. Locked while the file is written.
    directory: Mutex<Option<PathBuf>>,
}

#[derive(Default)]
struct State {
    all: BTreeSet<ObjectName>,
    /// Those that this process has not read. They may have been repaired while it was stopped.
    unchecked: BTreeSet<ObjectName>,
}

impl CorruptObjects {
    /// Loads the names from a data directory, and stores later changes there.
    pub(super) fn load(&self, directory: &Path) {
        let bytes = fs::read(directory.join(FILE)).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read the list of corrupt objects; run `dfs scrub`");
            }
            Vec::new()
        });
        let all: BTreeSet<_> =
            String::from_utf8_lossy(&bytes).lines().filter_map(ObjectStore::named).collect();
        *self.state.lock() = State { unchecked: all.clone(), all };
        *self.directory.lock() = Some(directory.into());
    }

    pub(super) fn get(&self) -> BTreeSet<ObjectName> {
        self.state.lock().all.clone()
    }

    pub(super) fn set(&self, all: BTreeSet<ObjectName>) {
        *self.state.lock() = State { all, unchecked: BTreeSet::new() };
        self.store();
    }

    /// Reads some of the loaded objects again, and forgets the intact ones.
    pub(super) async fn recheck(&self, mut storage: Storage) {
        let (began, unchecked) = (Instant::now(), self.state.lock().unchecked.clone());
        let mut has_changed = false;
        for batch in Vec::from_iter(unchecked).chunks(CONCURRENCY) {
            // The scan reports a storage that fails.
            let Ok(probed) = storage.probe(batch, Depth::Content).await else { break };
            let (is_complete, mut state) = (storage.is_complete(), self.state.lock());
            for (object, replicas) in batch.iter().zip(probed) {
                let is_intact = intact(&replicas).next().is_some();
                let is_decided = (is_intact || is_complete) && state.unchecked.remove(object);
                if is_decided && is_intact {
                    has_changed |= state.all.remove(object);
                }
            }
            if began.elapsed() > RECHECK_TIME {
                break;
            }
        }
        if has_changed {
            self.store();
        }
    }

    fn store(&self) {
        let directory = self.directory.lock();
        let Some(directory) = directory.as_ref() else { return };
        let text = String::from_iter(self.get().into_iter().map(|it| ObjectStore::text(it) + "\n"));
        let stored = if text.is_empty() {
            match fs::remove_file(directory.join(FILE)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.map_err(|error| disk::failed("remove it", &error)),
            }
        } else {
            datadir::replace(directory, FILE, text.as_bytes())
        };
        if let Err(error) = stored {
            tracing::warn!(%error, "cannot store the list of corrupt objects");
        }
    }
}
