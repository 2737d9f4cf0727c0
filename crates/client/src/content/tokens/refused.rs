//! Mapped and buffered data that a program has written but the server has not accepted. Such a
//! file must not replace another, also after its close.

use super::file::TokenFile;
use crate::client::Client;
use crate::content::file::table::FileTable;
use crate::content::services::Services;
use crate::recovered::{Entry, Meta, REFUSALS, RecoveryArea, WRITE_FAILURE};
use dfs_core::range::{Range, RangeSet};
use dfs_core::{FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Longest wait for the version and size of a file.
const ATTR_WAIT: Duration = Duration::from_secs(5);

/// The files that lack data.
pub(crate) struct Refused {
    client: Arc<Client>,
    cached: Arc<FileTable>,
    recovered: Arc<RecoveryArea>,
    files: Mutex<BTreeMap<Ino, Missing>>,
    /// The path and the cause for each file whose data the recovery area could not take.
    lost: Mutex<BTreeMap<Ino, String>>,
}

struct Missing {
    /// Not empty.
    ranges: RangeSet,
    error: FsError,
    /// The entries of the recovery area that have the data, oldest first.
    entries: Vec<String>,
    /// The kernel has read pages of the last entry again, so their next write lacks its stores.
    is_reloaded: bool,
}

impl Missing {
    fn new(error: &FsError) -> Missing {
        Missing {
            ranges: RangeSet::new(),
            error: error.clone(),
            entries: Vec::new(),
            is_reloaded: false,
        }
    }

    fn add(&mut self, runs: &[(u64, impl AsRef<[u8]>)]) {
        for (offset, data) in runs {
            self.ranges.insert(Range::of_len(*offset, data.as_ref().len() as u64));
        }
    }
}

impl Refused {
    pub(super) fn new(services: &Services, recovered: Arc<RecoveryArea>) -> Refused {
        let (client, cached) = (Arc::clone(&services.client), Arc::clone(&services.files));
        Refused { client, cached, recovered, files: Mutex::default(), lost: Mutex::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    /// Moves the runs of bytes that `uid` has written to the recovery area, if the file has a name.
    pub(crate) async fn add(
        &self,
        ino: Ino,
        uid: u32,
        runs: &[(u64, impl AsRef<[u8]>)],
        error: &FsError,
    ) {
        for (offset, data) in runs {
            self.client.locks.mark_refused(ino, Range::of_len(*offset, data.as_ref().len() as u64));
        }
        let new = self.new_entry(ino, uid, error).await;
        let mut files = self.files.lock();
        let missing = files.entry(ino).or_insert_with(|| Missing::new(error));
        missing.add(runs);
        let saved = self.save(missing.entries.last().filter(|_| !missing.is_reloaded), new, runs);
        missing.is_reloaded &= saved.is_err();
        self.record(ino, missing, saved);
    }

    /// Records that the kernel reads a range into its pages.
    pub(crate) fn reloaded(&self, fh: u64, range: Range) {
        if !self.is_empty()
            && let Ok(handle) = self.cached.handles.get(fh)
            && let Some(missing) = self.files.lock().get_mut(&handle.file.ino)
        {
            missing.is_reloaded |= missing.ranges.overlaps(range);
        }
    }

    /// Copies the buffered writes of a file to the recovery area, where they survive this process.
    /// Returns the entry, if the file has a name. The caller has the lock on the whole file.
    pub(super) async fn copy(&self, file: &TokenFile, error: &FsError) -> Result<Option<String>> {
        let (uid, earlier, runs) = {
            let state = file.state();
            let Some(unsaved) = &state.unsaved else { return Ok(None) };
            let earlier = unsaved.copy.clone().filter(|name| self.recovered.has(name));
            if unsaved.is_copied && earlier.is_some() {
                return Ok(earlier);
            }
            (unsaved.writer.uid, earlier, state.cache.dirty().runs())
        };
        let new = Box::pin(self.new_entry(file.ino, uid, error)).await;
        let name = self.save(earlier.as_ref(), new, &runs)?;
        if let Some(unsaved) = &mut file.state().unsaved {
            (unsaved.copy, unsaved.is_copied) = (name.clone(), true);
        }
        Ok(name)
    }

    /// As [`copy`](Refused::copy), for writes that will not be committed.
    pub(super) async fn add_buffered(&self, file: &TokenFile, error: &FsError) {
        let saved = self.copy(file, error).await;
        let runs = file.state().cache.dirty().runs();
        let mut files = self.files.lock();
        let missing = files.entry(file.ino).or_insert_with(|| Missing::new(error));
        missing.add(&runs);
        self.record(file.ino, missing, saved);
    }

    /// Removes the copy of writes that the server now has durably.
    pub(super) fn remove_copy(&self, name: &str) {
        match self.recovered.remove(name) {
            Ok(()) => tracing::info!(entry = name, "the refused writes are committed"),
            Err(error) => tracing::warn!(%error, "cannot remove the copy of committed writes"),
        }
    }

    /// One line for each file whose refused data is lost.
    pub(crate) fn lost(&self) -> Vec<String> {
        self.lost.lock().values().cloned().collect()
    }

    /// Describes the file as it is now; `None` if it has no name.
    async fn new_entry(&self, ino: Ino, uid: u32, error: &FsError) -> Option<Entry> {
        let attr = timeout(ATTR_WAIT, self.client.attr(ino)).await.ok().and_then(Result::ok);
        let has_name = attr.as_ref().is_none_or(|attr| attr.nlink > 0);
        let cached_size = self.cached.find(ino).map_or(0, |file| file.view().working.size());
        let (base_ver, size) = attr.map_or((0, cached_size), |attr| (attr.content_ver, attr.size));
        // Otherwise the token may be lost, and this version may have newer writes to its range.
        let base_ver = if is_refusal(error) { base_ver } else { 0 };
        // The next mount recognizes the refusal by this ending.
        let ending = REFUSALS.iter().find(|(code, _)| *code == error.code).map_or("", |it| it.1);
        let meta = Meta {
            path: self.client.metadata.last_path(ino),
            uid,
            reason: format!("{WRITE_FAILURE}: {error}{ending}"),
            time: self.client.clock.wall(),
        };
        let (name, dirty, local) = Default::default();
        has_name.then_some(Entry { name, meta, ino, base_ver, size, dirty, local })
    }

    /// Adds to the `earlier` entry if that still exists, and otherwise to the `new` one.
    fn save(
        &self,
        earlier: Option<&String>,
        new: Option<Entry>,
        runs: &[(u64, impl AsRef<[u8]>)],
    ) -> Result<Option<String>> {
        let size = new.as_ref().map_or(0, |new| new.size);
        let earlier = earlier.and_then(|name| self.recovered.get(name).ok());
        let entry = earlier.map(|it| Entry { size: it.size.max(size), ..it }).or(new);
        entry.map(|entry| self.recovered.save_runs(entry, runs)).transpose()
    }

    fn record(&self, ino: Ino, missing: &mut Missing, saved: Result<Option<String>>) {
        match saved {
            Ok(Some(name)) if missing.entries.contains(&name) => {}
            Ok(Some(name)) => missing.entries.push(name),
            Ok(None) => tracing::warn!(%ino, "refused writes to a file without a name are dropped"),
            Err(error) => {
                let path = self.client.metadata.named(ino);
                tracing::error!(path, %error, "cannot keep refused writes; they are lost");
                self.lost.lock().insert(ino, format!("{path} ({error})"));
            }
        }
    }

    /// Records that a range was written again or truncated.
    pub(crate) fn replaced(&self, ino: Ino, range: Range) {
        let is_complete = |_: &Ino, missing: &mut Missing| {
            missing.ranges.remove(range);
            missing.ranges.is_empty()
        };
        self.files.lock().extract_if(ino..=ino, is_complete).for_each(drop);
    }

    /// Fails if a file lacks data, unless the user has dropped its entries.
    pub(super) fn check(&self, ino: Ino) -> Result<()> {
        let files = self.files.lock();
        let Some(Missing { entries, error, .. }) = files.get(&ino) else { return Ok(()) };
        let is_dropped = !entries.is_empty() && !entries.iter().any(|it| self.recovered.has(it));
        if is_dropped { Ok(()) } else { Err(error.clone()) }
    }
}

/// Whether the server had no room for the data.
pub(super) fn is_refusal(error: &FsError) -> bool {
    REFUSALS.iter().any(|(code, _)| *code == error.code)
}
