//! The local state of one inode's data: its view, its lease and its unsaved work.

pub(super) mod batch;
pub(super) mod handle;
pub(super) mod last_commit;
pub(super) mod manifest;
pub(super) mod merge;
pub(super) mod outdated;
pub(super) mod pages;
pub(super) mod table;
pub(super) mod view;

use crate::cache::WorkingFile;
use crate::content::file::manifest::Manifest;
use crate::content::file::pages::{DelayedAcks, Pages};
use crate::content::file::view::{View, base_size};
use crate::pending::queue::Place;
use crate::pending::queue::fences::Origin;
use crate::session::writers::CloseGuard;
use crate::wait;
use batch::Batch;
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::early_upload::EarlyUploads;
use dfs_core::inode_state::InodeState;
use dfs_core::limits::{COMMIT_EVERY, COMMIT_EVERY_APPEND, LEASE_HOLD_MIN_APPEND};
use dfs_core::loss::{self, Authors, FileLosses, Reason};
use dfs_core::name::Name;
use dfs_core::open_mode::OpenMode;
use dfs_core::time::Timestamp;
use dfs_core::{Fence, FsError, Ino, quota};
use last_commit::{ChangeTimes, LastCommit};
use outdated::OutdatedPages;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{Mutex as Queue, Notify, RwLock};

/// The local state of one inode. Lock order: `lease_queue`, `commit_queue`, `gate`, state. The
/// state is never held across an await.
#[derive(Debug)]
pub(crate) struct File {
    /// The inode.
    pub(crate) ino: Ino,
    /// Shared for positional reads and writes. Exclusive for changes of the version, the size or
    /// the end of the file, and for ending the lease.
    pub(crate) gate: RwLock<()>,
    /// Serializes lease requests.
    pub(crate) lease_queue: Queue<()>,
    /// Serializes commits, and changes that must not overlap an upload.
    pub(crate) commit_queue: Queue<()>,
    /// Notified when the lease or error state changes, or a kernel invalidation completes.
    pub(crate) changed: Notify,
    /// The kernel received pages since a direct handle last invalidated some. Set under the gate.
    pub(crate) kernel_has_pages: AtomicBool,
    /// What mapped pages may still show of earlier versions. Extended under the exclusive gate.
    pub(crate) outdated: OutdatedPages,
    state: Mutex<State>,
}

/// What [`File::lock`] protects.
#[derive(Debug)]
pub(crate) struct State {
    /// Write lease and unsaved bytes (PROTOCOL 9.4).
    pub(crate) machine: InodeState,
    /// Read lease under `rwlock`; its "writers" are the handles open for reading.
    pub(crate) readers: InodeState,
    /// The current version here.
    pub(crate) view: Arc<View>,
    /// Open handles.
    pub(crate) open: u32,
    /// Open handles that need no current version: those in strict mode, and those that only append.
    pub(crate) non_readers: u32,
    /// The handle whose open makes the kernel drop outdated pages, until a request shows that the
    /// open is complete. Another open must not keep the pages meanwhile.
    pub(crate) dropping_pages: Option<u64>,
    /// A writing handle was closed since the file was first opened; a mapping may remain.
    pub(crate) closed: bool,
    /// Open handles that append.
    pub(crate) appenders: u32,
    /// Open read-write handles, which a writable shared mapping needs.
    pub(crate) read_writers: u32,
    /// The fence of the lease under which the server knows that this client appends.
    pub(crate) appends_under: Option<Fence>,
    /// Open handles that stay on `view`.
    pub(crate) snapshots: u32,
    /// Attribute changes staged for the next commit.
    pub(crate) staged: SetAttr,
    /// The value of `staged` in the handover table.
    pub(crate) shared_staged: SetAttr,
    /// Time of the last write since the last commit, by the server's clock.
    pub(crate) written_at: Option<Timestamp>,
    /// The origin of the unsaved work.
    pub(crate) origin: Origin,
    /// The threads that have written it.
    pub(crate) authors: Authors,
    /// A version that an earlier daemon committed from part of the unsaved work, or 0.
    pub(crate) own_version: u64,
    /// The user who last opened the file for writing.
    pub(crate) writer: u32,
    /// When attributes were last staged, by the same clock.
    pub(crate) staged_at: Timestamp,
    /// Recorded before any reader of attributes that waits for the commit continues.
    pub(crate) last_commit: LastCommit,
    /// What the kernel's page cache may hold.
    pub(crate) pages: Pages,
    /// How the kernel uses the inode, and for how many handles.
    pub(crate) mode: OpenMode,
    /// Bytes counted against the limit of [`crate::content::kernel::passthrough`].
    pub(crate) passthrough_bytes: u64,
    /// Why the last attempt to give passthrough readers the current version failed.
    pub(crate) refill_failure: Option<FsError>,
    /// Number of kernel invalidations in flight.
    pub(crate) invalidations: u32,
    /// The acknowledgements that wait for them.
    pub(crate) delayed_acks: DelayedAcks,
    /// The size before the invalidations in flight ([`crate::content::kernel::barrier`]).
    pub(crate) shown_size: u64,
    /// Another client has extended the file while it had a handle here.
    pub(crate) has_grown: bool,
    /// Readers wait until the file is on this version or a newer one (the acquire fence of a record
    /// lock, PROTOCOL 4.6).
    pub(crate) must_reach: u64,
    /// It was created without a name and may still get its first one.
    pub(crate) linkable: bool,
    /// Its last name was removed, by this client or as reported by the server.
    pub(crate) unlinked: bool,
    /// A background refresh is running.
    pub(crate) refreshing: bool,
    /// An earlier commit may or may not have happened.
    pub(crate) unsure: bool,
    /// The most data that quotas left the file when the server last said so.
    pub(crate) bytes_max: Option<u64>,
    /// The create was deferred, and the server has not reported the file's quotas since.
    pub(crate) has_unknown_quotas: bool,
    /// It was logged that the server has no space for the unsaved work.
    pub(crate) logged_no_space: bool,
    /// What it has lost, and the handles and unsaved data that this stops.
    pub(crate) losses: FileLosses,
    /// Its directory and name at the last open for writing.
    pub(crate) place: Option<(Ino, Name)>,
    /// The number of failed commits.
    pub(crate) failures: u64,
    /// The error of the last failed commit.
    pub(crate) failure: Option<FsError>,
    /// Versions the server keeps for handles that stay on them, with the number of such handles.
    pub(crate) pins: BTreeMap<u64, u32>,
    /// Version numbers reserved for uploads that no commit references yet.
    pub(crate) uploading: BTreeSet<u64>,
    /// The schedule and the objects of uploads ahead of the next commit.
    pub(crate) ahead: EarlyUploads,
    pub(crate) batch: Option<Arc<Batch>>,
    /// The number of commits that have had their turn.
    pub(crate) commits_begun: u64,
    /// The number of the last one that has succeeded.
    pub(crate) last_successful_commit: u64,
    /// A commit is about to take its snapshot.
    pub(crate) committing: bool,
    /// The closes that may return when their request is sent, and whose reply is outstanding.
    pub(crate) closing: u32,
    /// The time of the last write that such a close has sent.
    pub(crate) sent_write: Option<Timestamp>,
    /// The server has created it for this client with `O_EXCL`, in a delegated directory.
    pub(crate) is_created_exclusively: bool,
    /// Delays the report of a writer's close until its data is saved.
    pub(crate) unsaved_close: Option<CloseGuard>,
    /// The outcome of a commit request is not known yet.
    pub(crate) is_sending: bool,
    /// The final commit, which releases the lease, is in flight.
    pub(crate) leaving: bool,
}

impl File {
    /// Wraps a working file. `adrift` is the fence of an earlier daemon's unsaved work, if any.
    pub(crate) fn new(working: Arc<WorkingFile>, adrift: Option<Fence>) -> File {
        File {
            ino: working.ino(),
            gate: RwLock::new(()),
            lease_queue: Queue::new(()),
            commit_queue: Queue::new(()),
            changed: Notify::new(),
            kernel_has_pages: AtomicBool::new(false),
            outdated: OutdatedPages::default(),
            state: Mutex::new(State::new(working, adrift)),
        }
    }

    /// Locks the state. Hold it only briefly.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Rejects the unsaved data if the queue has cancelled its failed commit.
    pub(crate) fn reject_if_cancelled(&self, commit: &Place) {
        let Err(error) = commit.check() else { return };
        let mut state = self.lock();
        if state.has_work() {
            state.losses.step(loss::Event::Rejected(Reason::Cancelled(error.message)));
        }
    }

    /// The kernel requested pages, so it does not have all of them.
    pub(crate) fn pages_requested(&self) {
        let mut state = self.lock();
        state.pages = state.pages.some();
    }

    /// The current view.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.lock().view)
    }

    /// Whether the file is on the version of `attr` or under our lease. A lease being released does
    /// not count, since another client may already hold it.
    pub(crate) fn is_current(&self, attr: &Attr) -> bool {
        let state = self.lock();
        state.machine.writable().is_some() || state.view.working.version() == attr.content_ver
    }

    /// Returns when all kernel invalidations so far are complete. May wait for reads of this file.
    pub(crate) async fn wait_for_invalidations(&self) {
        self.wait_until(|state| state.invalidations == 0).await;
    }

    /// Likewise, but not while a write may hold a page and wait for another client's lease.
    pub(crate) async fn wait_for_unblocked_invalidations(&self) {
        self.wait_until(|state| state.invalidations == 0 || state.machine.is_waiting()).await;
    }

    /// Waits for the next change of the lease, unless `done` says there is no need.
    pub(crate) async fn wait_until(&self, mut done: impl FnMut(&State) -> bool) {
        wait::until(&self.changed, || done(&self.lock()).then_some(())).await;
    }
}

impl State {
    /// Whether its exclusive creation has waited for the server, and no commit has begun since.
    pub(crate) fn awaits_first_commit(&self) -> bool {
        self.is_created_exclusively && self.commits_begun == 0
    }

    fn new(working: Arc<WorkingFile>, adrift: Option<Fence>) -> State {
        let (ver, size) = (working.version(), base_size(&working));
        let machine = match adrift {
            Some(fence) => InodeState::recovered_dirty(COMMIT_EVERY, fence),
            None => InodeState::new(COMMIT_EVERY),
        };
        State {
            machine,
            readers: InodeState::new(Duration::MAX),
            view: View::new(working, Manifest::new(ver, size)),
            open: 0,
            non_readers: 0,
            dropping_pages: None,
            closed: false,
            appenders: 0,
            read_writers: 0,
            appends_under: None,
            snapshots: 0,
            staged: SetAttr::default(),
            shared_staged: SetAttr::default(),
            written_at: None,
            origin: Origin::default(),
            authors: Authors::default(),
            own_version: 0,
            writer: 0,
            staged_at: Timestamp::default(),
            last_commit: LastCommit::default(),
            pages: Pages::Of(ver),
            mode: OpenMode::default(),
            passthrough_bytes: 0,
            refill_failure: None,
            invalidations: 0,
            delayed_acks: DelayedAcks::default(),
            shown_size: size,
            has_grown: false,
            must_reach: 0,
            linkable: false,
            unlinked: false,
            refreshing: false,
            unsure: false,
            bytes_max: None,
            has_unknown_quotas: false,
            logged_no_space: false,
            losses: FileLosses::default(),
            place: None,
            failures: 0,
            failure: None,
            pins: BTreeMap::new(),
            uploading: BTreeSet::new(),
            ahead: EarlyUploads::default(),
            batch: None,
            commits_begun: 0,
            last_successful_commit: 0,
            committing: false,
            closing: 0,
            sent_write: None,
            is_created_exclusively: false,
            unsaved_close: None,
            is_sending: false,
            leaving: false,
        }
    }

    /// Whether nothing would be lost by forgetting the file.
    pub(crate) fn is_idle(&self) -> bool {
        self.open == 0
            && self.machine.is_idle()
            && self.readers.is_idle()
            && self.pins.is_empty()
            && !self.refreshing
    }

    /// Records a request through a handle, whose open is therefore complete in the kernel.
    pub(crate) fn handle_used(&mut self, fh: u64) {
        self.dropping_pages.take_if(|dropping| *dropping == fh);
    }

    /// Whether an open handle depends on the cached data, so that the file must follow the commits
    /// of other clients.
    pub(crate) fn has_readers(&self) -> bool {
        self.open > self.non_readers
    }

    /// The unsaved bytes are going to the recovery area.
    pub(crate) fn lose(&mut self) {
        self.losses.step(loss::Event::MoveBegan);
        self.staged = SetAttr::default();
        self.written_at = None;
        self.pages = Pages::Mixed;
    }

    /// Whether the lease is being released, or unsaved bytes are being rescued or moved to the
    /// recovery area. The file can neither get a lease nor follow a newer version until that ends.
    pub(crate) fn in_transit(&self) -> bool {
        self.machine.in_transit() || self.losses.is_moving()
    }

    /// Whether a commit has anything to do.
    pub(crate) fn has_work(&self) -> bool {
        self.machine.is_dirty()
    }

    /// Records the size that quotas leave the file, as the server has reported it.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: Option<u64>) {
        (self.bytes_max, self.has_unknown_quotas) = (bytes_max, false);
    }

    /// Whether the file may grow to `size` without asking the server about its quotas.
    pub(crate) fn may_grow_to(&self, size: u64) -> bool {
        // Directories are delegated only while more than the margin is left.
        let assumed = self.has_unknown_quotas.then_some(quota::MARGIN.bytes as u64 / 2);
        self.bytes_max.or(assumed).is_none_or(|max| size <= max)
    }

    /// Whether the server may have no room for the unsaved work.
    pub(crate) fn may_lack_space(&self) -> bool {
        self.failure.is_some() || self.bytes_max.is_some()
    }

    /// Commits an appended file more often (PROTOCOL 4.6, "tail -f").
    pub(crate) fn set_pace(&mut self) {
        let (every, hold) = match self.appenders {
            0 => (COMMIT_EVERY, Duration::MAX),
            _ => (COMMIT_EVERY_APPEND, LEASE_HOLD_MIN_APPEND),
        };
        self.machine.set_pace(every, hold);
    }

    /// Whether the server has lost the current version.
    pub(crate) fn is_lost(&self) -> bool {
        self.losses.is_version_lost(self.view.working.version())
    }

    /// Overlays local changes on the server's attributes; false if there are none. A local version
    /// that is below `first_version` but newer than the server's was rolled back.
    pub(crate) fn overlay(&self, attr: &mut Attr, first_version: u64) -> bool {
        let is_outdated = self.last_commit.update(attr);
        let (size, here) = (self.view.working.size(), self.view.working.version());
        let committed = here > attr.content_ver && here >= first_version && !self.is_lost();
        // No other client commits before the release, so a newer version includes our commit.
        let taken_over = self.leaving && attr.content_ver > here;
        let newer_here = self.machine.is_dirty() && !taken_over || committed;
        if !newer_here {
            let is_behind = self.is_behind(attr);
            if is_behind {
                attr.size = self.size_of_pages();
            }
            return is_behind || is_outdated;
        }
        // Holes do not count, because programs detect sparse files by the block count.
        let stored = attr.blocks.saturating_add(self.view.working.dirty_bytes().div_ceil(512));
        // A newer version can also be another client's, whose size must wait for the invalidation.
        attr.size = if self.is_behind(attr) { self.size_of_pages() } else { size };
        attr.blocks = size.div_ceil(512).min(stored);
        let ChangeTimes { written_at, staged_at } = self.last_commit.later(self.change_times());
        attr.mtime = written_at.unwrap_or(attr.mtime);
        attr.ctime = attr.ctime.max(written_at.max(staged_at).unwrap_or(attr.ctime));
        self.overlay_staged(attr);
        true
    }

    pub(crate) fn change_times(&self) -> ChangeTimes {
        ChangeTimes { written_at: self.written_at, staged_at: Some(self.staged_at) }
    }

    fn overlay_staged(&self, attr: &mut Attr) {
        let staged = &self.staged;
        attr.mode = staged.mode.unwrap_or(attr.mode);
        attr.uid = staged.uid.unwrap_or(attr.uid);
        attr.gid = staged.gid.unwrap_or(attr.gid);
        if let Some(SetTime::To(at)) = staged.atime {
            attr.atime = at;
        }
        if let Some(SetTime::To(at)) = staged.mtime {
            attr.mtime = at;
        }
        if staged.drop_suid {
            attr.mode = without_suid(attr.mode);
        }
    }

    /// Stages attribute changes for the next commit. A later value replaces an earlier one.
    pub(crate) fn stage(&mut self, set: &SetAttr, now: Timestamp) {
        self.staged_at = now;
        let staged = &mut self.staged;
        staged.mode = set.mode.or(staged.mode);
        staged.uid = set.uid.or(staged.uid);
        staged.gid = set.gid.or(staged.gid);
        staged.atime = set.atime.or(staged.atime);
        staged.mtime = set.mtime.or(staged.mtime);
        // A later explicit mode determines both bits itself.
        staged.drop_suid = set.drop_suid || (staged.drop_suid && set.mode.is_none());
    }
}

/// The mode after a write by an unprivileged process (write(2), `inode(7)`): without set-user-id,
/// and without set-group-id if the group may execute.
fn without_suid(mode: u32) -> u32 {
    use dfs_core::attr::{S_ISGID, S_ISUID};
    const GROUP_EXECUTE: u32 = 0o010;
    let mode = mode & !S_ISUID;
    if mode & GROUP_EXECUTE != 0 { mode & !S_ISGID } else { mode }
}
