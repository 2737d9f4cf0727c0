//! Data of files in strict mode that a program has written but the server has not accepted. Such a
//! file must not replace another, also after its close.

use crate::client::Client;
use crate::content::file::table::FileTable;
use crate::content::services::Services;
use crate::recovered::{Entry, Meta, REFUSALS, RecoveryArea};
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
}

struct Missing {
    /// Not empty.
    ranges: RangeSet,
    error: FsError,
    /// The entry of the recovery area that has the data.
    entry: Option<String>,
}

impl Missing {
    fn new(error: &FsError) -> Missing {
        Missing { ranges: RangeSet::new(), error: error.clone(), entry: None }
    }
}

impl Refused {
    pub(super) fn new(services: &Services, recovered: Arc<RecoveryArea>) -> Refused {
        let (client, cached) = (Arc::clone(&services.client), Arc::clone(&services.files));
        Refused { client, cached, recovered, files: Mutex::default() }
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
        let attr = timeout(ATTR_WAIT, self.client.attr(ino)).await.ok().and_then(Result::ok);
        let has_name = attr.as_ref().is_none_or(|attr| attr.nlink > 0);
        let cached_size = self.cached.find(ino).map_or(0, |file| file.view().working.size());
        let (base_ver, size) = attr.map_or((0, cached_size), |attr| (attr.content_ver, attr.size));
        // The next mount recognizes the refusal by this ending.
        let ending = REFUSALS.iter().find(|(code, _)| *code == error.code).map_or("", |it| it.1);
        let meta = Meta {
            path: self.client.metadata.last_path(ino),
            uid,
            reason: format!("a write in strict mode failed: {error}{ending}"),
            time: self.client.clock.wall(),
        };
        let (name, dirty, local) = Default::default();
        let new = Entry { name, meta, ino, base_ver, size, dirty, local };
        let mut files = self.files.lock();
        let missing = files.entry(ino).or_insert_with(|| Missing::new(error));
        for (offset, data) in runs {
            missing.ranges.insert(Range::of_len(*offset, data.as_ref().len() as u64));
        }
        if has_name {
            let entry = match missing.entry.as_ref().map(|name| self.recovered.get(name)) {
                Some(Ok(earlier)) => Entry { size: earlier.size.max(size), ..earlier },
                _ => new,
            };
            match self.recovered.save_runs(entry, runs) {
                Ok(name) => missing.entry = Some(name),
                Err(error) => {
                    tracing::error!(%ino, %error, "cannot keep refused writes; they are lost")
                }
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

    /// Fails if a file lacks data, unless the user has dropped its entry.
    pub(super) fn check(&self, ino: Ino) -> Result<()> {
        match self.files.lock().get(&ino) {
            Some(Missing { entry: Some(name), .. }) if !self.recovered.has(name) => Ok(()),
            missing => missing.map_or(Ok(()), |missing| Err(missing.error.clone())),
        }
    }
}
