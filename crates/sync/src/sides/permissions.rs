//! Gives entries on the server the permissions that the user's system calls would give them there.
//!
//! The local copy has neither the group nor the ACL of the server's file. Whenever its data goes
//! into a new inode, that inode takes them from the journal's [`Original`].

use super::LocalEntry;
use super::remote::Remote;
use crate::error::StepError;
use crate::local::fs::{Location, OWNER_ACCESS, Root, Stamp, creation_time};
use crate::state::journal::{Journal, Record, Skipped};
use crate::state::log::Log;
use dfs_core::Code;
use dfs_core::attr::{Attr, S_ISGID, S_ISVTX};
use dfs_core::new_inode::Original;
use dfs_core::sync::{Direction, EntryContent, Inodes, RemoteState, SyncedAttrs};
use dfs_core::time::Timestamp;
use dfs_paths::client::Entry;
use dfs_paths::transfer::omission::Omission;
use dfs_paths::{copy_access, local};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// The number of files whose permissions are remembered without a record.
const DEPARTED_MAX: usize = 10_000;

/// Decides and sets the permissions of the server's entries.
pub struct Permissions {
    root: Arc<Root>,
    remote: Arc<Remote>,
    journal: Arc<Mutex<Journal>>,
    direction: Direction,
    log: Log,
    /// By local inode number.
    departed: Mutex<BTreeMap<u64, Departed>>,
}

/// A synchronized local file or directory that is no longer at its path.
struct Departed {
    path: Vec<u8>,
    /// Its status change time when it was recorded.
    ctime: Timestamp,
    /// Its permissions on the server, unless it was a public file.
    original: Option<Original>,
}

/// How to create an entry on the server.
pub struct Creation {
    /// The mode of the local entry.
    mode: u32,
    original: Option<Original>,
}

impl Creation {
    /// The mode to request.
    pub fn initial_mode(&self) -> u32 {
        let derived = self.original.as_ref().map(|original| original.initial_mode(self.mode));
        derived.unwrap_or_else(|| local::requested_mode(self.mode))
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
        Permissions { root, remote, journal, direction, log, departed: Mutex::default() }
    }

    /// Reads the server's entry, and remembers its permissions.
    pub async fn read_remote(&self, path: &[u8]) -> Result<Option<RemoteState>, StepError> {
        let Some((there, original)) = self.remote.read(path).await? else { return Ok(None) };
        self.journal.lock().observe(path, there.ino, &original)?;
        Ok(Some(there))
    }

    /// Plans the creation of an entry whose local one has this mode.
    pub fn creation(&self, path: &[u8], mode: u32, is_dir: bool) -> Result<Creation, StepError> {
        let original = self.journal.lock().original(path)?;
        Ok(Creation {
            mode,
            original: original.filter(|it| it.is_directory == is_dir && !it.is_public()),
        })
    }

    /// Gives a new entry the group and the ACLs of its original, if it has one.
    pub async fn complete_creation(
        &self,
        path: &[u8],
        Creation { mode, original }: Creation,
        made: Entry,
    ) -> dfs_core::Result<Entry> {
        let Some(original) = original else { return Ok(made) };
        Box::pin(self.remote.client.derive_permissions(&made.attr, &original, mode)).await?;
        let now = self.remote.lookup(path).await?.filter(|now| now.attr.ino == made.attr.ino);
        let Attr { mode, has_xattrs, .. } = now.ok_or(Code::Stale)?.attr;
        Ok(Entry { attr: Attr { mode, has_xattrs, ..made.attr }, ..made })
    }

    /// Creates a directory on the server that its owner can fill.
    pub async fn create_remote_dir(
        &self,
        path: &[u8],
        mode: u32,
    ) -> Result<dfs_core::Result<Entry>, StepError> {
        self.adopt_original(path).await?;
        let creation = self.creation(path, mode | OWNER_ACCESS, true)?;
        Ok(match self.remote.make_dir(path, creation.initial_mode()).await {
            Ok(made) => self.complete_creation(path, creation, made).await,
            failed => failed,
        })
    }

    /// The mode to record for a new entry that got the mode `made` instead of `sent`, as a default
    /// ACL can cause. The server's mode stays: the local entry takes it in the next step or, if it
    /// must not change, keeps its mode `local`.
    pub fn mode_to_record(
        &self,
        path: &[u8],
        local: u32,
        (sent, made): (u32, u32),
    ) -> Result<u32, StepError> {
        if made == sent || self.direction.may_change(true) {
            return Ok(sent);
        }
        self.journal.lock().set_skipped(path, Skipped { mode: Some(local), mtime: None })?;
        Ok(made)
    }

    /// Remembers the permissions of a recorded entry that has left `path`, because it may turn up
    /// under another name after its record is gone.
    pub fn note_departure(
        &self,
        path: &[u8],
        record: &Record,
        here: Option<&LocalEntry>,
    ) -> Result<(), StepError> {
        let Stamp { ino, ctime, .. } = record.stamp;
        if here.is_some_and(|here| here.stamp.ino == ino) {
            return Ok(());
        }
        let original = self.journal.lock().original(path)?;
        let mut departed = self.departed.lock();
        if departed.get(&ino).is_none_or(|known| (&known.path[..], known.ctime) != (path, ctime)) {
            if departed.len() >= DEPARTED_MAX {
                departed.pop_first();
            }
            departed.insert(ino, Departed { path: path.to_vec(), ctime, original });
        }
        Ok(())
    }

    /// If a local entry is a synchronized one under a new name, it takes that one's permissions
    /// along. Returns whether they differ from those last seen at `path`.
    pub async fn adopt_original(&self, path: &[u8]) -> Result<bool, StepError> {
        let Some(original) = self.original_of(path).await? else { return Ok(false) };
        let differs = self.differs(path, &original)?;
        self.journal.lock().set_original(path, Some(&original))?;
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
        // An entry that was created after its record has only reused the inode number.
        let created = creation_time(&meta);
        let is_same = |ctime: Timestamp| ctime == Timestamp::default() || created <= Some(ctime);
        paths.retain(|it| self.journal.lock().get(it).is_some_and(|it| is_same(it.stamp.ctime)));
        if paths.iter().any(|former| former == path) {
            return Ok(None);
        }
        let former = paths.first();
        let recorded = match former {
            Some(former) => match self.read_remote(former).await {
                // After a refusal, the permissions that were seen last apply.
                Ok(_) | Err(StepError::Refused(_)) => self.journal.lock().original(former)?,
                Err(error) => return Err(error),
            },
            None => None,
        };
        // A concurrent step may already have given the former name to another file.
        let departed = self.departed.lock();
        let known = departed.get(&ino).filter(|it| is_same(it.ctime));
        let known = known.filter(|it| former.is_none_or(|former| *former == it.path));
        let original = known.map_or(recorded, |it| it.original.clone());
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
