//! The mark phase of mark-and-sweep, for programs written against release 6834e99.

#![allow(deprecated)]

use crate::nameserver::NameServer;
use crate::storage::metadata::MetaStore;
use dfs_core::collect::{Marks, Usage};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

/// The objects that files, snapshots and the trash refer to.
#[deprecated = "use `MetaStore::each_object`"]
pub fn mark(meta: &dyn MetaStore) -> Result<Marks> {
    let mut names = Vec::new();
    meta.each_object(&mut |name| names.push(name))?;
    Ok(names.into_iter().collect())
}

/// The objects that were in use at one point in time.
#[deprecated = "garbage collection counts references and has no sweeps"]
pub struct Needed {
    server: Arc<NameServer>,
    marks: Marks,
    lowest_live: u64,
}

impl Needed {
    /// Whether a file refers to the object, a reader holds it, or an upload may still commit it.
    pub fn has(&self, name: ObjectName) -> bool {
        name.born >= self.lowest_live
            || self.marks.contains(name)
            || self.server.state.lock().uploads.usage(name) == Usage::Held
    }

    /// Whether a file refers to the object.
    pub fn is_in_file(&self, name: ObjectName) -> bool {
        self.marks.contains(name)
    }

    /// The number of objects that files refer to.
    pub fn in_files(&self) -> usize {
        self.marks.count()
    }
}

#[doc(hidden)]
impl NameServer {
    /// Scans all stripes. Fails with `Grace` while clients reclaim their uploads.
    #[deprecated = "garbage collection counts references and has no sweeps"]
    pub async fn needed(self: &Arc<Self>) -> Result<Needed> {
        let server = self.clone();
        let scan = self.spawn_blocking(async move {
            server.uploads.knows_uploads()?;
            // In this order, an upload that is committed in between is seen at least once.
            let lowest_live = server.state.lock().uploads.lowest_live();
            let marks = mark(&*server.store)?;
            Ok(Needed { server, marks, lowest_live })
        });
        scan.await.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?
    }
}
