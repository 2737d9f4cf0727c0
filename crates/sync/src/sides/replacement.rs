//! A local file that is replaced or deleted leaves in two steps. It first gets a private name
//! atomically. It then joins the kept files if it is unchanged, and becomes a conflict copy if not.
//! The journal records the private name beforehand, so a crash in between loses nothing.

use super::conflict::{Conflicts, make_private};
use crate::error::StepError;
use crate::local::fs::{Location, Root, Stamp, exchange, rename_new};
use crate::local::retention::{Limits, Retention};
use crate::local::workdir::{self, TEMPORARY, UniqueNumbers};
use crate::state::journal::{Journal, Replacement};
use crate::state::log::Log;
use dfs_core::planted::{Fault, planted};
use dfs_paths::failure::Failure;
use dfs_paths::path::split;
use parking_lot::Mutex;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The prefix of the private names.
const PRIVATE_PREFIX: &str = "left-";
/// The path used for a file whose original path is unknown.
const LOST: &[u8] = b"recovered";

/// Replaces and removes local files, and keeps their old versions.
pub struct Replacer {
    pub(super) root: Arc<Root>,
    pub(super) journal: Arc<Mutex<Journal>>,
    pub(super) log: Log,
    pub(super) numbers: Arc<UniqueNumbers>,
    pub(super) conflicts: Conflicts,
    pub retention: Mutex<Retention>,
}

impl Replacer {
    /// Installs a new file in place of `expected`, or of nothing. Fails with `Changed` otherwise.
    pub fn install_file(
        &self,
        new: &Path,
        location: &Location,
        path: &[u8],
        expected: Option<&Stamp>,
    ) -> Result<(), StepError> {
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
    ) -> Result<Replacement, Failure> {
        let name = format!("{PRIVATE_PREFIX}{}", self.numbers.next());
        let held = Replacement { name, path: path.to_vec(), stamp: *stamp, new };
        self.journal.lock().begin_replacement(&held)?;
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
                let id = self.keep(&own, &held.path, reason, held.stamp)?;
                self.log.event(&held.path, &format!("{reason} locally; kept as @{id}"));
            }
            // The download that was meant to replace it.
            Ok(now) if held.new.is_some_and(|new| now.is_same_content(&new)) => {
                std::fs::remove_file(&own)?;
            }
            Ok(_) => drop(self.copy_from_work_directory(&own, &held.path)?),
        }
        Ok(self.journal.lock().end_replacement(&held.name)?)
    }

    /// Adds a file to the kept ones, and returns its ID. A restored copy is a new file to the
    /// server, so only its mode can carry a restriction.
    pub fn keep(
        &self,
        from: &Path,
        path: &[u8],
        reason: &str,
        stamp: Stamp,
    ) -> Result<u64, StepError> {
        // The mode of a file with another name belongs to that name too.
        if self.journal.lock().is_restricted(path)? && from.symlink_metadata()?.nlink() == 1 {
            make_private(from)?;
        }
        Ok(self.retention.lock().add(from, path, reason, stamp)?)
    }

    /// Turns a kept file into a conflict copy if a program has written to it. Returns its path.
    pub fn rescue_late_write(&self, id: u64) -> Result<Option<Vec<u8>>, StepError> {
        let mut retention = self.retention.lock();
        if !retention.was_written(id) || planted(Fault::SyncLateWriteLost) {
            return Ok(None);
        }
        let copy = self.copy_from_work_directory(&retention.at(id), &retention.files[&id].path)?;
        retention.forget(id);
        Ok(Some(copy))
    }

    /// Removes the kept files that exceed the limits.
    pub fn expire(&self, limits: Limits) {
        let expired = self.retention.lock().expire(limits);
        match expired {
            Ok(early) => early.iter().for_each(|file| {
                self.log.event(&file.path, "kept version removed to stay within --keep-size");
            }),
            Err(error) => self.log.warn(&workdir::failure(&self.root, &error)),
        }
    }

    /// Uses the top directory if the former one is read-only or otherwise unusable.
    fn copy_from_work_directory(&self, from: &Path, path: &[u8]) -> Result<Vec<u8>, StepError> {
        let copy_of = |path| self.conflicts.rename_to_copy(from, path);
        if self.journal.lock().get(path).is_none() {
            make_private(from)?;
        }
        copy_of(path).or_else(|_| {
            make_private(from)?;
            copy_of(split(path).1)
        })
    }

    /// Cleans up after a crash: finishes holds, removes partial downloads, and turns files with an
    /// unrecorded private name into conflict copies.
    pub fn clean(&self) -> Result<(), StepError> {
        let held = self.journal.lock().replacements()?;
        for held in &held {
            self.release(held)?;
        }
        for entry in self.root.work_path("").read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(TEMPORARY) {
                std::fs::remove_file(entry.path())?;
            } else if name.starts_with(PRIVATE_PREFIX) {
                make_private(&entry.path())?;
                self.conflicts.rename_to_copy(&entry.path(), LOST)?;
            }
        }
        Ok(())
    }
}
