//! Deferred creates (`docs/internals/design/delegated-directories.md`). In a delegated directory a
//! file is created locally with a preallocated inode number, and its first commit carries the
//! create.
//!
//! Every other request waits until the server has received all earlier creates
//! (`Client::send_pending_changes`). Only commits, each of which carries its
//! own create, may arrive in any order.

#[cfg(test)]
mod tests;

use super::journal::{Record, Slot};
use super::queue::fences::{Origin, current_request, current_stamp};
use super::queue::{Place, Queue, SendOptions};
use crate::early_deadline::early_deadline;
use crate::handover::Outcome;
use dfs_core::access::Credentials;
use dfs_core::attr::{NewMode, SetAttr, SetTime};
use dfs_core::change_queue::{Change, ChangeKind, Stage};
use dfs_core::loss::Stamp;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Code, Fence, FsError, Ino};
use dfs_proto::{convert, v1};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// Maximum deferral of a create while the file stays open.
pub(crate) const DEFER_MAX: Duration = Duration::from_millis(10);
/// Time for which creates are not deferred after the server was full or unreachable.
const PAUSE: Duration = Duration::from_secs(10);
/// Time for which a report of ample free space is trusted.
const FREE_SPACE_TTL: Duration = Duration::from_secs(1);
/// Number of preallocated inodes below which more are reserved.
const POOL_LOW: usize = 32;

/// A preallocated inode number and write grant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReservedInode {
    pub(crate) ino: Ino,
    /// The fence of the write grant, which is also the grant's ID.
    pub(crate) fence: Fence,
}

/// One deferred create.
#[derive(Debug)]
pub(crate) struct PendingCreate {
    pub(crate) reserved: ReservedInode,
    pub(crate) dir: Ino,
    pub(crate) name: Name,
    pub(crate) creds: Credentials,
    pub(crate) mode: NewMode,
    /// Creation time by the server's clock.
    pub(crate) at: Timestamp,
    pub(crate) created: BootTime,
    /// It was opened with `O_EXCL`.
    pub(crate) is_exclusive: bool,
    /// The position of the queue at its creation.
    pub(crate) position: u64,
    pub(crate) stamp: Option<Stamp>,
    /// It is in the directory of an exclusive lock, or below.
    pub(crate) is_under_lock: bool,
    /// The kernel's request that has made it, or 0.
    request: u64,
    /// A request has carried it.
    was_sent: AtomicBool,
    /// Its record in the journal.
    slot: Arc<Mutex<Option<Slot>>>,
    /// Mode and owner changes since the create.
    changed: Mutex<SetAttr>,
    /// The `mtime` of the data in its latest request.
    data_mtime: Mutex<Option<SetTime>>,
    /// Held while the create is sent. True once it is confirmed or abandoned.
    is_done: Arc<tokio::sync::Mutex<bool>>,
}

impl PendingCreate {
    pub(crate) fn new(
        reserved: ReservedInode,
        dir: Ino,
        name: Name,
        creds: Credentials,
        mode: NewMode,
        at: Timestamp,
        created: BootTime,
    ) -> PendingCreate {
        let (is_exclusive, position, was_sent, slot, changed, is_done) = Default::default();
        PendingCreate {
            reserved,
            dir,
            name,
            creds,
            mode,
            at,
            created,
            is_exclusive,
            position,
            stamp: current_stamp(),
            is_under_lock: false,
            request: current_request(),
            was_sent,
            slot,
            changed,
            data_mtime: Mutex::default(),
            is_done,
        }
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin { uid: self.creds.uid, position: self.position }
    }

    /// Mode and owner changes since the create, which are sent with it.
    fn changed(&self) -> SetAttr {
        *self.changed.lock()
    }

    /// Whether its latest request has all the data up to a write at `written_at`.
    pub(crate) fn carries_write(&self, written_at: Timestamp) -> bool {
        *self.data_mtime.lock() == Some(SetTime::To(written_at))
    }

    /// A commit that carries only the create.
    pub(crate) fn create_request(&self) -> v1::CommitReq {
        let fence = self.reserved.fence.0;
        let mut request = v1::CommitReq {
            ino: self.reserved.ino.0,
            grant: fence,
            fence,
            attrs_only: true,
            ..v1::CommitReq::default()
        };
        self.attach_to(&mut request, None);
        request
    }

    /// Adds the create to a commit, with later mode and owner changes. `changed_at` is the time of
    /// the file's last change, if any.
    pub(crate) fn attach_to(&self, request: &mut v1::CommitReq, changed_at: Option<Timestamp>) {
        let changed = self.changed();
        let data_set = request.set.filter(|_| !request.attrs_only && !request.is_partial);
        *self.data_mtime.lock() = convert::set_attr_from(data_set).ok().and_then(|set| set.mtime);
        let set = request.set.get_or_insert_default();
        (set.mode, set.uid, set.gid) = (changed.mode, changed.uid, changed.gid);
        request.create = Some(Box::new(v1::NewFile {
            who: Some(convert::credentials_to(&self.creds)),
            dir: self.dir.0,
            name: self.name.as_bytes().to_vec().into(),
            mode: self.mode.mode,
            umask: self.mode.umask,
            at: Some(convert::time_to(self.at)),
            changed_at: changed_at.map(convert::time_to),
            left_over: false,
        }));
    }
}

/// The exclusive right to send a deferred create.
pub(crate) struct CreateSendGuard {
    pub(crate) file: Arc<PendingCreate>,
    is_done: OwnedMutexGuard<bool>,
}

/// A client's deferred creates and preallocated inode numbers.
#[derive(Debug, Default)]
pub(crate) struct Creates {
    files: Mutex<BTreeMap<Ino, Arc<PendingCreate>>>,
    /// The length of `files`, readable without its lock.
    count: AtomicUsize,
    pool: Mutex<InodePool>,
    queue: Arc<Queue>,
    /// The timer task is running.
    pub(crate) watched: AtomicBool,
    /// Held shared during a create, from taking its inode number until its lease is recorded.
    creation_guard: RwLock<()>,
}

#[derive(Debug, Default)]
struct InodePool {
    numbers: VecDeque<ReservedInode>,
    /// A reservation request is in flight.
    reserving: bool,
    /// No numbers are handed out before this time.
    paused_until: BootTime,
    /// The server is assumed to have ample free space until this time.
    has_space_until: BootTime,
    /// Generation, incremented whenever the reserved numbers are invalidated.
    age: u64,
}

impl Creates {
    pub(super) fn new(queue: &Arc<Queue>) -> Creates {
        Creates { queue: Arc::clone(queue), ..Creates::default() }
    }

    /// Whether no create is deferred.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// The guard to hold while creating a file.
    pub(crate) fn creation_guard(&self) -> RwLockReadGuard<'_, ()> {
        self.creation_guard.read()
    }

    /// Takes a preallocated number; `None` if there is none or deferral is paused.
    pub(crate) fn take_reserved(&self, now: BootTime) -> Option<ReservedInode> {
        let mut pool = self.pool.lock();
        if now < pool.paused_until { None } else { pool.numbers.pop_front() }
    }

    /// Returns an unused number.
    pub(crate) fn put_back(&self, reserved: ReservedInode) {
        self.pool.lock().numbers.push_front(reserved);
    }

    /// The current generation, if the caller must reserve more numbers and pass them to
    /// [`fill`](Creates::fill).
    pub(crate) fn refill_generation(&self) -> Option<u64> {
        let mut pool = self.pool.lock();
        let low = !pool.reserving && pool.numbers.len() < POOL_LOW;
        pool.reserving |= low;
        low.then_some(pool.age)
    }

    /// Ends a reservation request and adds its numbers, if any.
    pub(crate) fn fill(&self, age: u64, numbers: impl IntoIterator<Item = ReservedInode>) {
        let mut pool = self.pool.lock();
        pool.reserving = false;
        if pool.age == age {
            pool.numbers.extend(numbers);
        }
    }

    /// Drops the numbers of a lost server or session. Waits until every file created with one has
    /// its lease, so that it can be reclaimed.
    pub(crate) fn drop_reserved(&self) {
        let _no_creation = self.creation_guard.write();
        let mut pool = self.pool.lock();
        pool.numbers.clear();
        pool.age += 1;
    }

    /// Suspends deferral for a while, because the server refused a create.
    pub(crate) fn pause(&self, now: BootTime) {
        let mut pool = self.pool.lock();
        (pool.paused_until, pool.has_space_until) = (now + PAUSE, now);
    }

    /// Whether deferral is suspended.
    pub(crate) fn is_paused(&self, now: BootTime) -> bool {
        now < self.pool.lock().paused_until
    }

    /// Records the free space report from the reply to a create.
    pub(crate) fn record_free_space(&self, roomy: bool, now: BootTime) {
        let until = if roomy { now + early_deadline(FREE_SPACE_TTL) } else { now };
        self.pool.lock().has_space_until = until;
    }

    /// Whether a commit can be assumed not to fail for lack of space.
    pub(crate) fn has_room(&self, now: BootTime) -> bool {
        now < self.pool.lock().has_space_until
    }

    /// Registers a create and calls `create_locally`, which makes the file visible. If that returns
    /// `None` or the journal fails, the create is withdrawn and its number is used for a later file.
    ///
    /// Registration comes first, so that a recall of the directory finds the file. No task may send
    /// it before the outcome is known, or the server would have a file with the reused number.
    pub(crate) fn register<T>(
        &self,
        file: Arc<PendingCreate>,
        create_locally: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let is_done = Arc::clone(&file.is_done).try_lock_owned().expect("not shared yet");
        self.add(Arc::clone(&file));
        let (reserved, guard) = (file.reserved, CreateSendGuard { file, is_done });
        let created = self.record(&guard.file).then(create_locally).flatten();
        if created.is_none() {
            self.end(guard);
            self.put_back(reserved);
        } else {
            self.queue.table.set_outcome(guard.file.request, Some(Outcome::Done(reserved.ino)));
        }
        created
    }

    fn add(&self, file: Arc<PendingCreate>) {
        if self.files.lock().insert(file.reserved.ino, file).is_none() {
            self.count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Journals a create for the next daemon. Returns whether it did.
    fn record(&self, file: &PendingCreate) -> bool {
        let mut record = Record::of_create(file.create_request()).for_kernel(file.request, false);
        (record.position, record.is_under_lock) = (file.position, file.is_under_lock);
        let record = if file.is_exclusive { record.exclusive(file.creds.uid) } else { record };
        self.queue.journal.write(&mut file.slot.lock(), record)
    }

    /// Appends a request that carries a create to the queue. The retry of a postponed create cancels
    /// nothing if it fails again, because programs have had time to learn of the first failure.
    pub(crate) fn enqueue(&self, file: &Arc<PendingCreate>, sending: SendOptions) -> Arc<Place> {
        let kind = if file.is_exclusive { ChangeKind::ExclusiveCreate } else { ChangeKind::Update };
        let change = Change::new(kind, file.creds.uid, Some(file.reserved.ino));
        let is_retry = file.was_sent.load(Ordering::Relaxed);
        let stage = if is_retry { Stage::Applied } else { Stage::Acknowledged };
        let is_fenced = |at: &u64| self.queue.is_fenced(Origin { uid: change.uid, position: *at });
        let made_at = sending.made_at.filter(is_fenced).or(Some(file.position));
        let sending = SendOptions { made_at, create: Some(Arc::clone(&file.slot)), ..sending };
        let place =
            self.queue.push(change.with_names(file.dir, [file.name.clone()]), stage, sending);
        file.was_sent.store(true, Ordering::Relaxed);
        place
    }

    /// The exclusive creates of a user that are not in the queue yet, up to that of `before`.
    pub(crate) fn unsent_locks(&self, uid: u32, before: Option<Ino>) -> Vec<Arc<PendingCreate>> {
        if self.is_empty() {
            return Vec::new();
        }
        let files = self.files.lock();
        let end = before.and_then(|ino| files.get(&ino)).map_or(u64::MAX, |own| own.position);
        let is_lock = |file: &&Arc<PendingCreate>| {
            let is_sent = file.was_sent.load(Ordering::Relaxed);
            file.is_exclusive && file.creds.uid == uid && file.position < end && !is_sent
        };
        files.values().filter(is_lock).cloned().collect()
    }

    /// Whether all of these creates were sent directly.
    pub(crate) fn are_sent(&self, files: &[Arc<PendingCreate>]) -> bool {
        files.iter().all(|file| self.queue.is_sent(file.reserved.ino) == Some(true))
    }

    /// Unregisters a create.
    pub(crate) fn remove(&self, ino: Ino) {
        let Some(file) = self.get(ino) else { return };
        // First, or the next daemon could create the file again after its removal.
        self.queue.journal.clear(file.slot.lock().take());
        if self.files.lock().remove(&ino).is_some() {
            self.count.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Whether the file's create is deferred.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        !self.is_empty() && self.files.lock().contains_key(&ino)
    }

    /// The deferred create of an inode, if any.
    pub(crate) fn get(&self, ino: Ino) -> Option<Arc<PendingCreate>> {
        self.files.lock().get(&ino).cloned()
    }

    /// All deferred creates.
    pub(crate) fn all(&self) -> Vec<Arc<PendingCreate>> {
        self.files.lock().values().cloned().collect()
    }

    /// The deferred creates in a directory.
    pub(crate) fn within(&self, dir: Ino) -> Vec<Arc<PendingCreate>> {
        self.files.lock().values().filter(|file| file.dir == dir).cloned().collect()
    }

    /// Changes the mode and owner of a deferred create. False if it is confirmed or being sent, or
    /// if the journal fails.
    pub(crate) fn change(&self, ino: Ino, set: &SetAttr) -> bool {
        let Some(file) = self.get(ino) else { return false };
        // The sender reads the change under this lock.
        let Some(_is_done) = file.is_done.try_lock().ok().filter(|is_done| !**is_done) else {
            return false;
        };
        let before = file.changed();
        let store = |set| *file.changed.lock() = set;
        let (mode, uid, gid) =
            (set.mode.or(before.mode), set.uid.or(before.uid), set.gid.or(before.gid));
        store(SetAttr { mode, uid, gid, ..before });
        let is_recorded = self.record(&file);
        if !is_recorded {
            store(before);
        }
        is_recorded
    }

    /// Waits for the right to send a create; `None` if it is already confirmed.
    pub(crate) async fn begin(&self, ino: Ino) -> Option<CreateSendGuard> {
        if self.is_empty() {
            return None;
        }
        let file = self.get(ino)?;
        let is_done = Arc::clone(&file.is_done).lock_owned().await;
        (!*is_done).then_some(CreateSendGuard { file, is_done })
    }

    /// Ends a create that is confirmed or abandoned.
    pub(crate) fn end(&self, mut guard: CreateSendGuard) {
        *guard.is_done = true;
        self.remove(guard.file.reserved.ino);
    }
}

/// Whether the refusal of a create is permanent, for example because the name is taken or the
/// directory or session is gone.
pub(crate) fn is_final(error: &FsError) -> bool {
    !matches!(
        error.code,
        Code::NoSpace
            | Code::QuotaExceeded
            | Code::NoLocks
            | Code::Unavailable
            | Code::Busy
            | Code::Interrupted
            | Code::Retry(_)
            | Code::Grace(_)
    )
}
