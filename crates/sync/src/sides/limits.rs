//! Limits the copies in flight, so that large files do not delay small changes.

use super::LocalEntry;
use dfs_core::limits::INLINE_MAX;
use dfs_core::sync::{EntryContent, RemoteState, Step};
use dfs_proto::window::{SharedWindow, Slot};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};

/// A larger file needs room in the window, or one of [`CopyLimits::large_transfers`].
const LARGE: u64 = 1 << 20;
/// Fewer than the engine has steps in flight, so that other changes never wait for large files.
const LARGE_TRANSFERS_MAX: usize = 6;
/// Batches hold their data in memory, and are not in the window.
const BATCHES_MAX: usize = 8;

/// What a step holds while it copies a file.
pub type CopyPermit<'a> = (Option<Slot>, Option<SemaphorePermit<'a>>);

/// The room for copies.
pub struct CopyLimits {
    /// Each copy of a file is one request.
    pub window: SharedWindow,
    pub batches: Semaphore,
    /// For large files that do not fit the window, so that none waits for a much larger one.
    pub large_transfers: Semaphore,
}

impl CopyLimits {
    pub fn new() -> CopyLimits {
        let [batches, large_transfers] = [BATCHES_MAX, LARGE_TRANSFERS_MAX].map(Semaphore::new);
        CopyLimits { window: SharedWindow::default(), batches, large_transfers }
    }

    /// The permit for a step. Fails if it copies a large file and must wait.
    pub fn slot_for(
        &self,
        step: Step,
        here: Option<&LocalEntry>,
        there: Option<&RemoteState>,
    ) -> Result<CopyPermit<'_>, TryAcquireError> {
        let source = match step {
            Step::Store => here.map(|here| &here.state.thing),
            Step::Fetch => there.map(|there| &there.state.thing),
            _ => None,
        };
        let Some(&EntryContent::File { size, .. }) = source else { return Ok((None, None)) };
        // A smaller file would measure only the round trip.
        let slot = (size > INLINE_MAX).then(|| self.window.try_slot(size)).flatten();
        let needs_permit = size > LARGE && (slot.is_none() || !self.is_link_fast());
        Ok((slot, needs_permit.then(|| self.large_transfers.try_acquire()).transpose()?))
    }

    /// Whether the window may add copies. On a slow link, each one delays the small changes.
    pub fn is_link_fast(&self) -> bool {
        self.window.delivers(LARGE, Duration::from_secs(1))
    }
}
