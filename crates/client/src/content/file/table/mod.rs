//! The table of known files and open handles.
//!
//! An inode has at most one [`File`] in the table. A file is dropped for lack of space only if it
//! is idle and no task refers to it; its page cache state is remembered.
//!
//! The table's lock is held only briefly. It may be taken under a file's state lock. Under the
//! table's lock, only the state of a file that no task refers to is locked.

mod reclaim;
mod spares;
mod unsaved;

use crate::cache::Cache;
use crate::client::Client;
use crate::content::file::File;
use crate::content::file::handle::{Handle, HandleTable};
use crate::content::file::pages::PageStates;
use crate::content::file::view::View;
use crate::handover;
use crate::pending::queue::lost_lock;
use crate::types::OpenFlags;
use dfs_core::attr::{Attr, Kind};
use dfs_core::loss::Cause;
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Code, Fence, FsError, Ino, Result, sqlite};
use dfs_threads::IdleSignal;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

/// Number of closed files that are remembered with their extents.
const IDLE_FILES_MAX: usize = 1024;
/// Number of remembered leases that were released before their grant arrived.
const RELEASED_MAX: usize = 256;

/// The files and open handles of one client.
pub(crate) struct FileTable {
    client: Arc<Client>,
    cache: Arc<Cache>,
    files: Mutex<Files>,
    /// The files whose last commit was refused for space or quota.
    pub(crate) refusals: Mutex<HashMap<Ino, FsError>>,
    /// The open handles.
    pub(crate) handles: HandleTable,
    pub(crate) spares: spares::Spares,
    /// Wakes the background task.
    pub(crate) wakeups: Arc<Wakeups>,
}

#[derive(Debug)]
struct Files {
    known: HashMap<Ino, Arc<File>>,
    /// Files that receive `Tick`, because they have a lease, unsaved bytes or a promise to renew.
    active: BTreeSet<Ino>,
    /// Files that were written under the name of a SQLite journal. Some may no longer be `known`.
    journals: BTreeSet<Ino>,
    /// Unlinked files that the next `Tick` drops.
    removed: Vec<Ino>,
    /// Recently released leases that were unknown here; their grant may still arrive.
    released: VecDeque<Fence>,
    /// The page cache state of files that are not `known`.
    pages: PageStates,
    /// Number of known files at which idle ones are dropped.
    sweep_at: usize,
}

/// Wake-up signals for the idle background task.
#[derive(Debug, Default)]
pub(crate) struct Wakeups {
    /// A deadline was set.
    pub(crate) deadlines: IdleSignal,
    /// A file was opened.
    pub(crate) opened: IdleSignal,
}

impl FileTable {
    pub(crate) fn new(client: &Arc<Client>, cache: &Arc<Cache>) -> Arc<FileTable> {
        let memory = dfs_core::memory::available(|path| std::fs::read_to_string(path).ok());
        Arc::new(FileTable {
            client: Arc::clone(client),
            cache: Arc::clone(cache),
            files: Mutex::new(Files::new(memory)),
            refusals: Mutex::default(),
            handles: HandleTable::default(),
            spares: spares::Spares::default(),
            wakeups: Arc::default(),
        })
    }

    /// The file, if it is known here.
    pub(crate) fn find(&self, ino: Ino) -> Option<Arc<File>> {
        self.files.lock().known.get(&ino).cloned()
    }

    /// All known files.
    pub(crate) fn all(&self) -> Vec<Arc<File>> {
        self.files.lock().known.values().cloned().collect()
    }

    /// Makes writes ask for their quotas again: to this file, or to all if it may be a directory.
    pub(crate) fn forget_quotas(&self, ino: Option<Ino>) {
        let attr = ino.and_then(|ino| self.client.metadata.attr(ino));
        let file = attr.filter(|attr| attr.kind != dfs_core::attr::Kind::Directory);
        let files = file.map_or_else(|| self.all(), |file| Vec::from_iter(self.find(file.ino)));
        files.iter().for_each(|file| file.lock().bytes_max = Some(0));
    }

    /// The file; one that is not known starts with version `ver` of `size` bytes, or with unsaved
    /// work.
    pub(crate) fn file(&self, ino: Ino, ver: u64, size: u64) -> Result<Arc<File>> {
        if let Some(file) = self.find(ino) {
            return Ok(file);
        }
        // The file is opened without the lock; of two that race here the first one wins.
        let working = self.cache.open_file(ino, ver, size)?;
        let mut files = self.files.lock();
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

    /// The file, if it or its attributes are cached, so that no request must precede the lease.
    pub(crate) fn known(&self, ino: Ino) -> Result<Option<Arc<File>>> {
        if let Some(attr) = self.client.metadata.attr(ino) {
            if attr.kind != Kind::File {
                let code =
                    if attr.kind == Kind::Directory { Code::IsDirectory } else { Code::NoDevice };
                return Err(FsError::new(code, format!("inode {ino} is not a file")));
            }
            return self.file(ino, attr.content_ver, attr.size).map(Some);
        }
        Ok(self.find(ino))
    }

    /// The cache may have evicted a closed file; in that case continues with an empty one.
    pub(crate) fn reattach(&self, file: &Arc<File>) -> Result<()> {
        let view = file.view();
        let (ver, size) = (view.working.version(), view.working.size());
        let working = self.cache.open_file(file.ino, ver, size)?;
        self.cache.set_open(file.ino, true);
        let mut state = file.lock();
        if Arc::ptr_eq(&state.view, &view) && !Arc::ptr_eq(&view.working, &working) {
            let manifest = view.manifest().clone();
            state.view = View::new(working, manifest);
        }
        Ok(())
    }

    /// Adds a file with the unsaved work of an earlier daemon.
    pub(crate) fn insert(&self, file: Arc<File>) {
        let (ino, work) = (file.ino, file.view().working.unsaved());
        self.files.lock().known.insert(ino, file);
        work.inspect(|work| self.record_name(ino, &work.header.owner.path));
    }

    /// Records the name or path under which a file is written.
    fn record_name(&self, ino: Ino, name: &[u8]) {
        if sqlite::database_of_journal(name).is_some() {
            self.files.lock().journals.insert(ino);
        }
    }

    /// The file, if it may be a SQLite journal.
    pub(crate) fn journal(&self, ino: Ino) -> Option<Arc<File>> {
        let files = self.files.lock();
        files.journals.contains(&ino).then(|| files.known.get(&ino).cloned())?
    }

    /// The files that may be SQLite journals.
    pub(crate) fn journals(&self) -> Vec<Arc<File>> {
        let Files { journals, known, .. } = &mut *self.files.lock();
        journals.retain(|ino| known.contains_key(ino));
        journals.iter().map(|ino| Arc::clone(&known[ino])).collect()
    }

    /// Records that the kernel has pages from an earlier daemon.
    pub(crate) fn inherit_pages(&self) {
        self.files.lock().pages.lose();
    }

    /// Drops an unlinked file.
    pub(crate) fn remove(&self, ino: Ino) {
        let mut files = self.files.lock();
        files.known.remove(&ino);
        // A server that crashes between the invalidation and the removal still has the file.
        if !planted(Fault::PagesOfRemovedKept) {
            files.pages.forget(ino);
        }
    }

    /// Frees the page cache state of an unlinked file that is not known.
    pub(crate) fn forget_pages(&self, ino: Ino) {
        let pages = &mut self.files.lock().pages;
        if pages.has(ino) {
            pages.forget(ino);
        }
    }

    /// Drops a file from the table and nothing else.
    #[cfg(test)]
    pub(crate) fn forget(&self, ino: Ino) {
        self.files.lock().known.remove(&ino);
    }

    /// Schedules an unlinked file for the next deadline check, which drops it.
    pub(crate) fn add_unlinked(&self, ino: Ino) {
        self.files.lock().removed.push(ino);
        self.wakeups.deadlines.wake();
    }

    /// Takes the files that [`add_unlinked`](Self::add_unlinked) has scheduled.
    pub(crate) fn take_unlinked(&self) -> Vec<Ino> {
        std::mem::take(&mut self.files.lock().removed)
    }

    /// Adds the file to the periodic deadline checks.
    pub(crate) fn watch(&self, ino: Ino) {
        self.files.lock().active.insert(ino);
        self.wakeups.deadlines.wake();
    }

    /// Removes the file from the periodic deadline checks.
    pub(crate) fn unwatch(&self, ino: Ino) {
        self.files.lock().active.remove(&ino);
    }

    /// The files whose deadlines are checked.
    pub(crate) fn watched(&self) -> Vec<Ino> {
        self.files.lock().active.iter().copied().collect()
    }

    /// Whether the next deadline check has anything to do.
    pub(crate) fn has_deadlines(&self) -> bool {
        let files = self.files.lock();
        !files.active.is_empty() || !files.removed.is_empty()
    }

    /// The file of a recalled lease. If there is none, the lease is atomically marked as released.
    pub(crate) fn find_or_mark_released(&self, ino: Ino, fence: Fence) -> Option<Arc<File>> {
        let mut files = self.files.lock();
        let known = files.known.get(&ino).cloned();
        if known.is_none() {
            files.mark_released(fence);
        }
        known
    }

    /// Records the release of a lease whose grant may still arrive.
    pub(crate) fn mark_released(&self, fence: Fence) {
        self.files.lock().mark_released(fence);
    }

    /// Whether the lease was released before its grant arrived.
    pub(crate) fn was_released(&self, fence: Fence) -> bool {
        self.files.lock().released.contains(&fence)
    }

    /// Has a handle fail once the server has lost `version` or a later one, if `flags` can write.
    pub(crate) fn register_writer(&self, fh: u64, flags: OpenFlags, version: u64) {
        if flags.write
            && let Ok(handle) = self.handles.get(fh)
        {
            let (ino, rollbacks) = (handle.file.ino, &self.client.session.rollbacks);
            handle.base.get_or_init(|| rollbacks.add(ino, fh, flags, self.client.table()).into());
            rollbacks.saw(ino, version);
            if let Some(place) = self.client.metadata.last_place(ino) {
                self.record_name(ino, place.1.as_bytes());
                handle.file.lock().place = Some(place);
            }
        }
    }

    /// The handle, if it may write. One that was opened under a lost lock may not.
    pub(crate) fn writable_handle(&self, fh: u64) -> Result<Arc<Handle>> {
        let handle = self.writeback_handle(fh)?;
        if self.client.pending.queue.is_fenced(handle.origin) {
            Err(lost_lock())
        } else {
            Ok(handle)
        }
    }

    /// The handle, if mapped pages may be written back through it.
    pub(crate) fn writeback_handle(&self, fh: u64) -> Result<Arc<Handle>> {
        let handle = self.handles.get(fh)?;
        if !handle.flags.write {
            return Err(FsError::new(Code::BadHandle, "not open for writing"));
        }
        handle.check_as(handle.flags)?;
        Ok(handle)
    }

    /// Whether the file has uncommitted writes.
    pub(crate) fn is_written(&self, ino: Ino) -> bool {
        self.find(ino).is_some_and(|file| file.lock().written_at.is_some())
    }

    /// Whether a handle reads the file through the cache.
    pub(crate) fn is_read_here(&self, ino: Ino) -> bool {
        self.find(ino).is_some_and(|file| file.lock().has_readers())
    }

    /// Whether `attr` cannot be shown yet to programs that have the file open.
    pub(crate) fn is_behind(&self, attr: &Attr) -> bool {
        self.find(attr.ino).is_some_and(|file| file.lock().is_behind(attr))
    }

    /// A number that changes whenever the record locks of an open file are lost.
    pub(crate) fn lock_losses(&self, ino: Ino) -> u64 {
        self.find(ino).map_or(0, |file| file.lock().losses.latest(Cause::Locks))
    }

    /// Whether an open file without a name may get one.
    pub(crate) fn is_linkable(&self, ino: Ino) -> bool {
        self.find(ino).is_some_and(|file| file.lock().linkable)
    }

    /// Sets what [`is_linkable`](Self::is_linkable) returns.
    pub(crate) fn set_linkable(&self, ino: Ino, linkable: bool) {
        if let Some(file) = self.find(ino) {
            file.lock().linkable = linkable;
        }
        match (linkable, handover::Kind::Linkable.of(ino.0)) {
            (true, key) => self.client.table().put(key, || ()),
            (false, key) => self.client.table().remove(key),
        }
    }

    /// The ctime of a file as local programs see it.
    pub(crate) fn changed_at(&self, ino: Ino) -> Option<Timestamp> {
        let mut attr = self.client.metadata.attr(ino)?;
        let file = self.find(ino)?;
        file.lock().overlay(&mut attr, self.client.session.first_version());
        Some(attr.ctime)
    }

    /// Writes the cache index. Returns whether there was anything to write.
    pub(crate) async fn persist(&self) -> bool {
        let cache = Arc::clone(&self.cache);
        let written = self.client.spawn_blocking(async move { cache.persist() }).await;
        match written {
            Ok(Ok(wrote)) => return wrote,
            // The failure of the whole cache was logged once.
            Ok(Err(_)) if self.cache.health().failure.is_some() => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot write the cache index"),
            Err(error) => tracing::error!(%error, "writing the cache index failed"),
        }
        true
    }
}

impl Files {
    fn new(memory: u64) -> Files {
        Files {
            known: HashMap::new(),
            active: BTreeSet::new(),
            journals: BTreeSet::new(),
            removed: Vec::new(),
            released: VecDeque::new(),
            pages: PageStates::new(memory),
            sweep_at: IDLE_FILES_MAX,
        }
    }

    /// Records the release of a lease that is not held here.
    fn mark_released(&mut self, fence: Fence) {
        if planted(Fault::DisownedLeaseHeld) {
            return;
        }
        if self.released.len() == RELEASED_MAX {
            self.released.pop_front();
        }
        self.released.push_back(fence);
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

#[test]
fn idle_files_leave_the_table_and_files_in_use_stay() {
    let dir = tempfile::tempdir().unwrap();
    let (cache, mut files) = (Cache::open(dir.path(), 1 << 20).unwrap(), Files::new(1 << 30));
    let (working, mut in_use) = (cache.open_file(Ino(1), 1, 0).unwrap(), Vec::new());
    for number in 0..10 * IDLE_FILES_MAX as u64 {
        let file = Arc::new(File::new(Arc::clone(&working), None));
        in_use.extend((number % 100 == 0).then(|| (Ino(number), Arc::clone(&file))));
        files.known.insert(Ino(number), file);
        files.limit();
        assert!(files.known.len() <= IDLE_FILES_MAX);
    }
    assert!(in_use.iter().all(|(ino, _)| files.known.contains_key(ino)));
    let is_kept = |ino| files.known.contains_key(&ino) || files.pages.has(ino);
    assert!((0..10 * IDLE_FILES_MAX as u64).map(Ino).all(is_kept));
}
