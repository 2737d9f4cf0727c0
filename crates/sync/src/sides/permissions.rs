//! Gives entries on the server the permissions that the user's system calls would give them there.
//!
//! The local copy has neither the group nor the ACL of the server's file. Whenever its data goes
//! into a new inode, that inode takes them from the journal's [`Original`].

mod copies;

pub use copies::local_source;

use super::LocalEntry;
use super::remote::Remote;
use crate::error::StepError;
use crate::local::fs::{Location, OWNER_ACCESS, Root, creation_time};
use crate::state::journal::{Journal, Record, Skipped};
use crate::state::log::Log;
use dfs_core::Code;
use dfs_core::attr::{Attr, Kind, NewMode, S_ISGID, S_ISVTX};
use dfs_core::new_inode::Original;
use dfs_core::sync::{Direction, EntryContent, Inodes, RemoteState, SyncedAttrs, above};
use dfs_core::time::Timestamp;
use dfs_paths::client::Entry;
use dfs_paths::path::split;
use dfs_paths::transfer::omission::Omission;
use dfs_paths::{copy_access, local};
use parking_lot::Mutex;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// Decides and sets the permissions of the server's entries.
pub struct Permissions {
    root: Arc<Root>,
    remote: Arc<Remote>,
    journal: Arc<Mutex<Journal>>,
    direction: Direction,
    log: Log,
}

/// How to create an entry on the server.
pub struct Creation {
    /// The mode that it is to have.
    mode: u32,
    /// The local entry is plain, so that a default ACL may replace the umask.
    is_plain: bool,
    original: Option<Original>,
}

impl Creation {
    /// The mode to request.
    pub fn initial_mode(&self) -> u32 {
        let derived = self.original.as_ref().map(|original| original.initial_mode(self.mode));
        derived.unwrap_or_else(|| match self.is_plain {
            true => local::requested_mode(self.mode),
            false => self.mode,
        })
    }
}

impl Permissions {
    pub fn new(
        root: Arc<Root>,
        remote: Arc<Remote>,
        journal: Arc<Mutex<Journal>>,
        direction: Direction,
        log: Log,
    ) -> Permissions {
        Permissions { root, remote, journal, direction, log }
    }

    /// Reads the server's entry, and remembers its permissions.
    pub async fn read_remote(&self, path: &[u8]) -> Result<Option<RemoteState>, StepError> {
        let Some((there, original)) = self.remote.read(path).await? else { return Ok(None) };
        self.journal.lock().observe(path, there.ino, &original)?;
        Ok(Some(there))
    }

    /// Plans the creation of an entry whose local one has this mode, and notes it in the journal.
    pub async fn creation(
        &self,
        path: &[u8],
        mode: u32,
        is_dir: bool,
    ) -> Result<Creation, StepError> {
        let original = self.journal.lock().original(path)?;
        let original = original.filter(|it| it.is_directory == is_dir && !it.is_public());
        let (mode, is_plain) = Box::pin(self.mode_of_upload(path, mode, original.as_ref())).await?;
        if original.is_some() {
            self.journal.lock().begin_creation(path)?;
        }
        Ok(Creation { mode, is_plain, original })
    }

    /// Completes a creation that was interrupted, if the entry still has its initial mode. Returns
    /// whether there was one.
    pub async fn resume_creation(&self, path: &[u8]) -> Result<bool, StepError> {
        let Some(original) = self.journal.lock().unfinished_creation(path)? else {
            return Ok(false);
        };
        if let Some((local, made)) = self.root.meta(path)?.zip(self.remote.lookup(path).await?) {
            let mode = local.mode() & 0o777 | if local.is_dir() { OWNER_ACCESS } else { 0 };
            let (mode, _) = self.mode_of_upload(path, mode, Some(&original)).await?;
            let is_initial = (made.attr.kind == Kind::Directory) == original.is_directory
                && made.attr.mode & 0o077 & !original.initial_mode(mode) == 0;
            if is_initial {
                match self.remote.client.derive_permissions(&made.attr, &original, mode).await {
                    // Another user has created this entry.
                    Err(error) if error.code == Code::NotPermitted => {}
                    derived => derived?,
                }
            }
        }
        self.journal.lock().end_creation(path)?;
        Ok(true)
    }

    /// Applies the default ACL of the server's directory to a local entry that a program has
    /// created in place of another, as if the local directory had that ACL. Returns whether it
    /// changed.
    pub fn apply_default_acl(
        &self,
        path: &[u8],
        here: &LocalEntry,
        record: Option<&Record>,
    ) -> Result<bool, StepError> {
        let requested = NewMode::unpack(local::requested_mode(here.mode));
        let is_recorded = record.is_some_and(|it| [0, here.stamp.ino].contains(&it.stamp.ino));
        if is_recorded || requested.umask == 0 || !self.direction.may_change(true) {
            return Ok(false);
        }
        let journal = self.journal.lock();
        let former = match record {
            Some(record) => Some(record.stored.state.kept.mode),
            None => journal.original(path)?.map(|original| original.mode & 0o777),
        };
        let is_new = former.is_some_and(|mode| mode != here.state.kept.mode)
            && journal.paths_of(Inodes { here: Some(here.stamp.ino), there: None })?.is_empty();
        let dir = if is_new { journal.original(split(path).0)? } else { None };
        drop(journal);
        let mode = dir.and_then(|dir| dir.inherited_mode(requested)).filter(|it| *it != here.mode);
        let Some(mode) = mode else { return Ok(false) };
        let kept = SyncedAttrs { mode, mtime: here.stamp.mtime, ..here.state.kept };
        here.location.set_attrs(kept, None, &here.stamp)?;
        Ok(true)
    }

    /// Handles a server directory that has replaced the recorded one. If that one had other
    /// permissions, the local changes of its files must not get those of the new one.
    pub async fn note_replaced_directory(&self, path: &[u8]) -> Result<(), StepError> {
        let Some(old) = self.replaced_restriction(path).await? else { return Ok(()) };
        Ok(self.journal.lock().close_below(path, &old)?)
    }

    /// Does the same for a recorded entry that has changed locally, and that the server now has as
    /// `there`. Its step can come before the server has reported a replaced directory above it.
    pub async fn note_replaced_ancestor(
        &self,
        path: &[u8],
        there: Option<&RemoteState>,
    ) -> Result<(), StepError> {
        let is_recorded = there.is_some_and(|it| !self.journal.lock().is_replaced_by(path, it.ino));
        if is_recorded || !self.direction.may_change(false) {
            return Ok(());
        }
        for dir in above(path) {
            if let Some(old) = self.replaced_restriction(dir).await? {
                return Ok(self.journal.lock().close_entry(path, &old)?);
            }
        }
        Ok(())
    }

    /// The restricting permissions of a recorded directory, if the server has replaced it by one
    /// with others.
    async fn replaced_restriction(&self, dir: &[u8]) -> Result<Option<Original>, StepError> {
        let Some(old) = self.journal.lock().original(dir)?.filter(|old| !old.is_public()) else {
            return Ok(None);
        };
        let Some((there, new)) = self.remote.read(dir).await? else { return Ok(None) };
        let is_replaced = new.is_directory && self.journal.lock().is_replaced_by(dir, there.ino);
        Ok((is_replaced && self.differs(dir, &new)?).then_some(old))
    }

    /// Gives a new entry the group and the ACLs of its original, if it has one.
    pub async fn complete_creation(
        &self,
        path: &[u8],
        Creation { mode, original, .. }: Creation,
        made: Entry,
    ) -> Result<Entry, StepError> {
        let Some(original) = original else { return Ok(made) };
        Box::pin(self.remote.client.derive_permissions(&made.attr, &original, mode)).await?;
        self.journal.lock().end_creation(path)?;
        let now = self.remote.lookup(path).await?.filter(|now| now.attr.ino == made.attr.ino);
        let Attr { mode, has_xattrs, .. } = now.ok_or(StepError::Changed)?.attr;
        Ok(Entry { attr: Attr { mode, has_xattrs, ..made.attr }, ..made })
    }

    /// Creates a directory on the server that its owner can fill.
    pub async fn create_remote_dir(
        &self,
        path: &[u8],
        mode: u32,
    ) -> Result<dfs_core::Result<Entry>, StepError> {
        self.adopt_original(path).await?;
        let creation = self.creation(path, mode | OWNER_ACCESS, true).await?;
        Ok(match self.remote.make_dir(path, creation.initial_mode()).await {
            Ok(made) => Ok(self.complete_creation(path, creation, made).await?),
            failed => failed,
        })
    }

    /// The mode to record for a new entry that got the mode `made` instead of `sent`, as a default
    /// ACL can cause. The server's mode stays: the local entry takes it in the next step or, if it
    /// must not change or that mode is skipped, keeps its mode `local`.
    pub fn mode_to_record(
        &self,
        path: &[u8],
        local: u32,
        (sent, made): (u32, u32),
    ) -> Result<u32, StepError> {
        if self.journal.lock().skipped(path).mode == Some(local) {
            return Ok(made);
        }
        if made == sent || self.direction.may_change(true) {
            return Ok(sent);
        }
        self.journal.lock().set_skipped(path, Skipped { mode: Some(local), mtime: None })?;
        Ok(made)
    }

    /// If a local entry is a synchronized one under a new name, it takes that one's permissions
    /// along. Returns whether they differ from those last seen at `path`.
    pub async fn adopt_original(&self, path: &[u8]) -> Result<bool, StepError> {
        let Some(original) = self.original_of(path).await? else { return Ok(false) };
        let differs = self.differs(path, &original)?;
        self.journal.lock().set_original(path, Some(&original))?;
        self.note_withheld(path, original)?;
        Ok(differs)
    }

    /// Whether the local directory was moved here, and the server's one would admit other users to
    /// its entries.
    pub async fn is_wrong_directory(&self, path: &[u8]) -> Result<bool, StepError> {
        self.original_of(path).await?.map_or(Ok(false), |moved| self.differs(path, &moved))
    }

    fn differs(&self, path: &[u8], moved: &Original) -> Result<bool, StepError> {
        let admits = |it: &Original| (it.gid, it.mode & 0o044, it.acl.clone());
        Ok(self.journal.lock().original(path)?.is_none_or(|it| admits(&it) != admits(moved)))
    }

    /// The restricting permissions of a local entry under its former name, unless it is recorded as
    /// `path`.
    async fn original_of(&self, path: &[u8]) -> Result<Option<Original>, StepError> {
        let Some(meta) = self.root.meta(path)?.filter(|meta| !meta.is_symlink()) else {
            return Ok(None);
        };
        let ino = meta.ino();
        let mut paths = self.journal.lock().paths_of(Inodes { here: Some(ino), there: None })?;
        let is_same = |ctime: Timestamp| is_same_inode(&meta, ino, ctime);
        paths.retain(|it| self.journal.lock().get(it).is_some_and(|it| is_same(it.stamp.ctime)));
        if paths.iter().any(|former| former == path) {
            return Ok(None);
        }
        let former = paths.first();
        let observe = async |former| {
            let there = self.read_remote(former).await?;
            Box::pin(self.note_replaced_ancestor(former, there.as_ref())).await
        };
        let recorded = match former {
            Some(former) => match observe(former).await {
                // After a refusal, the permissions that were seen last apply.
                Ok(()) | Err(StepError::Refused(_)) => self.journal.lock().original(former)?,
                Err(error) => return Err(error),
            },
            None => None,
        };
        // A concurrent step may already have given the former name to another file.
        let known = self.journal.lock().departed(ino)?.filter(|it| is_same(it.ctime));
        let known = known.filter(|it| former.is_none_or(|former| *former == it.path));
        let original = known.map_or(recorded, |it| it.original);
        Ok(original.filter(|it| it.is_directory == meta.is_dir() && !it.is_public()))
    }

    /// Changes the mode and the time of the server's entry `there` from `from` to `to`. Returns
    /// false if it belongs to another user. A directory keeps its set-group-ID and sticky bits.
    pub async fn change_remote(
        &self,
        path: &[u8],
        there: &RemoteState,
        (mut from, mut to): (SyncedAttrs, SyncedAttrs),
    ) -> Result<bool, StepError> {
        if there.state.thing == EntryContent::Directory && from.mode != to.mode {
            let found = self.remote.lookup(path).await?.ok_or(StepError::Changed)?;
            let special = found.attr.mode & (S_ISGID | S_ISVTX);
            (from.mode, to.mode) = (from.mode | special, to.mode | special);
        }
        match self.remote.client.change(&self.remote.place(path), from, to).await {
            Err(error) if error.code == Code::NotPermitted => Ok(false),
            changed => Ok(changed.map(|()| true)?),
        }
    }

    /// Gives up the parts of `wanted` that the server's entry lacks. Returns the attributes to
    /// record in place of `before`.
    pub fn skip_attrs(
        &self,
        path: &[u8],
        here: &LocalEntry,
        (before, wanted, there): (SyncedAttrs, SyncedAttrs, SyncedAttrs),
    ) -> Result<SyncedAttrs, StepError> {
        let (mut skipped, mut agreed) = (self.journal.lock().skipped(path), before);
        if wanted.mode != there.mode {
            (skipped.mode, agreed.mode) = (Some(here.mode), there.mode);
        }
        if wanted.mtime != there.mtime {
            (skipped.mtime, agreed.mtime) = (Some(here.stamp.mtime), there.mtime);
        }
        self.journal.lock().set_skipped(path, skipped)?;
        self.log.omit(path, Omission::OwnerOnly);
        Ok(agreed)
    }

    /// Reports what the new copy of a local entry lacks.
    pub fn report_local_omissions(&self, path: &[u8], location: &Location) {
        let Ok(Some(meta)) = location.meta() else { return };
        if copy_access::has_acl(&location.at(), meta.is_dir()) {
            self.log.omit(path, Omission::Acl);
        }
        if !meta.is_dir() && meta.nlink() > 1 {
            self.log.omit(path, Omission::HardLink);
        }
    }

    /// Reports an ACL of the server's entry, which its new local copy lacks.
    pub fn report_remote_acl(&self, path: &[u8]) -> Result<(), StepError> {
        let original = self.journal.lock().original(path)?;
        if original.is_some_and(|it| it.acl.is_some() || it.default_acl.is_some()) {
            self.log.omit(path, Omission::Acl);
        }
        Ok(())
    }
}

/// Whether a local entry is the recorded inode, and has not merely reused its number.
fn is_same_inode(meta: &Metadata, ino: u64, ctime: Timestamp) -> bool {
    meta.ino() == ino && (ctime == Timestamp::default() || creation_time(meta) <= Some(ctime))
}
