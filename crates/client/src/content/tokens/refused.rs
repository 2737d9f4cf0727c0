//! Data of files in strict mode that a program has written but the server has not accepted. Such a
//! file must not replace another, also after its close.

use crate::client::Client;
use crate::recovered::{Entry, Meta, RecoveryArea};
use dfs_core::range::{Range, RangeSet};
use dfs_core::{FsError, Ino, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The files that lack data.
pub(crate) struct Refused {
    client: Arc<Client>,
    recovered: Arc<RecoveryArea>,
    files: Mutex<BTreeMap<Ino, Missing>>,
}

struct Missing {
    /// Not empty.
    ranges: RangeSet,
    error: FsError,
    /// The entry of the recovery area that has the mapped pages.
    entry: Option<String>,
}

impl Missing {
    fn new(error: &FsError) -> Missing {
        Missing { ranges: RangeSet::new(), error: error.clone(), entry: None }
    }
}

impl Refused {
    pub(super) fn new(client: &Arc<Client>, recovered: Arc<RecoveryArea>) -> Refused {
        Refused { client: Arc::clone(client), recovered, files: Mutex::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    pub(super) fn add(&self, ino: Ino, range: Range, error: &FsError) {
        self.files.lock().entry(ino).or_insert_with(|| Missing::new(error)).ranges.insert(range);
    }

    /// Moves mapped pages to the recovery area. The kernel does not repeat their write, and after a
    /// close it cannot report the failure. `known_size` applies if the server does not answer.
    pub(crate) async fn add_pages(
        &self,
        (ino, uid, known_size): (Ino, u32, u64),
        (offset, data): (u64, &[u8]),
        error: &FsError,
    ) {
        let (attr, range) = (self.client.attr(ino).await, Range::of_len(offset, data.len() as u64));
        if attr.as_ref().is_ok_and(|attr| attr.nlink == 0) {
            return self.add(ino, range, error);
        }
        let (base_ver, size) = attr.map_or((0, known_size), |attr| (attr.content_ver, attr.size));
        let meta = Meta {
            path: self.client.metadata.last_path(ino),
            uid,
            reason: format!("the server refused stores through a mapping: {error}"),
            time: self.client.clock.wall(),
        };
        let mut files = self.files.lock();
        let missing = files.entry(ino).or_insert_with(|| Missing::new(error));
        missing.ranges.insert(range);
        let (name, dirty, local) = Default::default();
        let entry = match missing.entry.as_ref().map(|name| self.recovered.get(name)) {
            Some(Ok(earlier)) => Entry { size: earlier.size.max(size), ..earlier },
            _ => Entry { name, meta, ino, base_ver, size, dirty, local },
        };
        match self.recovered.save_range(entry, offset, data) {
            Ok(name) => missing.entry = Some(name),
            Err(error) => {
                tracing::error!(%ino, %error, "cannot keep refused stores through a mapping")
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
