//! Eviction: executes the plans of [`dfs_core::cache`]. Pinned files are exempt; their list is
//! stored in the cache directory.

use super::{Cache, Files, WorkingFile, disk, io_error};
use crate::clock::{Clock, SystemClock};
use dfs_core::cache::pins::{Pins, TooLarge};
use dfs_core::cache::{self, Entry, Parts, Plan, bytes_to_free};
use dfs_core::{Code, FsError, Ino, Result};
use nix::sys::statvfs::statvfs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum number of plans per request. A plan may free slightly less disk space than estimated.
const ROUNDS: usize = 3;
/// Space on the cache's file system reserved for the index, journals and other programs.
const DISK_RESERVE: u64 = 1024 * 1024;

/// Up to 1/`GRANT_PART` of the measured free space, capped at `GRANT_MAX` bytes, is granted before
/// the next measurement.
const GRANT_PART: u64 = 8;
const GRANT_MAX: u64 = 64 * 1024 * 1024;

/// The result of a request for cache space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomOutcome {
    /// Whether enough space is available now.
    pub ok: bool,
    /// Files to commit, because (nearly) all remaining data is unsaved. If there is no space and
    /// nothing to commit, the request fails with `NoSpace`.
    pub flush: Vec<Ino>,
}

/// A measurement of the space for cache files, in bytes.
#[derive(Clone, Copy, Debug)]
struct Space {
    /// Current usage.
    used: u64,
    /// Target maximum, which leaves the reserve free.
    soft_limit: u64,
    /// Hard maximum.
    most: u64,
}

impl Cache {
    /// Evicts clean data in LRU order until `bytes` more fit below the limit and on the cache's
    /// file system. Call it before a write or fill. Space is not reserved: concurrent writers may
    /// exceed the limit by the amount they write, and other programs may fill the disk until the
    /// next measurement, at most a second later. The reserve is used when nothing is left to evict.
    ///
    /// Errors: those of the cache's file system.
    pub fn make_room(&self, bytes: u64) -> Result<RoomOutcome> {
        let mut flush = Vec::new();
        if self.has_room(bytes) {
            return Ok(RoomOutcome { ok: true, flush });
        }
        for _ in 0..ROUNDS {
            let Space { used, soft_limit, .. } = self.space()?;
            let target = bytes_to_free(used, bytes, soft_limit);
            if target == 0 && used.saturating_add(bytes) <= soft_limit {
                let left = (soft_limit - used - bytes) / GRANT_PART;
                self.free_budget.store(left.min(GRANT_MAX), Ordering::Relaxed);
                return Ok(RoomOutcome { ok: true, flush });
            }
            let plan = self.evict(target)?;
            flush.clone_from(&plan.flush);
            if plan.drop.is_empty() && plan.punch.is_empty() {
                break;
            }
        }
        let Space { used, most, .. } = self.space()?;
        Ok(RoomOutcome { ok: used.saturating_add(bytes) <= most, flush })
    }

    /// Takes `bytes` from the recently measured free space, if enough is left. Otherwise call
    /// [`make_room`](Cache::make_room), which measures again.
    pub fn has_room(&self, bytes: u64) -> bool {
        let take = |free_budget: u64| free_budget.checked_sub(bytes);
        self.free_budget.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// Discards the free space measurement, since another program may have filled the disk.
    pub(super) fn discard_free_space(&self) {
        self.free_budget.store(0, Ordering::Relaxed);
    }

    /// Like [`make_room`](Cache::make_room), for use after a write failed with `NoSpace`: evicts
    /// `bytes` of clean data regardless of the reported free space.
    pub fn force_room(&self, bytes: u64) -> Result<RoomOutcome> {
        self.discard_free_space();
        let plan = self.evict(bytes)?;
        Ok(RoomOutcome { ok: plan.freed >= bytes, flush: plan.flush })
    }

    /// Whether a large part of the size limit was recently evicted to make room.
    pub(crate) fn is_too_small(&self) -> bool {
        self.files.lock().turnover.is_high(SystemClock.now(), self.limit)
    }

    fn evict(&self, target: u64) -> Result<Plan> {
        let mut files = self.files.lock();
        let reclaimed: u64 = files.warm.values().map(|file| file.reconcile()).sum();
        let target = target.saturating_sub(reclaimed);
        let mut first = self.plan_around_read_ahead(&files, target);
        self.execute_plan(&mut files, &first)?;
        let left = target.saturating_sub(first.freed);
        let plan = cache::plan(files.coldest_first(), |ino| self.parts(&files, ino), left);
        self.execute_plan(&mut files, &plan)?;
        files.turnover.record(SystemClock.now(), first.freed + plan.freed);
        first.drop.extend(plan.drop);
        first.punch.extend(plan.punch);
        Ok(Plan { flush: plan.flush, freed: reclaimed + first.freed + plan.freed, ..first })
    }

    /// Plans the eviction of unpinned clean data that no sequential reader is about to read. The
    /// plan is empty if no range is reserved.
    fn plan_around_read_ahead(&self, files: &Files, target: u64) -> Plan {
        let reserved = self.read_ahead.reserved_ranges();
        if reserved.is_empty() {
            return Plan::default();
        }
        let parts = |ino| {
            let mut parts = self.parts(files, ino);
            if let Some(reserved) = reserved.get(&ino) {
                parts.clean = parts.clean.iter().flat_map(|range| reserved.gaps(*range)).collect();
            }
            parts
        };
        cache::plan(files.coldest_first().filter(|file| !file.pinned), parts, target)
    }

    fn space(&self) -> Result<Space> {
        let root = self.shared.directory.root();
        let totals =
            || statvfs(root).map_err(|e| disk::io_error("get the free space of", root, &e.into()));
        let fs = self.shared.retry_if_lost(totals)?;
        let free = fs.blocks_available() * fs.fragment_size();
        let used = self.shared.used.load(Ordering::Relaxed);
        let most = self.limit.min(used.saturating_add(free));
        let soft_limit = self.limit.min(used.saturating_add(free.saturating_sub(DISK_RESERVE)));
        Ok(Space { used, soft_limit, most })
    }

    /// The evictable parts of a file.
    fn parts(&self, files: &Files, ino: Ino) -> Parts {
        if let Some(file) = files.warm.get(&ino) {
            let (clean, read_at) = file.clean_parts();
            let is_used = Arc::strong_count(file) > 1;
            return Parts { clean, read_at: if is_used { read_at } else { 0 } };
        }
        let entry = files.entries.peek(&ino).filter(|entry| !entry.passthrough);
        let map = entry.and_then(|entry| self.shared.known(ino, entry.ver, entry.size));
        Parts { clean: map.map_or_else(Vec::new, |(map, _)| map.clean()), read_at: 0 }
    }

    fn execute_plan(&self, files: &mut Files, plan: &Plan) -> Result<()> {
        for &ino in &plan.drop {
            if let Some(entry) = files.entries.peek(&ino).copied() {
                self.drop_file(files, ino, entry)?;
            }
        }
        for &(ino, range) in &plan.punch {
            if let Some(entry) = files.entries.peek(&ino).copied() {
                self.warm_up(files, ino, entry)?.evict(range)?;
            }
        }
        Ok(())
    }

    /// Atomically unpins `unpin` and pins `pin` (with sizes), in memory and on disk. Neither
    /// present nor later data of a pinned file is evicted.
    ///
    /// Errors: `NoSpace` if pinned files would exceed their limit; those of the cache's file
    /// system.
    pub fn change_pins(&self, pin: &[(Ino, u64)], unpin: &[Ino]) -> Result<()> {
        let mut files = self.files.lock();
        let mut pins = files.pins.clone();
        for ino in unpin {
            pins.remove(*ino);
        }
        pins.add(pin, self.limit).map_err(|TooLarge { wanted, most }| {
            let text = format!(
                "pinned files would take {} MiB, but the limit for this cache is {} MiB",
                wanted.div_ceil(1 << 20),
                most >> 20
            );
            FsError::new(Code::NoSpace, text)
        })?;
        if pins != files.pins {
            disk::replace(&self.shared.directory.pins(), pins.to_text().as_bytes())?;
            files.pins = pins;
        }
        Ok(())
    }

    /// Evicts the clean data of a file unless it is pinned. Returns the number of bytes freed.
    pub fn evict_clean(&self, ino: Ino) -> Result<u64> {
        let mut files = self.files.lock();
        let entry = files.entries.peek(&ino).map(|entry| files.for_plan(ino, entry));
        let Some(entry) = entry.filter(|entry| !entry.pinned) else { return Ok(0) };
        let parts = |ino| Parts { read_at: 0, ..self.parts(&files, ino) };
        let plan = cache::plan(std::iter::once(entry), parts, u64::MAX);
        self.execute_plan(&mut files, &plan)?;
        Ok(plan.freed)
    }
}

impl Files {
    fn coldest_first(&self) -> impl Iterator<Item = Entry> + Clone {
        self.entries.iter().rev().map(|(&ino, entry)| self.for_plan(ino, entry))
    }

    /// Describes a file for the eviction planner in [`dfs_core::cache`].
    fn for_plan(&self, ino: Ino, entry: &super::Entry) -> Entry {
        let warm = self.warm.get(&ino);
        let is_used =
            |file: &Arc<WorkingFile>| Arc::strong_count(file) > 1 || file.expects_stores();
        Entry {
            ino,
            bytes: warm.map_or(entry.disk, |file| file.disk_bytes()),
            dirty_bytes: warm.map_or(0, |file| file.dirty_bytes()),
            open: entry.open || warm.is_some_and(is_used),
            pinned: self.pins.has(ino),
        }
    }
}

/// Reads the stored list of pins.
pub(super) fn read_pins(path: &Path) -> Result<Pins> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Pins::from_text(&text)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Pins::default()),
        Err(e) => Err(io_error("read", path, &e)),
    }
}
