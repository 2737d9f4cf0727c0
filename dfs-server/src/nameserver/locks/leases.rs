//! Acquiring, releasing and rescuing read and write leases (PROTOCOL 4.1, 2.3).

use crate::nameserver::committer::Work;
use crate::nameserver::data::content::{ContentRequest, Found};
use crate::nameserver::mutation::{Applied, Guard, Mutation};
use crate::nameserver::state::machines::Machines;
use crate::nameserver::{Caller, NameServer, resolve};
use dfs_core::access::{READ, WRITE};
use dfs_core::extent::{Extent, ObjectName};
use dfs_core::grant::{self, Grant, Mode};
use dfs_core::hub::Key;
use dfs_core::planted::{Fault, planted};
use dfs_core::range::Range;
use dfs_core::{
    BootTime, Code, Fence, FsError, GrantId, Ino, RequestId, Result, SessionId, limits,
};
use dfs_proto::convert::{ino_from, range_to};
use dfs_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum attempts to reacquire a lease that a concurrent call released.
const LEASE_TRIES: usize = 8;

/// Maximum wait for an appender to commit; longer than its minimum hold time.
const PUBLISH_WAIT: Duration = Duration::from_secs(1);

/// The parameters of a lease request.
#[derive(Clone, Copy, Debug)]
pub struct LeaseRequest {
    /// The inode.
    pub ino: Ino,
    /// The byte range.
    pub range: Range,
    /// Read or write.
    pub mode: Mode,
    /// Refuse instead of waiting.
    pub nonblock: bool,
    /// Longest wait.
    pub wait: Duration,
    /// Minimum time before the lease can be recalled.
    pub min_hold: Duration,
    /// The file is going to be appended to.
    pub append: bool,
    /// Held briefly by the server on the client's behalf; see [`NameServer::end_passing`].
    pub passing: bool,
    /// Permission was checked when the handle was opened.
    pub opened: bool,
}

impl NameServer {
    /// Acquires a grant, waiting in the queue; dropping the future cancels the request. A writer
    /// also waits for other owners' persistent locks.
    pub async fn acquire(
        self: &Arc<Self>,
        caller: &Caller,
        request: LeaseRequest,
    ) -> Result<Grant> {
        let until = Instant::now() + request.wait.min(limits::LEASE_WAIT_MAX);
        loop {
            let wait = until - Instant::now();
            let grant =
                self.acquire_ignoring_locks(caller, LeaseRequest { wait, ..request }).await?;
            // Taking a persistent lock requires the lease, so this check cannot race with one.
            let free = match request.mode {
                Mode::Read => Ok(()),
                Mode::Write => self.not_locked_by_others(caller, request.ino),
            };
            let Err(refused) = free else { return Ok(grant) };
            self.end(caller, Guard { ino: request.ino, grant: grant.id, fence: grant.fence });
            if request.nonblock || refused.code != Code::WouldBlock {
                return Err(refused);
            }
            self.until_unlocked(caller, request.ino, until).await?;
        }
    }

    /// Releases a grant, even one that was already revoked.
    pub(crate) fn end(&self, caller: &Caller, guard: Guard) {
        self.lock().grant(self.clock.now(), release_event(caller, guard));
    }

    /// Like [`acquire`](NameServer::acquire), but ignores persistent locks.
    pub(crate) async fn acquire_ignoring_locks(
        self: &Arc<Self>,
        caller: &Caller,
        request: LeaseRequest,
    ) -> Result<Grant> {
        self.reaches(caller, request.ino)?;
        let attr = resolve::attr(&*self.store, request.ino)?;
        let cx = self.context(caller);
        if request.mode == Mode::Write {
            self.may_change(caller)?;
        }
        let want = if request.mode == Mode::Write { WRITE } else { READ };
        resolve::demand_open(&cx, &*self.store, &attr, want, request.opened)?;
        resolve::demand_file(&attr)?;
        self.lock().admit(self.clock.now(), caller)?;
        let grant = self.wait_for(caller, request).await?;
        if grant.append && self.lock().hub.is_known_to_others(caller.sid, Key::Attr(request.ino)) {
            self.notify_appender(request.ino).await;
        }
        Ok(grant)
    }

    async fn wait_for(self: &Arc<Self>, caller: &Caller, request: LeaseRequest) -> Result<Grant> {
        let now = self.clock.now();
        let event = |req| {
            grant::Event::Request(grant::Request {
                req,
                session: caller.sid,
                ino: request.ino,
                mode: request.mode,
                required: request.range,
                desired: request.range,
                nonblock: request.nonblock,
                deadline: now + request.wait.min(limits::LEASE_WAIT_MAX),
                min_hold: request.min_hold,
                append: request.append,
                passing: request.passing,
            })
        };
        self.wait_for_grant(caller, now, event).await
    }

    async fn wait_for_grant(
        self: &Arc<Self>,
        caller: &Caller,
        now: BootTime,
        event: impl FnOnce(RequestId) -> grant::Event,
    ) -> Result<Grant> {
        let waiting = {
            let mut machines = self.lock();
            machines.sessions.check(caller.sid, caller.epoch, now)?;
            if machines.grants.count(caller.sid) >= limits::GRANTS_PER_SESSION {
                let text = format!("session {} has too many grants", caller.sid);
                return Err(FsError::new(Code::NoLocks, text));
            }
            machines.request(now, event)
        };
        let cancel = |m: &mut Machines, now, req| m.grant(now, grant::Event::Cancel { req });
        self.wait_in_queue(waiting, cancel).await
    }

    /// Takes a grant together with the content it is based on.
    pub async fn acquire_with_content(
        self: &Arc<Self>,
        caller: &Caller,
        request: LeaseRequest,
        wanted: ContentRequest,
    ) -> Result<(Grant, Found)> {
        let grant = self.acquire(caller, request).await?;
        let found =
            self.content(caller, request.ino, ContentRequest { opened: true, ..wanted }).await?;
        Ok((grant, found))
    }

    /// Before an open, makes other clients that append to the file commit their writes. A client
    /// that does not respond in time is skipped.
    pub(crate) async fn publish(self: &Arc<Self>, caller: &Caller, ino: Ino) {
        if !self.lock().grants.is_appended(caller.sid, ino) {
            return;
        }
        let request = LeaseRequest {
            ino,
            range: Range::ALL,
            mode: Mode::Read,
            nonblock: false,
            wait: PUBLISH_WAIT,
            min_hold: Duration::ZERO,
            append: false,
            passing: true,
            opened: true,
        };
        match self.wait_for(caller, request).await {
            Ok(grant) => {
                let guard = Guard { ino, grant: grant.id, fence: grant.fence };
                self.end_passing(caller, guard);
            }
            Err(error) => tracing::debug!(%ino, %error, "opening the last committed version"),
        }
    }

    /// Releases a grant taken on a client's behalf, unless the client has since requested it.
    fn end_passing(&self, caller: &Caller, guard: Guard) {
        let mut machines = self.lock();
        let mut held = machines.grants.holders(guard.ino);
        let is_passing = |passing| passing || planted(Fault::PassingLeaseReturned);
        if held.any(|grant| grant.id == guard.grant && is_passing(grant.passing)) {
            drop(held);
            machines.grant(self.clock.now(), release_event(caller, guard));
        }
    }

    /// Releases a grant.
    pub fn release(&self, caller: &Caller, guard: Guard) -> Result<()> {
        let now = self.clock.now();
        let mut machines = self.lock();
        machines.sessions.check_read(caller.sid, caller.epoch, now)?;
        if !machines.has_grant(caller.sid, guard) {
            // K9
            return Err(FsError::new(Code::Fenced, format!("grant {} is gone", guard.grant)));
        }
        machines.grant(now, release_event(caller, guard));
        Ok(())
    }

    /// Regrants a write lease to a session that lost it with unsaved data, provided that nothing
    /// was committed since and no other session holds the file (K18).
    pub async fn rescue(
        self: &Arc<Self>,
        caller: &Caller,
        ino: Ino,
        base_ver: u64,
        old_fence: Fence,
    ) -> Result<Grant> {
        self.may_change(caller)?;
        self.reaches(caller, ino)?;
        let attr = resolve::attr(&*self.store, ino)?;
        resolve::demand_open(&self.context(caller), &*self.store, &attr, WRITE, true)?;
        if attr.content_ver != base_ver && !planted(Fault::NoBaseCheck) {
            let text = format!("inode {ino} has changed since version {base_ver}");
            return Err(FsError::new(Code::Fenced, text));
        }
        let now = self.clock.now();
        self.lock().admit(now, caller)?;
        let event = |req| {
            grant::Event::Rescue(grant::Rescue {
                req,
                session: caller.sid,
                ino,
                range: Range::ALL,
                old_fence,
                min_hold: limits::LEASE_HOLD_MIN,
            })
        };
        let grant = self.wait_for_grant(caller, now, event).await?;
        let is_base = resolve::attr(&*self.store, ino)?.content_ver == base_ver;
        if (is_base || planted(Fault::NoBaseCheck))
            && self.not_locked_by_others(caller, ino).is_ok()
        {
            return Ok(grant);
        }
        self.end(caller, Guard { ino, grant: grant.id, fence: grant.fence });
        Err(FsError::new(Code::Fenced, format!("inode {ino} was committed or locked meanwhile")))
    }

    /// Reserves a version number for objects that a commit will name.
    pub async fn new_upload(
        self: &Arc<Self>,
        caller: &Caller,
        guard: Guard,
        bytes: u64,
    ) -> Result<u64> {
        {
            let machines = self.lock();
            machines.sessions.check(caller.sid, caller.epoch, self.clock.now())?;
            let (ino, id, fence) = (guard.ino, guard.grant, guard.fence);
            machines.grants.check_commit(caller.sid, ino, id, fence, Range::ALL)?;
            if machines.uploads.count(caller.sid) >= limits::UPLOADS_PER_SESSION {
                let text = format!("session {} has too many uploads", caller.sid);
                return Err(FsError::new(Code::Busy, text));
            }
        }
        self.make_room(bytes).await;
        if self.objects.statfs()?.available < bytes {
            let text = format!("{bytes} bytes do not fit on the file store");
            return Err(FsError::new(Code::NoSpace, text));
        }
        self.reserve_version(caller.sid, Some(guard.fence)).await
    }

    /// A version number whose objects are kept until a commit names them, or its grant or session
    /// ends.
    pub async fn reserve_version(
        self: &Arc<Self>,
        sid: SessionId,
        fence: Option<Fence>,
    ) -> Result<u64> {
        let ver = self.commit_work(Work::Version).await?.number;
        self.lock().uploads.begin(ver, sid, fence);
        Ok(ver)
    }

    /// The lease on a file that the caller just created; `None` if another session got it first.
    pub async fn lease_of_new(
        self: &Arc<Self>,
        caller: &Caller,
        ino: Ino,
    ) -> Result<Option<v1::Grant>> {
        let request = LeaseRequest {
            ino,
            range: Range::ALL,
            mode: Mode::Write,
            nonblock: true,
            wait: Duration::ZERO,
            min_hold: limits::LEASE_HOLD_MIN,
            append: false,
            passing: false,
            opened: true,
        };
        match self.acquire(caller, request).await {
            Ok(granted) => Ok(Some(grant_to(&granted, self.clock.now()))),
            Err(error) if error.code == Code::WouldBlock && !planted(Fault::NewFileRefused) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Checks that the caller may write this object, which requires an active upload.
    pub fn may_upload(&self, caller: &Caller, name: ObjectName) -> Result<()> {
        let machines = self.lock();
        machines.sessions.check(caller.sid, caller.epoch, self.clock.now())?;
        if machines.uploads.is_live(name, caller.sid) {
            return Ok(());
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
        let stored = if name.ino == ino { self.objects.content_len(name)? } else { None };
        // Remote stores acknowledge to the client first and report to the name server later.
        let elsewhere = name.ino == ino && stored.is_none() && self.objects.is_shared();
        if !elsewhere && stored.is_none_or(|len| len < end) {
            return Err(FsError::new(Code::Invalid, text()));
        }
        self.may_upload(caller, name)
    }

    /// Ends an upload whose objects have been committed.
    pub fn upload_done(&self, sid: SessionId, ver: u64) {
        self.lock().uploads.committed(ver, sid);
    }

    /// Schedules a compaction check for the parts of a file that a commit changed.
    pub fn touched(&self, ino: Ino, extents: &[Extent]) {
        self.notes.touched(ino, extents.iter().map(|extent| extent.range), self.clock.now());
    }

    /// Schedules a compaction check after a truncation to `size`.
    pub fn truncated(&self, ino: Ino, size: u64) {
        if !size.is_multiple_of(limits::STRIPE_UNIT) {
            self.replaced(ino, Range::of_len(size, 1));
        }
    }

    /// Schedules a compaction check for a range that a clone replaced.
    pub fn replaced(&self, ino: Ino, range: Range) {
        self.notes.touched(ino, [range], self.clock.now());
    }

    /// Executes a change that needs the write lease only for its duration, such as a truncation by
    /// path. The lease is released afterwards unless the session already held it.
    pub async fn mutate_under_lease(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        mut mutation: Mutation,
    ) -> Result<Applied> {
        let request = LeaseRequest {
            ino,
            range: Range::ALL,
            mode: Mode::Write,
            nonblock: false,
            wait: limits::LEASE_WAIT_MAX,
            min_hold: Duration::ZERO,
            append: false,
            passing: true,
            // The operation checks the caller's permissions itself.
            opened: true,
        };
        for _ in 0..LEASE_TRIES {
            let grant = self.acquire(&caller, request).await?;
            let guard = Guard { ino, grant: grant.id, fence: grant.fence };
            mutation.guards = vec![guard];
            let answer = self.mutate(caller.clone(), mutation.clone()).await;
            self.end_passing(&caller, guard);
            match answer {
                // A concurrent call of the same session released the shared lease.
                Err(error) if error.code == Code::Fenced => continue,
                answer => return answer,
            }
        }
        Err(crate::nameserver::namespace::reads::busy("lease"))
    }
}

fn release_event(caller: &Caller, guard: Guard) -> grant::Event {
    let Guard { ino, grant: id, fence } = guard;
    grant::Event::Release { session: caller.sid, ino, id, fence }
}

/// Builds a grant reference from its wire fields.
pub fn guard(ino: u64, grant: u64, fence: u64) -> Guard {
    Guard { ino: ino_from(ino), grant: GrantId(grant), fence: Fence(fence) }
}

/// Converts a grant to its wire form.
pub fn grant_to(grant: &Grant, now: BootTime) -> v1::Grant {
    v1::Grant {
        id: grant.id.0,
        fence: grant.fence.0,
        min_hold_ms: grant.min_until.since(now).as_millis().min(u128::from(u32::MAX)) as u32,
        range: Some(range_to(grant.range)),
        write: grant.mode == Mode::Write,
    }
}
