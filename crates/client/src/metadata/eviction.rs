//! Keeps the metadata cache within its capacity (`docs/internals/design/client-cache.md`).
//!
//! A completely cached directory leaves together with the attributes of its entries, because one
//! listing restores both. Each batch is bounded, since it runs under the cache's lock.

use super::ReleasedPromises;
use super::cache::Cache;
use super::names::Entry;
use super::table::HeapSize;
use dfs_core::callback::Key as Promise;
use dfs_core::{BootTime, Ino};
use std::collections::BTreeSet;

/// Entries that one batch examines, unless the server demands more.
const BATCH: usize = 8192;
/// Removed inodes are released when there are this many.
pub(super) const REMOVED_MAX: usize = 4096;
/// The part of the capacity, and the most bytes, that stay of a cache whose promises were dropped.
const FORMER_PART: usize = 4;
const FORMER_MAX: usize = 32 << 20;

/// Returns true once when a batch is needed.
pub(super) fn request(cache: &mut Cache) -> bool {
    let is_due = !cache.upkeep.is_requested
        && (cache.size().exceeds(cache.capacity.limit())
            || cache.upkeep.removed.len() >= REMOVED_MAX
            || !cache.upkeep.crowded.is_empty()
            || is_former_too_large(cache));
    cache.upkeep.is_requested |= is_due;
    is_due
}

/// Runs one batch. The server has `demanded` that many promises back.
pub(super) fn run(cache: &mut Cache, now: BootTime, demanded: usize) -> ReleasedPromises {
    let mut batch = Batch { cache, now, demanded, steps: 0, out: ReleasedPromises::default() };
    batch.release_removed();
    batch.prune_crowded();
    batch.make_room();
    batch.shrink_former();
    let Batch { steps, mut out, .. } = batch;
    cache.upkeep.is_requested = false;
    if out.is_empty() && steps < BATCH {
        // Whatever is left has pending changes, and waits for the next periodic batch.
        request(cache);
    }
    // The names have not changed, and programs may be working below them.
    out.stale.entries.iter_mut().for_each(|entry| entry.lapsed = true);
    out
}

fn is_former_too_large(cache: &mut Cache) -> bool {
    let limit = FORMER_MAX.min(cache.capacity.bytes / FORMER_PART);
    cache.before.as_mut().is_some_and(|(nodes, dirs)| nodes.bytes() + dirs.bytes() > limit)
}

struct Batch<'a> {
    cache: &'a mut Cache,
    now: BootTime,
    /// Promises that the server still waits for.
    demanded: usize,
    /// Entries examined so far.
    steps: usize,
    out: ReleasedPromises,
}

impl Batch<'_> {
    fn release_removed(&mut self) {
        if self.cache.upkeep.removed.len() < REMOVED_MAX {
            return;
        }
        for ino in std::mem::take(&mut self.cache.upkeep.removed) {
            if self.cache.peek_attr(ino).is_none_or(|attr| attr.nlink == 0) {
                self.release_directory(ino);
                self.release_inode(ino);
            }
        }
    }

    fn prune_crowded(&mut self) {
        for dir in std::mem::take(&mut self.cache.upkeep.crowded) {
            let Some(known) = self.cache.dirs.peek_mut(&dir) else { continue };
            known.prune(self.now);
            let bytes = known.heap_bytes();
            if bytes > self.cache.capacity.directory_max() && self.release_directory(dir) {
                self.cache.upkeep.for_size.record(self.now, bytes as u64);
            }
        }
    }

    fn make_room(&mut self) {
        let (before, capacity) = (self.cache.size(), self.cache.capacity);
        if self.demanded == 0 && !before.exceeds(capacity.limit()) {
            return;
        }
        // An inode can be passed over for itself and for its directory before it leaves.
        for _ in 0..3 * before.promises {
            let has_work = self.steps < BATCH && self.cache.size().exceeds(capacity.target());
            if !has_work && self.demanded == 0 {
                break;
            }
            self.release_oldest();
        }
        let freed = before.bytes.saturating_sub(self.cache.size().bytes) as u64;
        match before.bytes > capacity.bytes {
            true => self.cache.upkeep.for_size.record(self.now, freed),
            false => self.cache.upkeep.for_server.record(self.now, freed),
        }
    }

    /// Releases the least recently used directory or inode, or passes over it.
    fn release_oldest(&mut self) {
        self.steps += 1;
        let (node, dir) = (self.cache.nodes.oldest(), self.cache.dirs.oldest());
        if let Some((_, dir)) = dir.filter(|dir| node.is_none_or(|node| *dir < node)) {
            if !self.release_directory(dir) {
                self.cache.dirs.promote(&dir);
            }
        } else if let Some((_, ino)) = node
            && (self.belongs_to_directory(ino) || !self.release_inode(ino))
        {
            self.cache.nodes.promote(&ino);
            self.cache.upkeep.passed_over += 1;
        }
    }

    /// Whether the inode is a cached directory, or an entry of a completely cached one.
    fn belongs_to_directory(&self, ino: Ino) -> bool {
        let listed = || {
            let (dir, name) = self.cache.nodes.peek(&ino)?.location.as_ref()?;
            let known = self.cache.dirs.peek(dir).filter(|known| known.complete_at.is_some())?;
            known.names.get(name)?.inode()
        };
        // After a whole round, the directories in use are known not to fit with their entries.
        let may_fit = self.cache.upkeep.passed_over <= self.cache.nodes.len();
        self.cache.dirs.contains(&ino) || may_fit && listed() == Some(ino)
    }

    /// A release would end the delegation before these changes have arrived.
    fn has_pending_changes(&self, ino: Ino) -> bool {
        let changes = &self.cache.unconfirmed;
        changes.pending.has(ino)
            || changes.dirs.contains_key(&ino)
            || changes.files.contains_key(&ino)
    }

    fn release_inode(&mut self, ino: Ino) -> bool {
        if self.has_pending_changes(ino) {
            return false;
        }
        let Some(node) = self.cache.nodes.pop(&ino) else { return false };
        // Without attributes, the server may have no promise that it could count.
        self.demanded = self.demanded.saturating_sub(node.attr.is_some().into());
        self.cache.releases.pending.insert(Promise::Attr(ino));
        self.out.attrs.push(ino);
        self.out.stale.attr(ino, &node, self.now);
        self.cache.expire_names(ino, self.now, &mut self.out.stale);
        true
    }

    fn release_directory(&mut self, dir: Ino) -> bool {
        if self.has_pending_changes(dir) {
            return false;
        }
        let Some(known) = self.cache.pop_dir(dir, self.now, &mut self.out.stale) else {
            return false;
        };
        self.demanded = self.demanded.saturating_sub(1);
        self.steps += known.names.len();
        self.cache.releases.pending.insert(Promise::Dir(dir));
        self.out.dirs.push(dir);
        self.cache.remember_subdirectories(dir, &known);
        self.cache.upkeep.passed_over = 0;
        if known.complete_at.is_some() {
            for ino in BTreeSet::from_iter(known.names.values().filter_map(Entry::inode)) {
                self.cache.nodes.demote(&ino);
            }
        }
        true
    }

    /// Frees the oldest part of the cache whose promises were dropped.
    fn shrink_former(&mut self) {
        while self.steps < BATCH && is_former_too_large(self.cache) {
            let Some((nodes, dirs)) = &mut self.cache.before else { return };
            let node = nodes.oldest();
            self.steps += 1;
            if let Some((_, dir)) = dirs.oldest().filter(|dir| node.is_none_or(|node| *dir < node))
            {
                let known = dirs.pop(&dir).unwrap_or_default();
                self.steps += known.names.len();
                self.cache.remember_subdirectories(dir, &known);
            } else if let Some((_, ino)) = node {
                nodes.pop(&ino);
            }
        }
    }
}

#[cfg(test)]
mod tests;
