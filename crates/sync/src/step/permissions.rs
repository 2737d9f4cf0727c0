//! Work that must precede a step, so that the step gives no entry the wrong permissions.

use super::examine::Examination;
use super::{Outcome, StepContext};
use crate::error::StepError;
use crate::sides::Sides;
use dfs_core::sync::{EntryContent, State};

/// Settles the permissions that copies of a recorded entry will get, if it has changed locally.
pub async fn note_local_change(
    sides: &Sides,
    path: &[u8],
    found: &Examination,
) -> Result<(), StepError> {
    let stamp = found.local.as_ref().map(|local| local.stamp);
    let Some(record) = found.record.as_ref().filter(|it| Some(it.stamp) != stamp) else {
        return Ok(());
    };
    sides.permissions.note_replaced_ancestor(path, found.remote.as_ref()).await?;
    if stamp.is_none_or(|stamp| stamp.ino != record.stamp.ino) {
        sides.journal.lock().note_departure(path, record.stamp)?;
    }
    Ok(())
}

/// Returns an outcome if something was changed, so that the examination is outdated.
pub async fn prepare(
    sides: &Sides,
    path: &[u8],
    found: &Examination,
    context: StepContext,
) -> Result<Option<Outcome>, StepError> {
    let (permissions, again) = (&sides.permissions, Some(Outcome::Again { last: false }));
    if permissions.resume_creation(path).await? {
        return Ok(again);
    }
    let Some(local) = &found.local else { return Ok(None) };
    if permissions.apply_default_acl(path, local, found.record.as_ref())? {
        return Ok(again);
    }
    let is_dir = |state: &State| state.thing == EntryContent::Directory;
    let remote = found.remote.as_ref().filter(|it| is_dir(&it.state) && is_dir(&local.state));
    let Some(remote) = remote.filter(|_| sides.direction.may_change(false)) else {
        return Ok(None);
    };
    // As with rename(2), the entries of a moved directory must not end up in the one it replaces.
    if permissions.is_wrong_directory(path).await? {
        return Ok(Some(Outcome::Replaced(sides.conflicts.unrecorded_copy_of(path)?)));
    }
    if !context.last && sides.journal.lock().is_replaced_by(path, remote.ino) {
        permissions.note_replaced_directory(path).await?;
    }
    Ok(None)
}
