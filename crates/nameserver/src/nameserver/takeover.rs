//! Makes up for what an earlier release has not recorded, if one has served since the last start.

use super::committer::numbers::Numbers;
use crate::storage::metadata::number_names::{
    RECENT_EPOCH, TRASH_INDEX_FROM, UPGRADE_EPOCH, VER_LIMIT,
};
use crate::storage::metadata::{Batch, Read};
use dfs_core::Result;

/// Adds to the first batch of a leader epoch. A file system that `is_new` has had no server.
pub(super) fn record(store: &dyn Read, epoch: u16, is_new: bool, batch: &mut Batch) -> Result<()> {
    if !is_new && store.number(RECENT_EPOCH)? != Some(u64::from(epoch) - 1) {
        Numbers::skip_unrecorded(store, batch)?;
        batch.numbers.insert(TRASH_INDEX_FROM.into(), batch.numbers[VER_LIMIT]);
        batch.numbers.insert(UPGRADE_EPOCH.into(), epoch.into());
    }
    batch.numbers.insert(RECENT_EPOCH.into(), epoch.into());
    Ok(())
}
