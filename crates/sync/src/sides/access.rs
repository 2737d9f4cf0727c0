//! Write access to read-only files and directories, for users other than root.
//!
//! After a denied step, the owner's write permission is added, the step is repeated, and the mode
//! is restored. The journal records each such change first, so that it is undone after a crash.

use super::remote::Remote;
use crate::error::{Refusal, StepError};
use crate::local::fs::Root;
use crate::state::journal::{Journal, ModeChange};
use dfs_core::Code;
use dfs_core::sync::{Direction, SyncedAttrs, above};
use parking_lot::Mutex;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::sync::Arc;

/// The owner's write permission.
pub const OWNER_WRITE: u32 = 0o200;

/// The inode number, the mode with its special bits, and whether the entry is a directory.
type Inode = (u64, u32, bool);

/// Adds write permissions temporarily.
pub struct WriteAccess {
    pub(super) root: Arc<Root>,
    pub(super) remote: Arc<Remote>,
    pub(super) journal: Arc<Mutex<Journal>>,
    pub(super) direction: Direction,
    /// Held while modes are temporarily changed.
    pub mode_changes: tokio::sync::Mutex<()>,
}

impl WriteAccess {
    /// Runs a step on one path, or on the two paths of a rename, with the write access it needs.
    pub async fn run<T, F>(&self, paths: &[&[u8]], step: impl Fn() -> F) -> Result<T, StepError>
    where
        F: Future<Output = Result<T, StepError>>,
    {
        let mut result = Box::pin(step()).await;
        if is_denied_locally(&result).is_none() {
            return result;
        }
        let _exclusive = self.mode_changes.lock().await;
        // A step can be denied once on each side.
        for _ in 0..2 {
            let denied = is_denied_locally(&result);
            let Some(here) = denied.filter(|here| self.direction.may_change(*here)) else { break };
            match self.make_writable(paths, here).await {
                Ok(true) => result = Box::pin(step()).await,
                Ok(false) | Err(StepError::Refused(_)) => break,
                Err(error) => result = Err(error),
            }
        }
        self.restore_modes().await?;
        result
    }

    /// Returns whether any mode was changed.
    async fn make_writable(&self, paths: &[&[u8]], here: bool) -> Result<bool, StepError> {
        let mut has_changed = false;
        for path in paths {
            // The step may have to create the directories in between.
            for dir in above(path).collect::<Vec<_>>().into_iter().rev() {
                if let Some(inode) = self.inode(dir, here).await?.filter(|inode| inode.2) {
                    has_changed |= self.add_permission(&[dir], here, inode).await?;
                    break;
                }
            }
        }
        // Moving a directory writes its `..` entry. The server overwrites a file in place.
        let needs_itself =
            |inode: &Inode| if paths.len() > 1 { inode.2 } else { !here && !inode.2 };
        if let Some(inode) = self.inode(paths[0], here).await?.filter(needs_itself) {
            has_changed |= self.add_permission(paths, here, inode).await?;
        }
        Ok(has_changed)
    }

    /// `paths`: the current path of the inode, and the one that it may have after the step.
    async fn add_permission(
        &self,
        paths: &[&[u8]],
        is_local: bool,
        (ino, mode, _): Inode,
    ) -> Result<bool, StepError> {
        if mode & OWNER_WRITE != 0 {
            return Ok(false);
        }
        for path in paths {
            let change = ModeChange { path: path.to_vec(), is_local, ino, mode };
            self.journal.lock().add_mode_change(&change)?;
        }
        self.chmod(paths[0], is_local, mode, mode | OWNER_WRITE).await?;
        Ok(true)
    }

    /// Undoes the recorded mode changes. The caller excludes concurrent changes.
    pub async fn restore_modes(&self) -> Result<(), StepError> {
        let changes = self.journal.lock().mode_changes()?;
        for change in changes {
            let ModeChange { ref path, is_local, ino, mode } = change;
            let restore = async {
                match self.inode(path, is_local).await? {
                    Some((found, now, _)) if (found, now) == (ino, mode | OWNER_WRITE) => {
                        self.chmod(path, is_local, now, mode).await
                    }
                    _ => Ok(()),
                }
            };
            match restore.await {
                Ok(()) | Err(StepError::Changed | StepError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
            self.journal.lock().remove_mode_change(&change)?;
        }
        Ok(())
    }

    async fn inode(&self, path: &[u8], here: bool) -> Result<Option<Inode>, StepError> {
        if here {
            let meta = self.root.meta(path)?;
            return Ok(meta.map(|meta| (meta.ino(), meta.mode() & 0o7777, meta.is_dir())));
        }
        let attr = self.remote.lookup(path).await?.map(|entry| entry.attr);
        Ok(attr.map(|attr| (attr.ino.0, attr.mode, attr.kind == dfs_core::attr::Kind::Directory)))
    }

    async fn chmod(&self, path: &[u8], here: bool, from: u32, to: u32) -> Result<(), StepError> {
        if here {
            let dir = self.root.dir(path)?;
            let own = crate::local::fs::proc_path(&dir, "".as_ref());
            return Ok(std::fs::set_permissions(own, Permissions::from_mode(to))?);
        }
        let kept = |mode| SyncedAttrs { mode, ..SyncedAttrs::default() };
        Ok(self.remote.client.change(&self.remote.place(path), kept(from), kept(to)).await?)
    }
}

/// If access was denied: whether that happened locally.
fn is_denied_locally<T>(result: &Result<T, StepError>) -> Option<bool> {
    match result {
        Err(StepError::Refused(Refusal::Server(error))) if error.code == Code::AccessDenied => {
            Some(false)
        }
        Err(StepError::Refused(Refusal::System(error))) => {
            (error.kind() == std::io::ErrorKind::PermissionDenied).then_some(true)
        }
        _ => None,
    }
}
