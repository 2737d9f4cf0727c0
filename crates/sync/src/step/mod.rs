//! Synchronizes one path: examines both sides, decides on a step, and executes it.

mod attributes;
mod batch;
mod copy;
mod examine;
mod permissions;

use crate::error::{Refusal, StepError};
use crate::local::fs::{Stamp, rename_new};
use crate::sides::{LocalEntry, Sides};
use crate::state::journal::{Record, Skipped};
use dfs_core::Code;
use dfs_core::attr::Kind;
use dfs_core::sync::{
    Direction, EntryContent, Follow, OneWay, RemoteState, State, Step, SyncedAttrs, above,
};
use dfs_core::time::Timestamp;
use dfs_paths::client::{Entry, Filter};
use dfs_paths::path::join;
use examine::Examination;
use std::time::Duration;

/// The outcome of a step.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Both sides agree.
    Synchronized,
    /// A step was executed, and the path must be examined again.
    Again {
        /// Examine it only after its descendants.
        last: bool,
    },
    /// The path is to be deleted on one side, which needs approval.
    Remove {
        /// Whether to delete locally or on the server.
        here: bool,
        /// Whether it counts toward the mass deletion limit; directories do not.
        file: bool,
    },
    /// One side deleted the path and the other changed it, so it is to be restored. Rename
    /// detection runs first.
    Restore,
    /// An entry became a conflict copy at this path, which must be examined too.
    Copied(Vec<u8>),
    /// The entry was renamed from this path, and the other side must follow.
    Renamed(Vec<u8>, Follow),
    /// The server's directory was replaced locally, and must move to this path.
    Replaced(Vec<u8>),
    /// The file is large, and must wait until fewer such files are in transit.
    Deferred,
}

/// The context in which a step runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepContext {
    /// All descendants are done.
    pub last: bool,
    /// The path may be deleted or restored.
    pub remove: bool,
    /// The time since the first step that did not synchronize the path.
    pub unsettled: Duration,
}

/// Executes the next step for a path.
pub async fn sync_path(
    sides: &Sides,
    path: &[u8],
    context: StepContext,
) -> Result<Outcome, StepError> {
    sides.access.run(&[path], || advance(sides, path, context)).await
}

/// Runs the checks that a decision needs before it is executed.
async fn guard(sides: &Sides, found: &Examination, context: StepContext) -> Result<(), StepError> {
    let OneWay::Step(step) = found.action else { return sides.guard.check_local() };
    if step != Step::Nothing {
        sides.guard.check_local()?;
    }
    let follows_server = match step {
        Step::DeleteHere => context.remove,
        Step::Fetch | Step::Keep(_) => found.record.is_some(),
        _ => false,
    };
    if follows_server {
        sides.guard.check_server().await?;
    }
    if follows_server && step == Step::DeleteHere {
        sides.guard.check_remote_rules().await?;
    }
    Ok(())
}

async fn advance(sides: &Sides, path: &[u8], context: StepContext) -> Result<Outcome, StepError> {
    let found = Box::pin(sides.examine(path, context.unsettled)).await?;
    guard(sides, &found, context).await?;
    Box::pin(permissions::note_local_change(sides, path, &found)).await?;
    match (&found.origin, found.action) {
        (Some((from, follow)), _) => Ok(Outcome::Renamed(from.clone(), *follow)),
        (None, OneWay::Step(step)) => {
            if let Some(outcome) =
                Box::pin(permissions::prepare(sides, path, &found, context)).await?
            {
                return Ok(outcome);
            }
            let ino = found.remote.as_ref().map(|remote| remote.ino);
            let is_behind =
                || ino.is_some_and(|ino| sides.journal.lock().is_replaced_by(path, ino));
            let was_behind = is_behind();
            let outcome = execute(sides, path, step, found, context).await?;
            if was_behind && !is_behind() {
                // The local entry now comes from the server's new one.
                Box::pin(sides.permissions.read_remote(path)).await?;
            }
            Ok(outcome)
        }
        (None, OneWay::Diverged) => Err(StepError::Refused(diverged(sides.direction))),
        (None, OneWay::Forget) if found.record.is_none() => Ok(Outcome::Synchronized),
        (None, OneWay::Forget) => {
            sides.journal.lock().set(path, None)?;
            Ok(Outcome::Again { last: false })
        }
    }
}

/// The report about a file that the destination of a one-way sync has changed.
pub fn diverged(direction: Direction) -> Refusal {
    Refusal::Rule(match direction {
        Direction::Upload => "was changed on the server; remove it there to upload it again",
        _ => "was changed locally and is not uploaded; remove it to download it again",
    })
}

async fn execute(
    sides: &Sides,
    path: &[u8],
    step: Step,
    found: Examination,
    context: StepContext,
) -> Result<Outcome, StepError> {
    let Examination { local, remote, record, was_compared, .. } = found;
    if let (true, Step::DeleteThere, Some(record), Some(remote)) =
        (was_compared, step, &record, &remote)
    {
        // Only the time has changed. Record it, so that the deletion finds the expected state.
        let record = Record { stored: remote.clone(), stamp: record.stamp };
        sides.journal.lock().set(path, Some(record))?;
        return Ok(Outcome::Again { last: false });
    }
    let is_dir = local.as_ref().is_some_and(|local| local.state.thing == EntryContent::Directory);
    // The mode of a directory is only reliable while no step below it is in flight.
    let changes_mode = matches!(step, Step::Keep(_)) || (step == Step::Agree && record.is_some());
    if is_dir && changes_mode && !context.last {
        return Ok(Outcome::Again { last: true });
    }
    if is_dir && matches!(step, Step::Nothing | Step::Agree) {
        sides.check_listable(path).await?;
    }
    let is_gone = local.is_none() || remote.is_none();
    if record.is_some() && is_gone && matches!(step, Step::Fetch | Step::Store) && !context.remove {
        return Ok(Outcome::Restore);
    }
    if step == Step::Store
        && !is_dir
        && Box::pin(sides.permissions.adopt_original(path)).await?
        && let Some(remote) = &remote
    {
        // As after rename(2), the file does not get the permissions of the one that it replaces.
        sides.remote.client.remove(&sides.remote.place(path), remote).await?;
        sides.journal.lock().set(path, None)?;
        return Ok(Outcome::Again { last: false });
    }
    let Ok((slot, _permit)) = sides.limits.slot_for(step, local.as_ref(), remote.as_ref()) else {
        return Ok(Outcome::Deferred);
    };
    let outcome = Box::pin(act(sides, path, step, local, remote, record, context)).await;
    if let (Some(slot), Ok(Outcome::Synchronized)) = (slot, &outcome) {
        slot.complete();
    }
    outcome
}

async fn act(
    sides: &Sides,
    path: &[u8],
    step: Step,
    local: Option<LocalEntry>,
    remote: Option<RemoteState>,
    record: Option<Record>,
    context: StepContext,
) -> Result<Outcome, StepError> {
    match (step, local, remote) {
        (Step::Nothing, Some(local), _) => {
            if let Some(record) = record.filter(|record| record.stamp != local.stamp) {
                sides.journal.lock().set(path, Some(Record { stamp: local.stamp, ..record }))?;
            }
            Ok(Outcome::Synchronized)
        }
        (Step::Nothing, None, _) => {
            Ok(sides.journal.lock().set_original(path, None).map(|()| Outcome::Synchronized)?)
        }
        (Step::Agree, Some(local), Some(remote)) => {
            sides.record_synchronized(path, &local, &remote, remote.state.kept)?;
            Ok(Outcome::Synchronized)
        }
        (Step::Agree, ..) => {
            sides.journal.lock().set_original(path, None)?;
            Ok(sides.journal.lock().set(path, None).map(|()| Outcome::Synchronized)?)
        }
        (Step::Keep(kept), Some(local), Some(remote)) => {
            attributes::sync_attrs(sides, path, local, remote, record.as_ref(), kept).await
        }
        (Step::Fetch, local, Some(remote)) => {
            sides.fetch(path, local, remote, record.as_ref()).await
        }
        // Other machines would stop at the invalid line, too.
        (Step::Store, ..) if sides.ignore.is_invalid_locally => Ok(Outcome::Synchronized),
        (Step::Store, Some(local), remote) => {
            sides.store(path, local, remote, record.as_ref()).await
        }
        (Step::DeleteHere, Some(local), remote) if context.remove => {
            sides.delete_local(path, local, remote.is_some()).await
        }
        (Step::DeleteThere, local, Some(remote)) if context.remove => {
            sides.delete_remote(path, local, remote).await
        }
        (Step::DeleteHere | Step::DeleteThere, ..) => {
            Ok(Outcome::Remove { here: step == Step::DeleteHere, file: was_file(record) })
        }
        (Step::Conflict, Some(local), _) => sides.conflict(path, &local).await,
        _ => Err(StepError::Changed),
    }
}

fn was_file(record: Option<Record>) -> bool {
    record.is_some_and(|record| record.stored.state.thing != EntryContent::Directory)
}

impl Sides {
    /// Records the local entry as the synchronized state.
    pub fn record_synchronized(
        &self,
        path: &[u8],
        here: &LocalEntry,
        there: &RemoteState,
        kept: SyncedAttrs,
    ) -> Result<(), StepError> {
        let state = State { thing: here.state.thing.clone(), kept };
        let stored = RemoteState { state, ..*there };
        // Only the ctime reveals a change of extended attributes. Clear it to force a comparison.
        let same = here.state.kept.xattrs == kept.xattrs;
        let ctime = if same { here.stamp.ctime } else { Timestamp::default() };
        let record = Record { stored, stamp: Stamp { ctime, ..here.stamp } };
        let mut journal = self.journal.lock();
        let Skipped { mode, mtime } = journal.skipped(path);
        // While a change of the mode is pending, it is still measured against the skipped one.
        let is_settled = here.state.kept.mode == kept.mode;
        let mode = if is_settled { Some(here.mode).filter(|it| *it != kept.mode) } else { mode };
        let mtime = mtime.filter(|mtime| *mtime == here.stamp.mtime);
        journal.set_skipped(path, Skipped { mode, mtime })?;
        Ok(journal.set(path, Some(record))?)
    }

    async fn conflict(&self, path: &[u8], here: &LocalEntry) -> Result<Outcome, StepError> {
        self.conflicts.resolve(path, &here.location).await.map(Outcome::Copied)
    }

    /// The server omits the entries of a directory that this user cannot list.
    async fn check_listable(&self, path: &[u8]) -> Result<(), StepError> {
        let has_records = self.journal.lock().below(path).next().is_some();
        match has_records || self.remote.client.can_list(&self.remote.place(path)).await? {
            true => Ok(()),
            false => {
                Err(StepError::Refused(Refusal::Rule("no permission to list it on the server")))
            }
        }
    }

    /// Deletes the local entry. `other`: the server has a different entry with that name.
    async fn delete_local(
        &self,
        path: &[u8],
        here: LocalEntry,
        other: bool,
    ) -> Result<Outcome, StepError> {
        // If the whole remote directory is missing, its files were not deleted by a user.
        self.remote.check_is_present().await?;
        if here.state.thing != EntryContent::Directory {
            self.replacer.remove_file(&here.location, path, &here.stamp)?;
        } else if let Err(error) = std::fs::remove_dir(here.location.at()) {
            let is_full = error.kind() == std::io::ErrorKind::DirectoryNotEmpty;
            return match is_full {
                true if other => self.conflict(path, &here).await,
                true if self.has_only_ignored(path)? || self.has_only_foreign(path) => {
                    self.journal.lock().set(path, None)?;
                    Ok(Outcome::Synchronized)
                }
                true if self.remote.is_blocked(path).await? => Err(StepError::Blocked),
                true => Err(StepError::NotEmpty),
                false => Err(error.into()),
            };
        } else {
            self.log.event(path, "directory deleted locally");
        }
        here.location.sync()?;
        self.journal.lock().set(path, None)?;
        Ok(Outcome::Again { last: false })
    }

    /// Deletes the server's entry.
    async fn delete_remote(
        &self,
        path: &[u8],
        here: Option<LocalEntry>,
        there: RemoteState,
    ) -> Result<Outcome, StepError> {
        if !self.root.is_present() {
            return Err(StepError::Changed);
        }
        self.guard.check_deletion(path)?;
        if there.state.thing == EntryContent::Directory {
            let entry = self.remote.lookup(path).await?.ok_or(StepError::Changed)?;
            if entry.attr.size > 0 {
                return self.handle_nonempty_remote(path, here).await;
            }
        }
        self.remote.client.remove(&self.remote.place(path), &there).await?;
        self.log.event(path, "deleted on the server");
        self.journal.lock().set(path, None)?;
        Ok(Outcome::Again { last: false })
    }

    /// Handles a non-empty server directory that is to be deleted. Synced entries are handled
    /// first, or stay if `here` is in their way. Ignored entries bring the directory back locally.
    async fn handle_nonempty_remote(
        &self,
        path: &[u8],
        here: Option<LocalEntry>,
    ) -> Result<Outcome, StepError> {
        let filter = Filter::default();
        let mut pages = self.remote.client.pages(&self.remote.place(path), filter);
        while let Some(page) = pages.next().await.map_err(|_| StepError::NotEmpty)? {
            let is_synced = |entry: &Entry| {
                let path = join(path, &entry.path);
                !self.ignore.has(&path, entry.attr.kind == Kind::Directory)
            };
            if page.entries.iter().any(is_synced) {
                return match here {
                    Some(here) => self.conflict(path, &here).await,
                    None if self.has_only_foreign(path) => break,
                    None if self.is_blocked_locally(path)? => Err(StepError::Blocked),
                    None => Err(StepError::NotEmpty),
                };
            }
        }
        self.journal.lock().set(path, None)?;
        Ok(Outcome::Again { last: false })
    }

    /// Whether a local ancestor of the path is not a directory.
    fn is_blocked_locally(&self, path: &[u8]) -> Result<bool, StepError> {
        for above in above(path) {
            let meta = self.root.meta(above)?;
            if !meta.as_ref().is_some_and(std::fs::Metadata::is_dir) {
                return Ok(meta.is_some());
            }
        }
        Ok(false)
    }

    /// Whether a one-way sync leaves all entries of a directory, because it has not put them there.
    fn has_only_foreign(&self, path: &[u8]) -> bool {
        self.direction != Direction::Both && self.journal.lock().below(path).next().is_none()
    }

    /// Whether a local directory has entries, and each is ignored, special, or such a directory.
    pub fn has_only_ignored(&self, path: &[u8]) -> Result<bool, StepError> {
        use std::os::unix::ffi::OsStrExt;
        let mut left = vec![path.to_vec()];
        while let Some(path) = left.pop() {
            let (dir, mut is_empty) = (self.root.dir(&path)?, true);
            for entry in crate::local::fs::proc_path(&dir, ".".as_ref()).read_dir()? {
                let entry = entry?;
                is_empty = false;
                let path = join(&path, entry.file_name().as_bytes());
                match entry.file_type()? {
                    kind if self.ignore.has(&path, kind.is_dir()) => {}
                    kind if kind.is_dir() => left.push(path),
                    kind if kind.is_file() || kind.is_symlink() => return Ok(false),
                    _ => {}
                }
            }
            if is_empty {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Repeats a rename on the other side and records it. Neither path may have a step in flight.
    pub async fn rename(&self, from: &[u8], to: &[u8], follow: Follow) -> Result<(), StepError> {
        self.guard.check_local()?;
        match follow {
            Follow::There => {
                let renamed = self.remote.rename(from, to).await;
                match renamed.as_ref().map_err(|error| error.code) {
                    Err(Code::NotFound) => self.create_remote_ancestors(to).await?,
                    // Retrying would keep the ancestor waiting, since it is replaced last.
                    Err(Code::NotDirectory) if self.remote.is_blocked(to).await? => {
                        return Err(StepError::Blocked);
                    }
                    _ => {}
                }
                renamed?;
            }
            Follow::Here => {
                self.guard.check_server().await?;
                let Some(new) = self.root.locate(to)? else {
                    self.create_local_ancestors(to).await?;
                    return Err(StepError::Changed);
                };
                let old = self.root.locate(from)?.ok_or(StepError::Changed)?;
                rename_new(&old.at(), &new.at())?;
            }
            Follow::Neither => {}
        }
        for path in [from, to] {
            self.root.locate(path)?.map(|location| location.sync()).transpose()?;
        }
        Ok(self.journal.lock().rename(from, to)?)
    }
}
