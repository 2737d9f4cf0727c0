//! The state to reclaim after a name server restart (PROTOCOL 2.5).

use super::FileTable;
use crate::client::ReclaimState;
use crate::content::file::File;
use dfs_core::extent::compaction;
use dfs_core::inode_state::HeldLease;
use dfs_core::range::Range;
use dfs_proto::{convert, v1};

impl FileTable {
    /// Held grants, open inodes, pinned versions and uploads in flight.
    pub(crate) fn reclaim_state(&self) -> ReclaimState {
        self.spares.clear();
        let files = self.all();
        let mut all = ReclaimState::default();
        for file in files {
            let mut state = file.lock();
            state.appends_under = None;
            let content_ver = state.view.working.version();
            let grants =
                [(state.machine.committable(), true), (state.readers.committable(), false)];
            for (held, write) in grants {
                let claim = |held| grant(&file, held, write, content_ver);
                all.grants.extend(held.map(claim));
            }
            if state.open > 0 {
                all.open.push(file.ino.0);
            }
            let uploads = state.uploading.iter();
            all.uploads.extend(uploads.map(|&ver| v1::ReclaimUpload { ino: file.ino.0, ver }));
        }
        for view in self.handles.snapshots() {
            let ver = view.working.version();
            let version = v1::Version { ino: view.working.ino().0, ver };
            let sources = view.manifest().sources(Range::new(0, view.working.size()));
            let objects =
                compaction::objects(&sources).into_iter().map(convert::object_to).collect();
            all.pins.push(v1::ReclaimPin { version: Some(version), objects });
        }
        all
    }
}

fn grant(file: &File, held: HeldLease, write: bool, content_ver: u64) -> v1::ReclaimGrant {
    v1::ReclaimGrant {
        ino: file.ino.0,
        grant: held.grant.0,
        fence: held.fence.0,
        write,
        range: Some(convert::range_to(Range::ALL)),
        content_ver,
        token: false,
    }
}
