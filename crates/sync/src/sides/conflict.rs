//! Conflict copies: of two versions that both must stay, one gets a new name.

use super::{Local, Sides};
use crate::error::StepError;
use crate::local::fs::rename_new;
use crate::step::Outcome;
use dfs_core::Code;
use dfs_paths::path::split;
use dfs_paths::text;
use std::io;
use std::path::Path;

/// Maximum number of names to try for a conflict copy.
pub const ATTEMPTS: usize = 1000;

impl Sides {
    /// Renames the local entry to make room for the server's, or the reverse if the local directory
    /// must not change.
    pub async fn conflict(&self, path: &[u8], here: &Local) -> Result<Outcome, StepError> {
        if self.direction.may_change(true) {
            return Ok(Outcome::Copied(self.rename_to_copy(&here.location.at(), path)?));
        }
        for attempt in 0..ATTEMPTS {
            let copy = self.copy_of(path, attempt);
            let (from, to) = (self.remote_path(path), self.remote_path(&copy));
            match self.client.rename_no_replace(&from, &to).await {
                Err(error) if error.code == Code::Exists => continue,
                renamed => renamed?,
            }
            let event = format!("conflict; the server's version is now {}", text::safe(&copy));
            self.log.event(path, &event);
            self.journal().set(path, None)?;
            return Ok(Outcome::Copied(copy));
        }
        Err(StepError::Changed)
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
}
