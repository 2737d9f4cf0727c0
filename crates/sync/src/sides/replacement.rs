//! A local file that is replaced or deleted leaves in two steps. It first gets a private name
//! atomically. It then joins the kept files if it is unchanged, and becomes a conflict copy if not.
//! The journal records the private name beforehand, so a crash in between loses nothing.

use super::Sides;
use super::conflict::ATTEMPTS;
use crate::error::StepError;
use crate::local::fs::{Location, Stamp, exchange, rename_new};
use crate::local::retention::Limits;
use crate::local::workdir::{self, TEMPORARY};
use crate::state::journal::Replacement;
use dfs_core::Code;
use dfs_core::planted::{Fault, planted};
use dfs_paths::failure::Result as Done;
use dfs_paths::path::split;
use std::io;
use std::path::Path;

/// The prefix of the private names.
const PRIVATE_PREFIX: &str = "left-";
/// The path used for a file whose original path is unknown.
const LOST: &[u8] = b"recovered";

impl Sides {
    /// Installs a new file in place of `expected`, or of nothing. Fails with `Changed` otherwise.
    pub fn install_file(
        &self,
        new: &Path,
        location: &Location,
        path: &[u8],
        expected: Option<&Stamp>,
    ) -> Result<(), StepError> {
        dfs_paths::copy_access::prepare_for(new, &location.at())?;
        let Some(expected) = expected else { return Ok(rename_new(new, &location.at())?) };
        if location.meta()?.map(|meta| Stamp::of(&meta)) != Some(*expected) {
            return Err(StepError::Changed);
        }
        let held =
            self.begin_replacement(path, expected, Some(Stamp::of(&new.symlink_metadata()?)))?;
        let own = self.root.work_path(&held.name);
        let exchanged = rename_new(new, &own).and_then(|()| exchange(&own, &location.at()));
        let is_replaced = exchanged.is_ok() && self.is_as_recorded(&held)?;
        if exchanged.is_ok() && !is_replaced {
            // A program changed the file just before the exchange, so it gets its name back.
            exchange(&own, &location.at())?;
        }
        self.release(&held)?;
        exchanged?;
        if is_replaced { Ok(()) } else { Err(StepError::Changed) }
    }

    /// Removes a file or link. Fails with `Changed` if it does not match `expected`.
    pub fn remove_file(
        &self,
        location: &Location,
        path: &[u8],
        expected: &Stamp,
    ) -> Result<(), StepError> {
        let held = self.begin_replacement(path, expected, None)?;
        let own = self.root.work_path(&held.name);
        let moved = rename_new(&location.at(), &own);
        let is_deleted = moved.is_ok() && self.is_as_recorded(&held)?;
        if moved.is_ok() && !is_deleted {
            // If the name is taken by now, the file becomes a conflict copy.
            let _ = rename_new(&own, &location.at());
        }
        self.release(&held)?;
        moved?;
        if is_deleted { Ok(()) } else { Err(StepError::Changed) }
    }

    fn begin_replacement(
        &self,
        path: &[u8],
        stamp: &Stamp,
        new: Option<Stamp>,
    ) -> Done<Replacement> {
        let name = format!("{PRIVATE_PREFIX}{}", self.number());
        let held = Replacement { name, path: path.to_vec(), stamp: *stamp, new };
        self.journal().begin_replacement(&held)?;
        Ok(held)
    }

    fn is_as_recorded(&self, held: &Replacement) -> io::Result<bool> {
        let now = Stamp::of(&self.root.work_path(&held.name).symlink_metadata()?);
        Ok(now.is_same_content(&held.stamp))
    }

    /// Disposes of the file that has the private name.
    fn release(&self, held: &Replacement) -> Result<(), StepError> {
        let own = self.root.work_path(&held.name);
        match own.symlink_metadata().map(|meta| Stamp::of(&meta)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
            Ok(now) if now.is_same_content(&held.stamp) => {
                let reason = if held.new.is_some() { "replaced" } else { "deleted" };
                let id = self.retention().add(&own, &held.path, reason, held.stamp)?;
                self.log.event(&held.path, &format!("{reason} locally; kept as @{id}"));
            }
            // The download that was meant to replace it.
            Ok(now) if held.new.is_some_and(|new| now.is_same_content(&new)) => {
                std::fs::remove_file(&own)?;
            }
            Ok(_) => drop(self.copy_from_work_directory(&own, &held.path)?),
        }
        Ok(self.journal().end_replacement(&held.name)?)
    }

    /// Turns a kept file into a conflict copy if a program has written to it. Returns its path.
    pub fn rescue_late_write(&self, id: u64) -> Result<Option<Vec<u8>>, StepError> {
        let mut retention = self.retention();
        if !retention.was_written(id) || planted(Fault::SyncLateWriteLost) {
            return Ok(None);
        }
        let copy = self.copy_from_work_directory(&retention.at(id), &retention.files[&id].path)?;
        retention.forget(id);
        Ok(Some(copy))
    }

    /// Removes the kept files that exceed the limits.
    pub fn expire(&self, limits: Limits) {
        let expired = self.retention().expire(limits);
        match expired {
            Ok(early) => early.iter().for_each(|file| {
                self.log.event(&file.path, "kept version removed to stay within --keep-size");
            }),
            Err(error) => self.log.warn(&workdir::failure(&self.root, &error)),
        }
    }

    /// Uses the top directory if the former one is read-only or otherwise unusable.
    fn copy_from_work_directory(&self, from: &Path, path: &[u8]) -> Result<Vec<u8>, StepError> {
        self.rename_to_copy(from, path).or_else(|_| self.rename_to_copy(from, split(path).1))
    }

    /// Cleans up after a crash: finishes holds, removes partial downloads, and turns files with an
    /// unrecorded private name into conflict copies.
    pub fn clean(&self) -> Result<(), StepError> {
        let held = self.journal().replacements()?;
        for held in &held {
            self.release(held)?;
        }
        for entry in self.root.work_path("").read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(TEMPORARY) {
                std::fs::remove_file(entry.path())?;
            } else if name.starts_with(PRIVATE_PREFIX) {
                self.rename_to_copy(&entry.path(), LOST)?;
            }
        }
        Ok(())
    }

    /// Restores the names of server entries that an earlier release renamed in order to remove
    /// them.
    pub async fn undo_legacy_removals(&self) -> Result<(), StepError> {
        let aside = self.journal().legacy_removals()?;
        for (aside, path) in aside {
            let mut to = path.clone();
            for attempt in 0..ATTEMPTS {
                match self
                    .client
                    .rename_no_replace(&self.remote_path(&aside), &self.remote_path(&to))
                    .await
                {
                    Err(error) if error.code == Code::Exists => to = self.copy_of(&path, attempt),
                    Err(error) if error.code != Code::NotFound => return Err(error.into()),
                    _ => break,
                }
            }
            self.journal().end_legacy_removal(&aside)?;
        }
        Ok(())
    }
}
