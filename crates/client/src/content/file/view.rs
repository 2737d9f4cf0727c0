//! One version of a file: its cached bytes, its extents, and the fetches in flight.

use super::manifest::Manifest;
use crate::cache::WorkingFile;
use crate::wait;
use dfs_core::range::{Range, RangeSet};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use tokio::sync::Notify;

/// Local bytes and extents of one version.
///
/// A view usually follows the current version of its inode. One that is kept for handles with
/// `reads=snapshot` stays unchanged.
#[derive(Debug)]
pub(crate) struct View {
    /// The bytes.
    pub(crate) working: Arc<WorkingFile>,
    manifest: Mutex<Manifest>,
    /// Being fetched now.
    claimed: Mutex<RangeSet>,
    /// Notified when a fetch completes or is abandoned.
    fetched: Notify,
}

impl View {
    /// A view whose extents are known as far as `manifest` says.
    pub(crate) fn new(working: Arc<WorkingFile>, manifest: Manifest) -> Arc<View> {
        Arc::new(View {
            working,
            manifest: Mutex::new(manifest),
            claimed: Mutex::default(),
            fetched: Notify::new(),
        })
    }

    /// The extents. Never held across a wait.
    pub(crate) fn manifest(&self) -> MutexGuard<'_, Manifest> {
        self.manifest.lock()
    }

    /// Claims the parts of `wanted` that are not being fetched; `None` if there are none.
    pub(crate) fn claim(self: &Arc<View>, wanted: &[Range]) -> Option<Claim> {
        let mut claimed = self.claimed.lock();
        let mine: Vec<Range> = wanted.iter().flat_map(|r| claimed.gaps(*r)).collect();
        if mine.is_empty() {
            return None;
        }
        mine.iter().for_each(|r| claimed.insert(*r));
        drop(claimed);
        let left = Mutex::new(mine.iter().copied().collect());
        Some(Claim { view: Arc::clone(self), ranges: mine, left })
    }

    /// Waits until no part of `wanted` is being fetched.
    pub(crate) async fn wait_for_fetch(&self, wanted: &[Range]) {
        let is_claimed = || wanted.iter().any(|r| self.claimed.lock().overlaps(*r));
        wait::until(&self.fetched, || (!is_claimed()).then_some(())).await;
    }
}

/// Size of the committed version that a working file builds on.
pub(crate) fn base_size(working: &WorkingFile) -> u64 {
    working.unsaved().map_or_else(|| working.size(), |unsaved| unsaved.header.base_size)
}

/// Ranges that one task fetches; released on drop.
#[derive(Debug)]
pub(crate) struct Claim {
    view: Arc<View>,
    ranges: Vec<Range>,
    /// The parts not filled yet.
    left: Mutex<RangeSet>,
}

impl Claim {
    /// What is to be fetched, in order.
    pub(crate) fn ranges(&self) -> &[Range] {
        &self.ranges
    }

    /// Marks a part as filled and wakes the readers that wait for it.
    pub(crate) fn filled(&self, part: Range) {
        self.left.lock().remove(part);
        self.view.claimed.lock().remove(part);
        self.view.fetched.notify_waiters();
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let left = self.left.get_mut();
        let mut claimed = self.view.claimed.lock();
        left.iter().for_each(|r| claimed.remove(r));
        drop(claimed);
        self.view.fetched.notify_waiters();
    }
}
