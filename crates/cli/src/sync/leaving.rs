//! A local file that is replaced or deleted leaves in two steps. It first gets a private name
//! atomically. It then joins the kept files if it is unchanged, and becomes a conflict copy if not.
//! The journal records the private name beforehand, so a crash in between loses nothing.

use super::journal::Held;
use super::place::{Spot, Stamp, exchange, rename_new};
use super::retention::Limits;
use super::sides::Sides;
use super::trouble::Trouble;
use super::workdir::{self, TEMPORARY};
use crate::failure::Result as Done;
use crate::path::split;
use crate::text;
use dfs_core::Code;
use dfs_core::planted::{Fault, planted};
use std::io;
use std::path::Path;

/// The prefix of the private names.
const LEAVING: &str = "left-";
/// The path used for a file whose original path is unknown.
const LOST: &[u8] = b"recovered";
/// Maximum number of names to try for a conflict copy.
const ATTEMPTS: usize = 1000;

impl Sides {
    /// Installs a new file in place of `expected`, or of nothing. Fails with `Changed` otherwise.
    pub fn put_in(
        &self,
        new: &Path,
        spot: &Spot,
        path: &[u8],
        expected: Option<&Stamp>,
    ) -> Result<(), Trouble> {
        let Some(expected) = expected else { return Ok(rename_new(new, &spot.at())?) };
        if spot.meta()?.map(|meta| Stamp::of(&meta)) != Some(*expected) {
            return Err(Trouble::Changed);
        }
        let held = self.holding(path, expected, Some(Stamp::of(&new.symlink_metadata()?)))?;
        let own = self.root.own(&held.name);
        let exchanged = rename_new(new, &own).and_then(|()| exchange(&own, &spot.at()));
        let is_replaced = exchanged.is_ok() && self.is_as_held(&held)?;
        if exchanged.is_ok() && !is_replaced {
            // A program changed the file just before the exchange, so it gets its name back.
            exchange(&own, &spot.at())?;
        }
        self.release(&held)?;
        exchanged?;
        if is_replaced { Ok(()) } else { Err(Trouble::Changed) }
    }

    /// Removes a file or link. Fails with `Changed` if it does not match `expected`.
    pub fn take_out(&self, spot: &Spot, path: &[u8], expected: &Stamp) -> Result<(), Trouble> {
        let held = self.holding(path, expected, None)?;
        let own = self.root.own(&held.name);
        let moved = rename_new(&spot.at(), &own);
        let is_deleted = moved.is_ok() && self.is_as_held(&held)?;
        if moved.is_ok() && !is_deleted {
            // If the name is taken by now, the file becomes a conflict copy.
            let _ = rename_new(&own, &spot.at());
        }
        self.release(&held)?;
        moved?;
        if is_deleted { Ok(()) } else { Err(Trouble::Changed) }
    }

    fn holding(&self, path: &[u8], stamp: &Stamp, new: Option<Stamp>) -> Done<Held> {
        let name = format!("{LEAVING}{}", self.number());
        let held = Held { name, path: path.to_vec(), stamp: *stamp, new };
        self.journal().hold(&held)?;
        Ok(held)
    }

    fn is_as_held(&self, held: &Held) -> io::Result<bool> {
        let now = Stamp::of(&self.root.own(&held.name).symlink_metadata()?);
        Ok(now.is_same_content(&held.stamp))
    }

    /// Disposes of the file that has the private name.
    fn release(&self, held: &Held) -> Result<(), Trouble> {
        let own = self.root.own(&held.name);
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
        Ok(self.journal().let_go(&held.name)?)
    }

    /// Turns a kept file into a conflict copy if a program has written to it. Returns its path.
    pub fn rescue_late_write(&self, id: u64) -> Result<Option<Vec<u8>>, Trouble> {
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
    fn copy_from_work_directory(&self, from: &Path, path: &[u8]) -> Result<Vec<u8>, Trouble> {
        self.rename_to_copy(from, path).or_else(|_| self.rename_to_copy(from, split(path).1))
    }

    /// Renames a local entry to a conflict copy of `path`, and returns the new path.
    pub fn rename_to_copy(&self, from: &Path, path: &[u8]) -> Result<Vec<u8>, Trouble> {
        for attempt in 0..ATTEMPTS {
            let mut copy = self.copy_of(path, attempt);
            let spot = match self.root.spot(&copy)? {
                Some(spot) => spot,
                // Its directory is gone, so use the top directory.
                None => {
                    copy = split(&copy).1.to_vec();
                    self.root.spot(&copy)?.ok_or(Trouble::Changed)?
                }
            };
            match rename_new(from, &spot.at()) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error.into()),
                Ok(()) => {
                    let event = format!("conflict; the local version is now {}", text::safe(&copy));
                    self.log.event(path, &event);
                    return Ok(copy);
                }
            }
        }
        Err(Trouble::Changed)
    }

    /// Cleans up after a crash: finishes holds, removes partial downloads, and turns files with an
    /// unrecorded private name into conflict copies.
    pub fn clean(&self) -> Result<(), Trouble> {
        let held = self.journal().held()?;
        for held in &held {
            self.release(held)?;
        }
        for entry in self.root.own("").read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(TEMPORARY) {
                std::fs::remove_file(entry.path())?;
            } else if name.starts_with(LEAVING) {
                self.rename_to_copy(&entry.path(), LOST)?;
            }
        }
        Ok(())
    }

    /// Restores the names of server entries that an earlier release renamed in order to remove
    /// them.
    pub async fn bring_back(&self) -> Result<(), Trouble> {
        let aside = self.journal().aside()?;
        for (aside, path) in aside {
            let mut to = path.clone();
            for attempt in 0..ATTEMPTS {
                match self.client.move_aside(&self.place(&aside), &self.place(&to)).await {
                    Err(error) if error.code == Code::Exists => to = self.copy_of(&path, attempt),
                    Err(error) if error.code != Code::NotFound => return Err(error.into()),
                    _ => break,
                }
            }
            self.journal().end_aside(&aside)?;
        }
        Ok(())
    }
}
