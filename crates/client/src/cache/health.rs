//! Coping with the loss of the cache directory or the failure of its disk.
//!
//! A failed operation only raises a suspicion; [`Cache::check_directory`] decides. A directory
//! that was removed is recreated, with the unsaved work that is still reachable through open
//! files. While the directory cannot be written, reads bypass the cache and writes fail.

use super::monitor::Health;
use super::working::Shared;
use super::{Cache, disk};
use dfs_core::{Code, Result};
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Cache {
    /// The result of the last check.
    pub fn health(&self) -> Health {
        self.shared.monitor.health.lock().clone()
    }

    /// Calls `listener` whenever the directory was recreated. It must not use the cache's health.
    pub fn on_recreated(&self, listener: impl Fn() + Send + 'static) {
        self.shared.monitor.listeners.lock().push(Box::new(listener));
    }

    /// Checks that the directory can be written, and recreates what is missing in it.
    pub fn check_directory(&self) -> Health {
        let _one = self.persisting.lock();
        let monitor = &self.shared.monitor;
        let was_suspect = monitor.suspect.swap(false, Ordering::Relaxed);
        let before = self.health();
        let is_lost = monitor.lost.swap(false, Ordering::Relaxed) || !self.is_intact();
        let restored = match is_lost || was_suspect || before.failure.is_some() {
            true => self.restore(),
            false => self.shared.directory.probe().map(|()| false),
        };
        let health = match restored {
            Ok(relocated) if relocated || is_lost => {
                monitor.listeners.lock().iter().for_each(|listener| listener());
                tracing::warn!("the cache directory was lost and has been recreated");
                Health { failure: None, recreated: Some(Instant::now()) }
            }
            Ok(_) => Health { failure: None, ..before },
            // A full disk is handled by eviction.
            Err(error) if error.code == Code::NoSpace => before,
            Err(error) => {
                if before.failure.is_none() {
                    tracing::error!(%error, "cache unusable: reads bypass it, writes fail");
                }
                Health { failure: Some(error), ..before }
            }
        };
        *monitor.health.lock() = health.clone();
        health
    }

    /// Checks the directory if there is a reason. `saved` is the result of writing the index.
    pub(super) fn check_if_suspect(&self, saved: &Result<bool>) {
        let is_due = match saved {
            Ok(wrote) => *wrote && !self.is_intact() || self.health().failure.is_some(),
            Err(_) => true,
        };
        if is_due || self.shared.monitor.suspect.load(Ordering::Relaxed) {
            self.check_directory();
        }
    }

    fn is_intact(&self) -> bool {
        self.shared.directory.is_intact() && self.shared.index.is_at_its_path()
    }

    /// Recreates what is missing. Returns whether a working file or journal was missing.
    fn restore(&self) -> Result<bool> {
        let Shared { directory, index, slots, spares, .. } = &*self.shared;
        directory.recreate()?;
        directory.probe()?;
        let mut files = self.files.lock();
        if !index.is_at_its_path() {
            index.recreate(directory)?;
            let cold = files.entries.iter().filter(|(ino, _)| !files.warm.contains_key(ino));
            for (ino, entry) in cold.map(|(ino, entry)| (*ino, *entry)).collect::<Vec<_>>() {
                self.drop_file(&mut files, ino, entry)?;
            }
            files.warm.values().for_each(|file| file.row_not_saved());
            disk::replace(&directory.pins(), files.pins.to_text().as_bytes())?;
        }
        slots.disable_unless_at(&directory.slots());
        let mut relocated = false;
        for (ino, file) in &files.warm {
            relocated |= file.relocate().unwrap_or_else(|error| {
                tracing::error!(%ino, %error, "cannot move unsaved work to the new cache");
                false
            });
        }
        spares.clear();
        Ok(relocated)
    }
}
