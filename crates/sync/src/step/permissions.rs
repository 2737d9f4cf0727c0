//! Work that must precede a step, so that the step gives no entry the wrong permissions.

use super::examine::Examination;
use super::{Outcome, StepContext};
use crate::error::StepError;
use crate::sides::Sides;
use dfs_core::sync::{EntryContent, OneWay, State, Step, SyncedAttrs};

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
    if let Some(remote) = remote.filter(|_| sides.direction.may_change(false)) {
        // As with rename(2), the entries of a moved directory must not end up in the one it
        // replaces.
        if permissions.is_wrong_directory(path).await? {
            return Ok(Some(Outcome::Replaced(sides.conflicts.unrecorded_copy_of(path)?)));
        }
        if !context.last && sides.journal.lock().is_replaced_by(path, remote.ino) {
            permissions.note_replaced_directory(path).await?;
        }
    }
    Ok(if limit_modes(sides, path, found, context).await? { again } else { None })
}

/// Returns whether a mode was changed, so that neither side admits users that the other excludes.
async fn limit_modes(
    sides: &Sides,
    path: &[u8],
    found: &Examination,
    context: StepContext,
) -> Result<bool, StepError> {
    let (Some(here), Some(there), OneWay::Step(step)) = (&found.local, &found.remote, found.action)
    else {
        return Ok(false);
    };
    let applies = match (&here.state.thing, step) {
        (EntryContent::Link(_), _) => false,
        // The mode of a directory is only reliable while no step below it is in flight.
        (EntryContent::Directory, Step::Keep(_) | Step::Agree) => context.last,
        (_, step) => matches!(step, Step::Nothing | Step::Agree | Step::Keep(_) | Step::Store),
    };
    if !applies {
        return Ok(false);
    }
    let record = found.record.as_ref();
    if sides.direction.may_change(false)
        && let Some(mode) =
            sides.permissions.limit_remote(path, (here, there, record), step).await?
    {
        match record.cloned() {
            Some(mut record) => {
                record.stored.state.kept.mode = mode;
                sides.journal.lock().set(path, Some(record))?;
            }
            // Without a record, only a path with equal data gets here.
            None => {
                let kept = SyncedAttrs { mode, ..here.state.kept };
                sides.record_synchronized(path, here, there, kept)?;
            }
        }
        return Ok(true);
    }
    let is_settled = matches!(step, Step::Nothing | Step::Agree);
    Ok(is_settled
        && sides.direction.may_change(true)
        && sides.permissions.limit_local(path, here, there).await?)
}
