//! The life cycle of uploads (PROTOCOL 4.3). An upload is a version number, which protects the
//! objects that are named after it until they are committed or the upload ends.

use super::interrupted::InterruptedUploads;
use super::reservation::{Reservation, Reservations};
use crate::nameserver::Caller;
use crate::nameserver::committer::Work;
use crate::nameserver::mutation::Guard;
use crate::nameserver::state::closes::CloseWait;
use crate::nameserver::state::writers::{self, WriteTarget};
use crate::nameserver::state::{Claimant, Expendable, Shortage, State};
use crate::storage::objects::Admission;
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::history::retention;
use dfs_core::range::Range;
use dfs_core::{Code, Fence, FsError, Ino, Result, SessionId, limits};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// The wait for full file stores to report space that something else has freed, and its interval.
const STORES_WAIT: Duration = Duration::from_secs(6);
const STORES_POLL: Duration = Duration::from_millis(250);
/// Longest time for which a write is repeated because others take the space that it has freed.
const RETRY_MAX: Duration = Duration::from_secs(120);
/// Checksums, headers and partly used blocks add at most this part to the size of large objects.
const OVERHEAD_PART: u64 = 512;
/// The space for the commit of an upload to the file stores.
const HEADROOM: u64 = 1 << 20;

/// Begins, checks and ends uploads.
pub struct UploadManager {
    state: Arc<State>,
    /// The data of uploads that may be resumed.
    pub interrupted: Arc<InterruptedUploads>,
    reservations: Reservations,
}

impl UploadManager {
    pub(in crate::nameserver) fn new(state: &Arc<State>) -> UploadManager {
        let interrupted = Arc::<InterruptedUploads>::default();
        state.resumable.get_or_init(|| Arc::downgrade(&interrupted) as Weak<dyn Expendable>);
        UploadManager { state: state.clone(), interrupted, reservations: Reservations::default() }
    }

    /// Reserves a version number for objects that a commit will name.
    pub async fn new_upload(&self, caller: &Caller, guard: Guard, bytes: u64) -> Result<u64> {
        self.begin(caller, guard, bytes, false).await
    }

    /// The same. Data that `was_refused` before must not fill the file stores at each retry.
    pub async fn begin(
        &self,
        caller: &Caller,
        guard: Guard,
        bytes: u64,
        was_refused: bool,
    ) -> Result<u64> {
        {
            let machines = self.state.lock();
            machines.sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
            let (ino, id, fence) = (guard.ino, guard.grant, guard.fence);
            // The commit checks the range.
            machines.grants.check_commit(caller.sid, ino, id, fence, Range::new(0, 0))?;
            if machines.uploads.count(caller.sid) >= limits::UPLOADS_PER_SESSION {
                fail!(Busy, "session {} has too many uploads", caller.sid);
            }
        }
        if !self.state.catalog.tables().quotas.is_empty()
            && let Some(row) = self.state.store.inode(guard.ino)?
        {
            // The commit is exact. This only saves an upload that cannot fit.
            let growth = bytes.saturating_sub(row.attr.blocks.saturating_mul(512)).cast_signed();
            let (state, mut closes) = (&*self.state, CloseWait::new(&self.state));
            while let Err(error) = state.catalog.check_growth(&*state.store, &row.attr, growth) {
                Box::pin(closes.before_retry(state, error)).await?;
            }
        }
        let writer = writers::of_file(&self.state, guard.ino).unwrap_or(caller.who.uid);
        if self.state.objects.is_shared() {
            // The file stores admit the objects. This disk only has to take their commit.
            let reclaimed =
                self.state.reclaim_for_commits(Claimant::User(writer), || HEADROOM).await;
            let fits = bytes.min(HEADROOM) <= self.state.objects.statfs()?.available;
            require!(fits || reclaimed?, NoSpace, "the disk of the name server is full");
        }
        if was_refused || !self.state.objects.is_shared() {
            // A mount has already accepted this data, so it need not respect reservations.
            self.check_fits(writer, bytes, || 0).await?;
        }
        self.reserve_version(caller.sid, Some(guard.fence)).await
    }

    /// Reserves space for an announced upload. Fails with `NoSpace` if it would not fit beside the
    /// other reservations even without history. No history gives way before the data arrives.
    pub(super) async fn reserve_space(&self, writer: u32, bytes: u64) -> Result<Reservation<'_>> {
        let checked = AtomicU64::new(0);
        let others = || {
            let total = self.reservations.total();
            checked.store(total, Ordering::Relaxed);
            total
        };
        loop {
            self.check_fits(writer, bytes, others).await?;
            if let Some(added) = self.reservations.add(bytes, checked.load(Ordering::Relaxed)) {
                return Ok(added);
            }
        }
    }

    /// Reserves space that an upload may not need, if that leaves as much free for others.
    pub(super) fn reserve_if_ample(&self, bytes: u64) -> Option<Reservation<'_>> {
        loop {
            let checked = self.reservations.total();
            if self.missing_for(bytes.saturating_mul(2).saturating_add(checked)) > 0 {
                return None;
            }
            if let Some(added) = self.reservations.add(bytes, checked) {
                return Some(added);
            }
        }
    }

    async fn check_fits(&self, writer: u32, bytes: u64, others: impl Fn() -> u64) -> Result<()> {
        let patience = if self.state.objects.is_shared() { STORES_WAIT } else { Duration::ZERO };
        let missing = || self.missing_for(bytes.saturating_add(others()));
        let fits =
            Box::pin(self.state.can_reclaim(Claimant::User(writer), missing, patience)).await?;
        if !fits {
            let beside = if others() > 0 { " beside the uploads in progress" } else { "" };
            fail!(NoSpace, "{bytes} bytes do not fit on the server{beside}");
        }
        Ok(())
    }

    /// Whether the objects of an upload would leave less than the headroom.
    pub(crate) fn displaces_history(&self, bytes: u64) -> bool {
        let headroom = || self.state.objects.space().map_or(0, |it| retention::headroom(it.total));
        bytes > limits::INLINE_MAX && self.is_space_short(bytes.saturating_add(headroom()))
    }

    /// Whether `bytes` exceed the space that is free and not reserved.
    fn is_space_short(&self, bytes: u64) -> bool {
        self.missing_for(bytes.saturating_add(self.reservations.total())) > 0
    }

    /// By how much `bytes` exceed the free space for file data; 0 if that is unknown.
    fn missing_for(&self, bytes: u64) -> u64 {
        let objects = &self.state.objects;
        let room = match objects.is_shared() {
            // While no file store is known, the capacity is 0.
            true => objects.space().ok().filter(|it| it.total > 0).map(|it| it.available),
            false => objects.room().ok(),
        };
        room.map_or(0, |room| bytes.saturating_add(bytes / OVERHEAD_PART).saturating_sub(room))
    }

    /// Reserves a version number for a file that is not known yet, unless the session has many.
    pub async fn new_spare(&self, caller: &Caller) -> Option<u64> {
        let has_few = self.state.lock().uploads.count(caller.sid) < limits::SPARE_UPLOADS_BELOW;
        if has_few { self.reserve_for(caller).await.ok() } else { None }
    }

    /// Makes a spare upload end with the grant under which it is used, so that its objects are
    /// collected if no commit names them. The create of its file may have been postponed.
    pub fn use_spare(&self, caller: &Caller, guard: Guard, ver: u64) -> Result<u64> {
        let (mut machines, sid) = (self.state.lock(), caller.sid);
        machines.sessions.check(sid, caller.epoch, self.state.clock.now())?;
        match machines.has_grant(sid, guard) || machines.reserved.has(sid, guard.ino) {
            true => machines.uploads.bind(ver, sid, guard.fence),
            false => machines.uploads.committed(ver, sid),
        }
        Ok(ver)
    }

    /// A version number for objects that the server writes for a mount.
    pub(super) async fn reserve_for(&self, caller: &Caller) -> Result<u64> {
        self.state.may_change(caller)?;
        self.state.lock().sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
        self.reserve_version(caller.sid, None).await
    }

    /// A version number whose objects are kept until a commit names them, or its grant or session
    /// ends.
    pub async fn reserve_version(&self, sid: SessionId, fence: Option<Fence>) -> Result<u64> {
        let ver = self.state.commit_work(Work::Version).await?.number;
        self.state.lock().uploads.begin(ver, sid, fence);
        Ok(ver)
    }

    /// Checks that the caller may write this object, which requires an active upload.
    pub fn may_upload(&self, caller: &Caller, name: ObjectName) -> Result<()> {
        let machines = self.state.lock();
        machines.sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
        if machines.uploads.is_live(name, caller.sid) {
            return self.state.read_only.get().cloned().map_or(Ok(()), Err);
        }
        let text = format!("session {} has no upload {}", caller.sid, name.born);
        Err(FsError::new(Code::Fenced, text))
    }

    /// Checks that the caller's commit may refer to an object: it must have been written for this
    /// file under an active upload, and be stored up to `end`.
    pub fn check_object(
        &self,
        caller: &Caller,
        name: ObjectName,
        ino: Ino,
        end: u64,
    ) -> Result<()> {
        let text = || format!("a commit of inode {ino} names {name:?}, which is not stored for it");
        let stored = if name.ino == ino { self.state.objects.content_len(name)? } else { None };
        // Remote stores acknowledge to the client first and report to the name server later.
        let elsewhere = name.ino == ino && stored.is_none() && self.state.objects.is_shared();
        if !elsewhere && stored.is_none_or(|len| len < end) {
            return Err(FsError::new(Code::Invalid, text()));
        }
        self.may_upload(caller, name)
    }

    /// Ends an upload whose objects have been committed.
    pub fn upload_done(&self, sid: SessionId, ver: u64) {
        self.state.lock().uploads.committed(ver, sid);
    }

    /// Allocates the name of object `count` of a version, whose bytes begin at `off` of the file.
    pub fn object_name(&self, ino: Ino, born: u64, count: u32, off: u64) -> Result<ObjectName> {
        let n = match self.state.objects.stripes() {
            None => count,
            Some(stripes) => stripes.of_file(&self.state.store.xattrs(ino)?).number(count, off),
        };
        let name = ObjectName { ino, born, n };
        self.note_stored(name);
        Ok(name)
    }

    /// Records that an object is being stored, so that it is collected if its upload is abandoned.
    pub fn note_stored(&self, name: ObjectName) {
        self.state.lock().uploads.note_stored(name);
    }

    /// The stored objects whose uploads have ended since the last call.
    pub fn take_ended_uploads(&self) -> Vec<ObjectName> {
        self.state.lock().uploads.take_ended()
    }

    /// Records that a path API client will write a file to the file stores under this version.
    pub fn expect_file(&self, born: u64) {
        let now = self.state.clock.now();
        // Such a file belongs to the superuser.
        self.record_writer(WriteTarget::Upload(born), 0);
        self.state.lock().uploads.expect(born, now);
    }

    /// Records whose history gives way to a write.
    pub(super) fn record_writer(&self, target: WriteTarget, uid: u32) {
        self.state.writers.record(target, uid);
    }

    /// Records that the expected file has been committed.
    pub fn file_arrived(&self, born: u64) {
        self.state.lock().uploads.arrived(born);
    }

    /// Fails with `Grace` while clients reclaim their uploads and pins after a restart.
    pub fn knows_uploads(&self) -> Result<()> {
        if self.state.lock().sessions.in_grace() {
            let after = Duration::from_secs(1);
            return Err(FsError::new(Code::Grace(after), "clients are reclaiming their uploads"));
        }
        Ok(())
    }

    /// Makes later version numbers greater than that of an object from a lost history.
    pub async fn skip_versions(&self, floor: u64) -> Result<()> {
        self.state.lock().uploads.disown_up_to(floor);
        self.state.commit_work(Work::VersionsAbove(floor)).await.map(drop)
    }

    /// Frees space until an object fits beside those being written. Keep the result until it is
    /// written. If too little can be freed, the write itself decides whether it fits.
    pub async fn admit(&self, name: ObjectName, len: u64) -> Result<Admission> {
        Box::pin(self.make_room_at_stores(name)).await?;
        let objects = &self.state.objects;
        let missing = || Some(objects.shortfall(len)).filter(|bytes| *bytes > 0);
        loop {
            if let Some(admission) = objects.admit(name, len).await {
                return Ok(admission);
            }
            let claimant = Box::pin(writers::of_object(&self.state, name)).await;
            if !self.state.reclaim(Shortage::Data, claimant, missing).await? {
                return Ok(Admission::default());
            }
        }
    }

    /// Makes history give way if the file stores are full. Fails with `NoSpace` if they stay so.
    pub(super) async fn make_room_at_stores(&self, name: ObjectName) -> Result<()> {
        make_room_at_stores(&self.state, name).await
    }

    /// Starts to write an object, after freeing space for it. The `permit` ends with the write.
    pub(super) async fn start_write(
        &self,
        name: ObjectName,
        bytes: Bytes,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<JoinHandle<Result<()>>> {
        let (admission, state) = (self.admit(name, bytes.len() as u64).await?, self.state.clone());
        Ok(dfs_threads::spawn(async move {
            let (_admission, _permit, began) = (admission, permit, Instant::now());
            loop {
                match state.objects.write(name, bytes.clone()).await {
                    // Other writes have taken the space.
                    Err(_) if state.objects.are_stores_full() && began.elapsed() < RETRY_MAX => {
                        make_room_at_stores(&state, name).await?
                    }
                    written => return written,
                }
            }
        }))
    }

    /// Ends an upload of any session.
    pub fn end_of_any_session(&self, ver: u64) {
        self.state.lock().uploads.end(ver);
    }
}

async fn make_room_at_stores(state: &State, name: ObjectName) -> Result<()> {
    if !state.objects.are_stores_full() {
        return Ok(());
    }
    let claimant = writers::of_object(state, name).await;
    let (began, missing) = (Instant::now(), || state.objects.are_stores_full().then_some(0));
    while !state.reclaim(Shortage::Data, claimant, missing).await? {
        require!(began.elapsed() <= STORES_WAIT, NoSpace, "the file stores are full");
        sleep(STORES_POLL).await;
    }
    Ok(())
}
