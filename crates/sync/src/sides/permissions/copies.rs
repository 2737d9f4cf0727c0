//! Keeps each side from admitting users that the other side excludes; see [`CopySource`].
//!
//! The two modes of a path may therefore differ. The journal records the server's mode as the
//! synchronized one, and the local mode as skipped.

use super::{LocalEntry, Permissions};
use crate::error::{Refusal, StepError};
use crate::local::fs::Location;
use crate::state::journal::{Record, Skipped};
use dfs_core::attr::Attr;
use dfs_core::copy::CopyGroup;
use dfs_core::new_inode::Original;
use dfs_core::sync::{RemoteState, Step, SyncedAttrs};
use dfs_core::time::Timestamp;
use dfs_paths::copy_source::{CopySource, local_permissions};
use dfs_paths::failure::Failure;
use dfs_paths::local;
use dfs_paths::path::split;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

/// Read permission for the group and for others.
const READ_BY_OTHERS: u32 = 0o044;
const GROUP_SEARCH: u32 = 0o010;
const OTHERS_SEARCH: u32 = 0o001;

/// The limits that a local entry sets for its copy on the server, and its mode.
pub fn local_source(location: &Location) -> Result<(CopySource, u32), StepError> {
    let meta = location.meta()?.ok_or(StepError::Changed)?;
    Ok((CopySource::local(&location.at(), &meta)?, meta.mode() & 0o777))
}

impl Permissions {
    /// The limits that a server entry with these permissions sets for its local copy.
    pub fn source(&self, original: Original) -> Result<CopySource, StepError> {
        if original.treats_all_alike() {
            return Ok(CopySource::default());
        }
        Ok(CopySource::remote(original, self.journal.lock().original(b"")?.as_ref()))
    }

    /// The same for the server's entry `there`, which was just read.
    pub async fn remote_source(
        &self,
        path: &[u8],
        there: &RemoteState,
    ) -> Result<CopySource, StepError> {
        let is_replaced = self.journal.lock().is_replaced_by(path, there.ino);
        let original = match is_replaced {
            true => Some(Box::pin(self.remote.read(path)).await?.ok_or(StepError::Changed)?.1),
            false => self.journal.lock().original(path)?,
        };
        original.map_or(Ok(CopySource::default()), |original| self.source(original))
    }

    /// Notes that the mode `local` stands for the synchronized mode `agreed`.
    pub fn note_local_mode(&self, path: &[u8], local: u32, agreed: u32) -> Result<(), StepError> {
        let mut journal = self.journal.lock();
        let skipped = Skipped { mode: (local != agreed).then_some(local), ..journal.skipped(path) };
        Ok(journal.set_skipped(path, skipped)?)
    }

    /// Whether [`limit_local`](Permissions::limit_local) may have work for an entry without an ACL.
    pub fn may_need_local_limit(&self, path: &[u8], there: &Attr) -> bool {
        let Ok(source) = self.source(Original::of(there)) else { return true };
        source.has_own_readers()
            && self.direction.may_change(true)
            && self.journal.lock().skipped(path).mode.is_none()
            && there.mode & !source.permitted_for((local::user(), local::group()), None) != 0
    }

    /// Narrows the mode of a plain local entry whose server entry has its own readers, so that its
    /// local copies are not uploaded to further users. Returns whether it changed.
    pub async fn limit_local(
        &self,
        path: &[u8],
        here: &LocalEntry,
        there: &RemoteState,
    ) -> Result<bool, StepError> {
        let source = self.remote_source(path, there).await?;
        if !source.has_own_readers() || !local_source(&here.location)?.0.is_unrestricted() {
            return Ok(false);
        }
        let mode = here.mode & source.permitted_locally(&here.location.at())?;
        if mode == here.mode {
            return Ok(false);
        }
        self.note_local_mode(path, mode, there.state.kept.mode)?;
        let kept = SyncedAttrs { mode, mtime: here.stamp.mtime, ..here.state.kept };
        here.location.set_attrs(kept, None, &here.stamp)?;
        Ok(true)
    }

    /// Closes the local top directory to the users that the remote one excludes, because its files
    /// may rely on that. Only the directory's owner can, so a failure is a warning.
    pub fn limit_local_top(&self) -> Result<(), StepError> {
        let original = self.journal.lock().original(b"")?;
        let Some(original) = original.filter(|_| self.direction.may_change(true)) else {
            return Ok(());
        };
        let (top, remote_mode) = (self.root.at(".".as_ref()), original.mode);
        let permitted = remote_mode & self.source(original)?.permitted_locally(&top)?;
        let withheld = match (permitted & GROUP_SEARCH, permitted & OTHERS_SEARCH) {
            (0, _) => 0o077,
            (_, 0) => 0o007,
            _ => 0,
        };
        let mode = top.metadata()?.mode() & 0o7777;
        if mode & withheld & (GROUP_SEARCH | OTHERS_SEARCH) == 0 {
            return Ok(());
        }
        match std::fs::set_permissions(&top, PermissionsExt::from_mode(mode & !withheld)) {
            Ok(()) => self.log.event(b".", "closed to the users that the server excludes"),
            Err(error) => {
                let subject = "the local directory is more open than the remote one";
                self.log.warn(&Failure::of_system(subject, &error));
            }
        }
        Ok(())
    }

    /// Sets the mode of the server's entry, if `step` would otherwise admit users that the local
    /// entry excludes. Returns that mode, which the caller must record.
    pub async fn limit_remote(
        &self,
        path: &[u8],
        (here, there, record): (&LocalEntry, &RemoteState, Option<&Record>),
        step: Step,
    ) -> Result<Option<u32>, StepError> {
        let (before, has) = (record.map(|it| it.stored.state.kept), there.state.kept);
        let (uploads, wanted) = match step {
            Step::Keep(kept) => (false, kept.mode),
            _ => (step == Step::Store, SyncedAttrs::merged(before, here.state.kept, has).mode),
        };
        // Sync clears the recorded time when it changes the entry itself.
        let unchanged = [here.stamp.ctime, Timestamp::default()];
        let has_changed = record.is_some_and(|it| !unchanged.contains(&it.stamp.ctime));
        if !(uploads || has_changed || wanted != has.mode) {
            return Ok(None);
        }
        let (source, mut withheld) = (local_source(&here.location)?.0, 0);
        if !source.is_unrestricted() {
            let meta = here.location.meta()?.ok_or(StepError::Changed)?;
            // A group or an ACL from the local directory says nothing about the existing readers.
            let limited = match self.has_chosen_readers(path, &meta)? {
                true => wanted,
                false => wanted & !has.mode,
            };
            let original = self.journal.lock().original(path)?;
            let group = original.as_ref().map_or(CopyGroup::Unknown, |it| CopyGroup::Id(it.gid));
            let permitted = source.permitted(group, original.and_then(|it| it.acl).as_ref());
            withheld = limited & here.mode & !permitted;
        }
        let mode = wanted & !withheld;
        if withheld == 0 && !(uploads && has.mode & !mode & READ_BY_OTHERS != 0) {
            return Ok(None);
        }
        if !self.change_remote(path, there, (has, SyncedAttrs { mode, ..has })).await? {
            return match uploads && withheld & has.mode & READ_BY_OTHERS != 0 {
                true => Err(StepError::Refused(Refusal::Rule(
                    "not uploaded: another user's file on the server admits users that its group \
                     or ACL excludes",
                ))),
                false => Ok(None),
            };
        }
        self.note_local_mode(path, here.mode, mode)?;
        Ok(Some(mode))
    }

    /// Whether a local entry has a group or an ACL that its directory has not given to it.
    pub fn has_chosen_readers(&self, path: &[u8], meta: &Metadata) -> io::Result<bool> {
        let Some(location) = self.root.locate(path)? else { return Ok(false) };
        if CopySource::local(&location.at(), meta)?.is_unrestricted() {
            return Ok(false);
        }
        let dir = self.root.dir(split(path).0)?;
        let at = crate::local::fs::proc_path(&dir, ".".as_ref());
        let dir = local_permissions(&at, &dir.metadata()?)?;
        Ok(local_permissions(&location.at(), meta)?.has_own_readers(&dir))
    }

    /// The mode for a new server entry, given the synchronized `mode` of the local one. The flag
    /// tells whether the local entry is plain.
    pub(super) async fn mode_of_upload(
        &self,
        path: &[u8],
        mut mode: u32,
        original: Option<&Original>,
    ) -> Result<(u32, bool), StepError> {
        let (source, local) = local_source(&self.root.locate(path)?.ok_or(StepError::Changed)?)?;
        let permitted = match original {
            Some(original) => {
                // The local entry only lacks the permissions that its download has withheld.
                if self.journal.lock().skipped(path).mode == Some(local) {
                    mode |= original.mode & 0o077;
                }
                source.permitted(CopyGroup::Id(original.gid), original.acl.as_ref())
            }
            None => {
                let place = self.remote.place(path);
                source.permitted_remotely(&self.remote.client, &place, None).await?
            }
        };
        if local & !permitted != 0 {
            mode &= permitted;
            self.note_local_mode(path, local, mode)?;
        }
        Ok((mode, source.is_unrestricted()))
    }

    /// Notes that a local entry, which comes from `original`, has the mode of its download.
    pub(super) fn note_withheld(&self, path: &[u8], original: Original) -> Result<(), StepError> {
        let location = self.root.locate(path)?.ok_or(StepError::Changed)?;
        let (local, mode) = (local_source(&location)?.1, original.mode & 0o777);
        let permitted = self.source(original)?.permitted_locally(&location.at())?;
        match local != mode && local == mode & permitted {
            true => self.note_local_mode(path, local, mode),
            false => Ok(()),
        }
    }
}
