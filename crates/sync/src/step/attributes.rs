//! Synchronizes the attributes of an entry whose data is equal on both sides.

use super::Outcome;
use crate::error::StepError;
use crate::local::fs::Stamp;
use crate::sides::{LocalEntry, Sides};
use crate::state::journal::Record;
use dfs_core::sync::{RemoteState, State, SyncedAttrs};
use dfs_core::time::Timestamp;
use dfs_paths::path::TreePath;
use dfs_paths::xattrs::{self, Xattrs};

/// Gives both sides the same attributes. Their data is already equal.
pub async fn sync_attrs(
    sides: &Sides,
    path: &[u8],
    here: LocalEntry,
    there: RemoteState,
    known: Option<&Record>,
    kept: SyncedAttrs,
) -> Result<Outcome, StepError> {
    // Before the record names the server's entry, the journal may describe one that it has replaced.
    let source = match here.state.kept.mode == kept.mode {
        true => None,
        false => Some(sides.permissions.remote_source(path, &there).await?),
    };
    // Record the state first, so that an interrupted step leads to the same decision again.
    let before = known.map_or(here.state.kept, |known| known.stored.state.kept);
    sides.record_synchronized(path, &here, &there, before)?;
    let place = sides.remote.place(path);
    let xattrs = xattrs_to_copy(sides, &place, &here, &there, kept).await?;
    let mut has = there.state.kept;
    if has.xattrs != kept.xattrs {
        // The owner may have removed their own write permission.
        let writable = SyncedAttrs { mode: has.mode | 0o200, ..has };
        if sides.permissions.change_remote(path, &there, (has, writable)).await? {
            has = writable;
        }
        sides.remote.client.user_xattrs(&place, xattrs.as_deref()).await?;
    }
    if !sides.permissions.change_remote(path, &there, (has, kept)).await? {
        let agreed = sides.permissions.skip_attrs(path, &here, (before, kept, has))?;
        sides.record_synchronized(path, &here, &there, agreed)?;
        return Ok(Outcome::Again { last: true });
    }
    let (mut stamp, mut mode) = (here.stamp, here.mode);
    if here.state.kept != kept {
        let xattrs = xattrs.filter(|_| here.state.kept.xattrs != kept.xattrs);
        if let Some(source) = source {
            mode = kept.mode & source.permitted_locally(&here.location.at())?;
        }
        if !here.location.set_attrs(SyncedAttrs { mode, ..kept }, xattrs.as_ref(), &here.stamp)? {
            return Err(StepError::Changed);
        }
        // The new mtime would hide a concurrent write. Clear the ctime so that the file is read
        // again.
        stamp = Stamp { ctime: Timestamp::default(), mtime: kept.mtime, ..here.stamp };
    }
    let state = State { kept: SyncedAttrs { mode: kept.mode, ..here.state.kept }, ..here.state };
    sides.record_synchronized(path, &LocalEntry { state, stamp, mode, ..here }, &there, kept)?;
    Ok(Outcome::Again { last: true })
}

/// The extended attributes to copy to the other side. Fails with `Changed` if they changed.
async fn xattrs_to_copy(
    sides: &Sides,
    place: &TreePath,
    here: &LocalEntry,
    there: &RemoteState,
    kept: SyncedAttrs,
) -> Result<Option<Xattrs>, StepError> {
    let found =
        match (here.state.kept.xattrs == kept.xattrs, there.state.kept.xattrs == kept.xattrs) {
            (true, true) => return Ok(None),
            (true, false) => xattrs::read(&here.location.at())?,
            _ => sides.remote.client.user_xattrs(place, None).await?,
        };
    if xattrs::checksum(&found) == kept.xattrs { Ok(Some(found)) } else { Err(StepError::Changed) }
}
