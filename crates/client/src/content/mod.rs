//! The content layer: leases, staging, fetching and committing of file data (PROTOCOL 4, 9.4).
//!
//! [`Content`] owns every [`file::File`] and every open handle. The state machine in
//! `dfs_core::inode_state` decides a file's next action, and this module executes it. Metadata is
//! owned by [`Client`], which supplies attributes and receives those in replies.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`file`] | per-inode state: lease, known versions, open handles |
//! | [`read`], [`write`] | application reads and writes |
//! | [`commit`] | turning writes into a new version |
//! | [`kernel`] | the kernel's page cache and passthrough |
//!
//! Lock order: see [`file::File`]. The file list is locked last, and only for lookups.

mod background;
mod commit;
mod fences;
mod file;
mod hooks;
mod kernel;
mod lease;
mod open;
mod read;
mod remote;
mod restate;
#[cfg(test)]
mod tests;
mod unsaved;
mod write;

use crate::cache::Cache;
use crate::client::Client;
use crate::recovered::RecoveryArea;
use dfs_core::grant::STILL_OPEN;
use dfs_core::inode_state::{Effect, Event};
use dfs_core::limits::AHEAD_OF_ALL;
use dfs_core::planted::{Fault, planted};
use dfs_core::{BootTime, Fence, Ino, Result};
use dfs_proto::v1;
use file::pages;
use file::{File, State};
use kernel::{passthrough, preload};
use read::prefetch;
pub(crate) use remote::held;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::Semaphore;

/// Number of closed files that are remembered with their extents.
const IDLE_FILES_MAX: usize = 1024;
/// Number of remembered leases that were released before their grant arrived.
const DISOWNED_MAX: usize = 256;

/// The content layer of one client.
pub struct Content {
    /// The rest of the client.
    pub(crate) client: Arc<Client>,
    /// The on-disk cache.
    pub(crate) cache: Arc<Cache>,
    /// The destination of unsaved bytes that cannot be committed.
    pub(crate) recovered: Arc<RecoveryArea>,
    handles: file::handle::Table,
    /// Limits the concurrent uploads ahead of commits.
    ahead_slots: Arc<Semaphore>,
    files: Mutex<Files>,
    wakes: Arc<background::Wakes>,
    /// Taken before any other lock, and only briefly.
    prefetch: Mutex<prefetch::Prefetch>,
    passthrough: passthrough::Passthrough,
    preload: preload::Preload,
    /// Deferred creates of an earlier daemon. Locked while they are sent.
    left_over: tokio::sync::Mutex<Vec<v1::CommitReq>>,
    me: Weak<Content>,
}

#[derive(Debug)]
struct Files {
    known: HashMap<Ino, Arc<File>>,
    /// Files that receive `Tick`, because they have a lease, unsaved bytes or a promise to renew.
    active: BTreeSet<Ino>,
    /// Unlinked files that the next `Tick` drops.
    removed: Vec<Ino>,
    /// Recently released leases that were unknown here; their grant may still arrive.
    disowned: VecDeque<Fence>,
    /// The page cache state of files that are not `known`.
    pages: pages::Remembered,
    /// Files whose unsaved bytes are in the recovery area, with the names of the entries there.
    conflicts: HashMap<Ino, String>,
    /// Number of known files at which idle ones are dropped.
    sweep_at: usize,
}

impl Content {
    /// The content layer over a cache.
    fn new(client: Arc<Client>, cache: Arc<Cache>, recovered: Arc<RecoveryArea>) -> Arc<Content> {
        let passthrough = passthrough::Passthrough::new(&client.config);
        Arc::new_cyclic(|me| Content {
            client,
            cache,
            recovered,
            handles: file::handle::Table::default(),
            ahead_slots: Arc::new(Semaphore::new(AHEAD_OF_ALL)),
            files: Mutex::new(Files {
                known: HashMap::new(),
                active: BTreeSet::new(),
                removed: Vec::new(),
                disowned: VecDeque::new(),
                pages: pages::Remembered::new(),
                conflicts: HashMap::new(),
                sweep_at: IDLE_FILES_MAX,
            }),
            wakes: Arc::default(),
            prefetch: Mutex::new(prefetch::Prefetch::new()),
            passthrough,
            preload: preload::Preload::default(),
            left_over: tokio::sync::Mutex::default(),
            me: me.clone(),
        })
    }

    /// The recovery entry that holds unsaved bytes of the file, if there is one (the value of the
    /// attribute `user.dfs.conflict`).
    pub fn conflict_of(&self, ino: Ino) -> Option<String> {
        let entry = self.files().conflicts.get(&ino).cloned()?;
        // The user may have restored or discarded it.
        self.recovered.has(&entry).then_some(entry)
    }

    /// Whether the file has uncommitted writes.
    pub(crate) fn is_written(&self, ino: Ino) -> bool {
        self.find(ino).is_some_and(|file| file.lock().written_at.is_some())
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn prefetch(&self) -> MutexGuard<'_, prefetch::Prefetch> {
        self.prefetch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A reference that a task can keep.
    fn arc(&self) -> Arc<Content> {
        self.me.upgrade().expect("`self` keeps the Arc alive")
    }

    fn now(&self) -> BootTime {
        self.client.clock.now()
    }

    /// The file, if it is known here.
    fn find(&self, ino: Ino) -> Option<Arc<File>> {
        self.files().known.get(&ino).cloned()
    }

    /// The file; one that is not known starts with version `ver` of `size` bytes, or with unsaved work.
    fn file(&self, ino: Ino, ver: u64, size: u64) -> Result<Arc<File>> {
        if let Some(file) = self.find(ino) {
            return Ok(file);
        }
        // The file is opened without the lock; of two that race here the first one wins.
        let working = self.cache.open_file(ino, ver, size)?;
        let mut files = self.files();
        if let Some(file) = files.known.get(&ino) {
            return Ok(Arc::clone(file));
        }
        // The cached data of an unknown file is unused while this lock is held.
        working.begin_with(ver, size)?;
        let file = Arc::new(File::new(working, None));
        file.lock().pages = files.pages.take(ino, ver);
        files.known.insert(ino, Arc::clone(&file));
        files.limit();
        Ok(file)
    }

    /// Steps the state machine of a file's write lease and executes its effect.
    fn step(&self, file: &Arc<File>, event: Event) {
        self.step_locked(file, &mut file.lock(), event);
    }

    /// Like [`step`](Content::step), for a caller that holds the state lock.
    fn step_locked(&self, file: &Arc<File>, state: &mut State, event: Event) {
        let was_dirty = state.machine.is_dirty();
        let had_lock = state.machine.is_locked() && state.machine.writable().is_some();
        let effect = state.machine.step(self.now(), event);
        if had_lock && state.machine.is_locked() && state.machine.writable().is_none() {
            // The rescue checks the base version of unsaved bytes.
            state.lock_lost_at = (!was_dirty).then(|| state.view.working.version());
        }
        if effect == Some(Effect::SaveAside) {
            state.lose();
        }
        if event == Event::Wrote && was_dirty {
            return;
        }
        if state.machine.next_deadline().is_some() || state.machine.is_dirty() {
            self.watch(file.ino);
        }
        file.changed.notify_waiters();
        if let Some(effect) = effect {
            self.carry_out(file, effect);
        }
    }

    /// Executes an effect in the background. The caller handles `Request` itself.
    fn carry_out(&self, file: &Arc<File>, effect: Effect) {
        if let Effect::Disown(_, fence) = effect {
            self.files().disowns(fence);
        }
        let (content, file) = (self.arc(), Arc::clone(file));
        let task = async move {
            match effect {
                Effect::Request => {}
                Effect::Return => content.return_lease(&file).await,
                Effect::Disown(grant, fence) => content.disown(file.ino, grant, fence).await,
                Effect::Keep(grant) => content.client.progress(grant.0, STILL_OPEN),
                Effect::Commit => content.commit_in_background(&file).await,
                Effect::SaveAside => content.move_to_recovery_area(&file).await,
                Effect::Rescue(fence) => content.rescue(&file, fence).await,
                Effect::Advance => content.follow(&file).await,
            }
        };
        self.client.runtime.spawn(task);
    }

    /// Adds the file to the periodic deadline checks.
    fn watch(&self, ino: Ino) {
        self.files().active.insert(ino);
        self.wakes.deadlines.end();
    }
}

impl Files {
    /// Records the release of a lease that is not held here.
    fn disowns(&mut self, fence: Fence) {
        if planted(Fault::DisownedLeaseHeld) {
            return;
        }
        if self.disowned.len() == DISOWNED_MAX {
            self.disowned.pop_front();
        }
        self.disowned.push_back(fence);
    }

    /// Drops idle files if there are too many.
    fn limit(&mut self) {
        if self.known.len() <= self.sweep_at {
            return;
        }
        let idle = |file: &Arc<File>| Arc::strong_count(file) == 1 && file.lock().is_idle();
        let surplus = self.known.len() - IDLE_FILES_MAX / 2;
        let gone: Vec<Ino> = self
            .known
            .iter()
            .filter(|(_, file)| idle(file))
            .map(|(ino, _)| *ino)
            .take(surplus)
            .collect();
        for ino in gone {
            let Some(file) = self.known.remove(&ino) else { continue };
            let pages = file.lock().pages;
            self.pages.put(ino, pages);
        }
        // To amortize scanning the files in use, wait until the list has grown by half.
        self.sweep_at = self.known.len() + self.known.len().max(IDLE_FILES_MAX) / 2;
    }
}
