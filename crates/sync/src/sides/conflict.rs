//! Conflict copies: of two versions that both must stay, one gets a new name.

use super::remote::Remote;
use crate::error::StepError;
use crate::host::Host;
use crate::local::fs::{CONFLICT, Location, Root, now, rename_new, with_suffix};
use crate::state::journal::{Journal, Skipped};
use crate::state::log::Log;
use dfs_core::Code;
use dfs_core::sync::Direction;
use dfs_paths::path::split;
use dfs_paths::text;
use parking_lot::Mutex;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

/// Maximum number of names to try for a conflict copy.
const ATTEMPTS: usize = 1000;

/// Closes a file to other users, because the permissions that protected it are unknown.
pub(super) fn make_private(file: &Path) -> io::Result<()> {
    let meta = file.symlink_metadata()?;
    let private = Permissions::from_mode(meta.permissions().mode() & 0o700);
    if meta.is_file() { std::fs::set_permissions(file, private) } else { Ok(()) }
}

/// Creates conflict copies.
#[derive(Clone)]
pub struct Conflicts {
    pub(super) root: Arc<Root>,
    pub(super) remote: Arc<Remote>,
    pub(super) journal: Arc<Mutex<Journal>>,
    pub(super) direction: Direction,
    pub(super) host: Arc<dyn Host>,
    pub(super) log: Log,
}

impl Conflicts {
    /// Renames the local entry to make room for the server's, or the reverse if the local directory
    /// must not change. Returns the path of the copy.
    pub async fn resolve(&self, path: &[u8], here: &Location) -> Result<Vec<u8>, StepError> {
        if self.direction.may_change(true) {
            return self.rename_to_copy(&here.at(), path);
        }
        for attempt in 0..ATTEMPTS {
            let copy = self.copy_of(path, attempt);
            match self.remote.rename(path, &copy).await {
                Err(error) if error.code == Code::Exists => continue,
                renamed => renamed?,
            }
            let event = format!("conflict; the server's version is now {}", text::safe(&copy));
            self.log.event(path, &event);
            self.journal.lock().set(path, None)?;
            return Ok(copy);
        }
        Err(StepError::Changed)
    }

    /// A path for a conflict copy that has no record.
    pub fn unrecorded_copy_of(&self, path: &[u8]) -> Result<Vec<u8>, StepError> {
        let is_free = |copy: &Vec<u8>| self.journal.lock().get(copy).is_none();
        let copy = (0..ATTEMPTS).map(|attempt| self.copy_of(path, attempt)).find(is_free);
        copy.ok_or(StepError::Changed)
    }

    /// Renames a server directory to `copy`. Its records move along, so the local deletions and
    /// renames of its entries still apply to them. Neither tree may have a step in flight.
    pub async fn move_remote_aside(&self, path: &[u8], copy: &[u8]) -> Result<(), StepError> {
        self.remote.rename(path, copy).await?;
        let event = format!("replaced; the server's directory is now {}", text::safe(copy));
        self.log.event(path, &event);
        Ok(self.journal.lock().rename(path, copy)?)
    }

    /// Renames a local entry to a conflict copy of `path`, and returns the new path.
    pub fn rename_to_copy(&self, from: &Path, path: &[u8]) -> Result<Vec<u8>, StepError> {
        for attempt in 0..ATTEMPTS {
            let mut copy = self.copy_of(path, attempt);
            let location = match self.root.locate(&copy)? {
                Some(location) => location,
                // Its directory is gone, so use the top directory.
                None => {
                    copy = split(&copy).1.to_vec();
                    self.root.locate(&copy)?.ok_or(StepError::Changed)?
                }
            };
            if location.meta()?.is_some() {
                continue;
            }
            let original = self.journal.lock().original(path)?;
            self.journal.lock().set_original(&copy, original.as_ref())?;
            let mode = self.journal.lock().skipped(path).mode;
            let mode = mode.filter(|_| split(&copy).0 == split(path).0);
            self.journal.lock().set_skipped(&copy, Skipped { mode, mtime: None })?;
            if split(&copy).0 != split(path).0 {
                make_private(from)?;
            }
            match rename_new(from, &location.at()) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error.into()),
                Ok(()) => {
                    let event = format!("conflict; the local version is now {}", text::safe(&copy));
                    self.log.event(path, &event);
                    return Ok(copy);
                }
            }
        }
        Err(StepError::Changed)
    }

    /// Restores the names of server entries that an earlier release renamed in order to remove
    /// them.
    pub async fn undo_legacy_removals(&self) -> Result<(), StepError> {
        let aside = self.journal.lock().legacy_removals()?;
        for (aside, path) in aside {
            let mut to = path.clone();
            for attempt in 0..ATTEMPTS {
                match self.remote.rename(&aside, &to).await {
                    Err(error) if error.code == Code::Exists => to = self.copy_of(&path, attempt),
                    Err(error) if error.code != Code::NotFound => return Err(error.into()),
                    _ => break,
                }
            }
            self.journal.lock().end_legacy_removal(&aside)?;
        }
        Ok(())
    }

    /// The path of a conflict copy, in the same directory.
    fn copy_of(&self, path: &[u8], attempt: usize) -> Vec<u8> {
        let time = now().to_string();
        let time: String = time.chars().take(19).filter(char::is_ascii_alphanumeric).collect();
        let mut end = [CONFLICT, self.host.name().as_bytes(), b"-", time.as_bytes()].concat();
        if attempt > 0 {
            end.extend(format!("-{}", attempt + 1).bytes());
        }
        with_suffix(path, &end)
    }
}
