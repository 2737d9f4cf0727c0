//! Objects that are out of service but still on disk: `DIR/quarantine/INO.BORN.N@SECONDS`.
//!
//! `SECONDS` is the time since 1970 at which the object was quarantined. Objects move by rename, so
//! each is in exactly one place after a crash.

use super::read::SealedObject;
use super::{ObjectStore, create_directory, found, name};
use crate::disk;
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

const QUARANTINE: &str = "quarantine";

/// A quarantined object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuarantineEntry {
    /// The object.
    pub name: ObjectName,
    /// When it was quarantined, in seconds since 1970.
    pub since_s: i64,
    /// The size of its file.
    pub bytes: u64,
}

impl QuarantineEntry {
    /// The time in quarantine; zero if the clock has gone back.
    pub fn age(&self, now_s: i64) -> Duration {
        Duration::from_secs(u64::try_from(now_s.saturating_sub(self.since_s)).unwrap_or(0))
    }
}

/// A number of objects and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Objects.
    pub objects: u64,
    /// Bytes.
    pub bytes: u64,
}

impl Totals {
    /// Counts one more object.
    pub fn add(&mut self, bytes: u64) {
        self.objects += 1;
        self.bytes += bytes;
    }
}

impl ObjectStore {
    /// Takes an object out of service, if it exists.
    pub fn quarantine(&self, name: ObjectName, now_s: i64) -> Result<()> {
        let mut totals = self.inner.quarantine.lock();
        *totals = None;
        create_directory(&self.inner.dir.join(QUARANTINE))?;
        let moved = fs::rename(self.path_of(name), self.quarantine_path(name, now_s));
        found(moved, "quarantine", name).map(drop)
    }

    /// Returns an object to service, durably; false if it is not in quarantine. It replaces an
    /// object of the same name only if that is corrupt and this one is intact, and is deleted if
    /// that is intact.
    pub fn restore(&self, name: ObjectName, since_s: i64) -> Result<bool> {
        let (from, leaf) = (self.quarantine_path(name, since_s), name::leaf(name.ino));
        if self.file_len(name)?.is_some() {
            if self.verify(name).is_ok() {
                return self.purge(name, since_s);
            }
            if SealedObject::open(&from, name).and_then(|sealed| sealed.verify()).is_err() {
                return Ok(false);
            }
        }
        self.ensure_leaf(leaf)?;
        let mut totals = self.inner.quarantine.lock();
        *totals = None;
        let restored = found(fs::rename(from, self.path_of(name)), "restore", name)?;
        disk::sync_directory(&self.leaf_path(leaf)).map(|()| restored)
    }

    /// Deletes a quarantined object; false if it is not in quarantine.
    pub fn purge(&self, name: ObjectName, since_s: i64) -> Result<bool> {
        let mut totals = self.inner.quarantine.lock();
        *totals = None;
        found(fs::remove_file(self.quarantine_path(name, since_s)), "purge", name)
    }

    /// All quarantined objects, in order. Files with other names are left alone.
    pub fn quarantined(&self) -> Result<Vec<QuarantineEntry>> {
        let _stable = self.inner.quarantine.lock();
        self.read_quarantine()
    }

    /// The size of the quarantine. Cached until it changes.
    pub fn quarantine_totals(&self) -> Result<Totals> {
        let mut cached = self.inner.quarantine.lock();
        if let Some(totals) = *cached {
            return Ok(totals);
        }
        let mut totals = Totals::default();
        self.read_quarantine()?.iter().for_each(|entry| totals.add(entry.bytes));
        Ok(*cached.insert(totals))
    }

    fn read_quarantine(&self) -> Result<Vec<QuarantineEntry>> {
        let dir = self.inner.dir.join(QUARANTINE);
        let fail = |error| disk::failed(format_args!("list {}", dir.display()), &error);
        let items = match fs::read_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            items => items.map_err(fail)?,
        };
        let mut entries = Vec::new();
        for item in items {
            let item = item.map_err(fail)?;
            if let Some((name, since_s)) = item.file_name().to_str().and_then(parse) {
                let bytes = item.metadata().map_err(fail)?.len();
                entries.push(QuarantineEntry { name, since_s, bytes });
            }
        }
        entries.sort_unstable();
        Ok(entries)
    }

    fn quarantine_path(&self, name: ObjectName, since_s: i64) -> PathBuf {
        self.inner.dir.join(QUARANTINE).join(format!("{}@{since_s}", name::text(name)))
    }
}

fn parse(file_name: &str) -> Option<(ObjectName, i64)> {
    let (name, since_s) = file_name.split_once('@')?;
    Some((name::parse(name)?, since_s.parse().ok()?))
}
