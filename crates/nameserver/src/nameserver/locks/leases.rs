//! Acquiring, releasing and rescuing leases and tokens (PROTOCOL 4.1, 4.4, 2.3).

use super::request::LeaseRequest;
use super::slots::LockSlots;
use crate::nameserver::coherence::Coherence;
use crate::nameserver::mutation::Guard;
use crate::nameserver::namespace::access::Access;
use crate::nameserver::namespace::lock_check::LockCheck;
use crate::nameserver::namespace::{late_journals, replaced};
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::state::State;
use crate::nameserver::state::lock_rights;
use crate::nameserver::state::machines::Machines;
use crate::nameserver::state::recall_pause::RecallPause;
use crate::nameserver::state::writers::WriteTarget;
use crate::nameserver::{Caller, resolve};
use dfs_core::access::{READ, WRITE};
use dfs_core::callback::Key;
use dfs_core::grant::{self, Grant, Mode};
use dfs_core::planted::{Fault, planted};
use dfs_core::range::Range;
use dfs_core::{
    BootTime, Code, Fence, FsError, GrantId, Ino, RequestId, Result, SessionId, limits, token,
};
use dfs_proto::convert::{ino_from, range_to};
use dfs_proto::v1;
use std::sync::Arc;
use tokio::time::Instant;

/// Grants and releases read and write leases.
pub struct Leases {
    state: Arc<State>,
    coherence: Arc<Coherence>,
    access: Arc<Access>,
    lock_check: Arc<LockCheck>,
    slots: Arc<LockSlots>,
}

impl Leases {
    constructor! {
        state: State,
        coherence: Coherence,
        access: Access,
        lock_check: LockCheck,
        slots: LockSlots,
    }

    /// Acquires a grant, waiting in the queue; dropping the future cancels the request. A writer
    /// also waits for other owners' persistent locks.
    pub async fn acquire(&self, caller: &Caller, request: LeaseRequest) -> Result<Grant> {
        let until = Instant::now() + request.wait.min(limits::LEASE_WAIT_MAX);
        loop {
            let wait = until - Instant::now();
            let grant =
                self.acquire_ignoring_locks(caller, LeaseRequest { wait, ..request }).await?;
            // Taking a persistent lock requires the lease, so this check cannot race with one.
            let free = match request.mode {
                Mode::Read => Ok(()),
                Mode::Write => self.lock_check.not_locked_by_others(caller, request.ino),
            };
            let Err(refused) = free else { return Ok(grant) };
            self.end(caller, Guard { ino: request.ino, grant: grant.id, fence: grant.fence });
            if request.nonblock || refused.code != Code::WouldBlock {
                return Err(refused);
            }
            self.slots.until_unlocked(caller, request.ino, until).await?;
        }
    }

    /// Acquires a lease for an ephemeral session, waiting out the grace period.
    pub async fn acquire_for(
        &self,
        session: &EphemeralSession,
        request: LeaseRequest,
    ) -> Result<Guard> {
        let grant = session.retry(|caller| async move { self.acquire(&caller, request).await });
        let grant = grant.await?;
        Ok(Guard { ino: request.ino, grant: grant.id, fence: grant.fence })
    }

    /// Releases a grant, even one that was already revoked.
    pub(crate) fn end(&self, caller: &Caller, guard: Guard) {
        self.state.lock().grant(self.state.clock.now(), release_event(caller, guard));
    }

    /// Like [`acquire`](Leases::acquire), but ignores persistent locks.
    pub(crate) async fn acquire_ignoring_locks(
        &self,
        caller: &Caller,
        request: LeaseRequest,
    ) -> Result<Grant> {
        self.access.check_scope_undelegated(caller, request.ino).await?;
        // The delegate may have changed the permissions.
        self.coherence.recall_for(caller.sid, request.ino).await?;
        let attr = resolve::attr(&*self.state.store, request.ino)?;
        let cx = self.state.context(caller);
        if request.mode == Mode::Write {
            self.state.may_change_inode(caller, request.ino)?;
        }
        let want = if request.mode == Mode::Write { WRITE } else { READ };
        resolve::demand_open(&cx, &*self.state.store, &attr, want, request.opened)?;
        resolve::demand_file(&attr)?;
        self.state.lock().admit(self.state.clock.now(), caller)?;
        // If the file shrinks during the wait, the client finds its token too small and asks again.
        let range = token::required(request.mode, request.range, attr.size);
        let grant = self.wait_for(caller, LeaseRequest { range, ..request }).await?;
        // A mount takes the lease of an open file again as the superuser.
        if request.mode == Mode::Write && (!request.opened || caller.who.uid != 0) {
            self.state.writers.record(WriteTarget::File(request.ino), caller.who.uid);
        }
        if grant.append
            && self.state.lock().hub.is_known_to_others(caller.sid, Key::Attr(request.ino))
        {
            let _paused = RecallPause::begin(&self.state, caller.sid, [grant.id]);
            self.coherence.notify_appender(request.ino).await;
        }
        Ok(grant)
    }

    async fn wait_for(&self, caller: &Caller, request: LeaseRequest) -> Result<Grant> {
        let now = self.state.clock.now();
        let event = |req| {
            grant::Event::Request(grant::Request {
                req,
                session: caller.sid,
                ino: request.ino,
                mode: request.mode,
                required: request.range,
                desired: if request.token { Range::ALL } else { request.range },
                nonblock: request.nonblock,
                deadline: now + request.wait.min(limits::LEASE_WAIT_MAX),
                min_hold: request.min_hold,
                append: request.append,
                passing: request.passing,
                token: request.token,
            })
        };
        self.wait_for_grant(caller, now, event).await
    }

    async fn wait_for_grant(
        &self,
        caller: &Caller,
        now: BootTime,
        event: impl FnOnce(RequestId) -> grant::Event,
    ) -> Result<Grant> {
        let waiting = {
            let mut machines = self.state.lock();
            machines.sessions.check(caller.sid, caller.epoch, now)?;
            if machines.grants.count(caller.sid) >= limits::GRANTS_PER_SESSION {
                fail!(NoLocks, "session {} has too many grants", caller.sid);
            }
            machines.request(now, event)
        };
        let cancel = |m: &mut Machines, now, req| m.grant(now, grant::Event::Cancel { req });
        self.state.wait_in_queue(waiting, cancel).await
    }

    /// Before an open, makes other clients that append to the file commit their writes. A client
    /// that does not respond in time is skipped.
    pub(crate) async fn publish(&self, caller: &Caller, ino: Ino) {
        let is_appended = self.state.lock().grants.is_appended(caller.sid, ino);
        match is_appended {
            true => self.recall_briefly(caller, LeaseRequest::for_publish(ino)).await,
            false => self.publish_size(caller, ino).await,
        }
    }

    /// Before attributes are read or set, makes a client commit the buffered writes with which it
    /// may have moved the end of the file. A client that does not respond in time is skipped.
    pub async fn publish_size(&self, caller: &Caller, ino: Ino) {
        let is_extended = self.state.lock().grants.is_extended(caller.sid, ino);
        if is_extended && self.access.check_scope(caller, ino).is_ok() {
            let request = LeaseRequest { range: token::APPEND, ..LeaseRequest::for_publish(ino) };
            self.recall_briefly(caller, request).await;
        }
    }

    async fn recall_briefly(&self, caller: &Caller, request: LeaseRequest) {
        let ino = request.ino;
        match self.wait_for(caller, request).await {
            Ok(grant) => {
                let guard = Guard { ino, grant: grant.id, fence: grant.fence };
                self.end_passing(caller, guard);
            }
            Err(error) => tracing::debug!(%ino, %error, "using the last committed version"),
        }
    }

    /// Releases a grant taken on a client's behalf, unless the client has since requested it.
    pub(crate) fn end_passing(&self, caller: &Caller, guard: Guard) {
        let mut machines = self.state.lock();
        let mut held = machines.grants.holders(guard.ino);
        let is_passing = |passing| passing || planted(Fault::PassingLeaseReturned);
        if held.any(|grant| grant.id == guard.grant && is_passing(grant.passing)) {
            drop(held);
            machines.grant(self.state.clock.now(), release_event(caller, guard));
        }
    }

    /// Releases a grant.
    pub fn release(&self, caller: &Caller, guard: Guard) -> Result<()> {
        self.apply_release(caller, guard, release_event(caller, guard))
    }

    /// Releases several grants, skipping those that are gone. Errors: `Invalid` if they are more
    /// than a session can hold.
    pub fn release_all(
        &self,
        caller: &Caller,
        guards: impl ExactSizeIterator<Item = Guard>,
    ) -> Result<()> {
        if guards.len() > limits::GRANTS_PER_SESSION {
            fail!(Invalid, "cannot release {} grants in one call", guards.len());
        }
        // The lock is taken per grant, so that a long batch delays no other request.
        for guard in guards {
            match self.release(caller, guard) {
                Err(error) if error.code != Code::Fenced => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Releases a part of a token.
    pub fn release_part(&self, caller: &Caller, guard: Guard, range: Range) -> Result<()> {
        let Guard { ino, grant: id, .. } = guard;
        self.apply_release(
            caller,
            guard,
            grant::Event::Return { session: caller.sid, ino, id, range },
        )
    }

    fn apply_release(&self, caller: &Caller, guard: Guard, event: grant::Event) -> Result<()> {
        let now = self.state.clock.now();
        let mut machines = self.state.lock();
        machines.sessions.check_read(caller.sid, caller.epoch, now)?;
        if !machines.has_grant(caller.sid, guard) {
            // K9
            fail!(Fenced, "grant {} is gone", guard.grant);
        }
        machines.grant(now, event);
        Ok(())
    }

    /// Regrants a write lease to a session that lost it with unsaved data, provided that nothing
    /// was committed since and no other session keeps the file (K18).
    pub async fn rescue(
        &self,
        caller: &Caller,
        ino: Ino,
        base_ver: u64,
        old_fence: Fence,
    ) -> Result<Grant> {
        self.state.may_change(caller)?;
        let writable = || {
            self.access.check_scope(caller, ino)?;
            let (cx, store) = (self.state.context(caller), &*self.state.store);
            let attr = resolve::attr(store, ino)?;
            resolve::demand_open(&cx, store, &attr, WRITE, true).map(|()| attr)
        };
        let attr = self.access.recheck_denial(caller, ino, writable).await?;
        if attr.content_ver != base_ver && !planted(Fault::NoBaseCheck) {
            fail!(Fenced, "inode {ino} has changed since version {base_ver}");
        }
        replaced::check(&self.state, caller, &attr, old_fence)?;
        self.state.lock().admit(self.state.clock.now(), caller)?;
        let old = Guard { ino, grant: GrantId(old_fence.0), fence: old_fence };
        let first = self.state.inspect().rescued.get(&old_fence).copied().unwrap_or(old_fence);
        Box::pin(lock_rights::recall(&self.state, ino..=ino, lock_rights::BRIEF_WAIT)).await;
        let allowed = Box::pin(late_journals::check(&self.state, &self.access, caller, old)).await;
        let allowed = allowed.and(self.state.lock().may_rescue(caller.sid, ino));
        // The old lease still exists if these checks have fenced its commit.
        if allowed.as_ref().is_err_and(|error| error.code == Code::Fenced) {
            self.end(caller, old);
        }
        allowed?;
        if self.state.inspect().grants.holders(ino).any(|grant| grant.session != caller.sid) {
            // A holder that has written nothing is no conflict.
            Box::pin(self.recall_briefly(caller, LeaseRequest::before_rescue(ino))).await;
        }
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
        let grant = self.wait_for_grant(caller, self.state.clock.now(), event).await?;
        let is_base = resolve::attr(&*self.state.store, ino)?.content_ver == base_ver;
        if (is_base || planted(Fault::NoBaseCheck))
            && self.lock_check.not_locked_by_others(caller, ino).is_ok()
        {
            let mut machines = self.state.lock();
            let (author, _) = machines.author_now(caller.sid);
            machines.rescued.insert(grant.fence, first);
            machines.authors.rescued(ino, author);
            return Ok(grant);
        }
        self.end(caller, Guard { ino, grant: grant.id, fence: grant.fence });
        Err(FsError::new(Code::Fenced, format!("inode {ino} was committed or locked meanwhile")))
    }

    /// Records that all data under a lease is committed, which ends the checks of a rescue.
    pub fn saved(&self, sid: SessionId, guard: Guard) {
        let mut machines = self.state.lock();
        // A replayed request succeeds whichever grant it names.
        if machines.has_grant(sid, guard) {
            machines.rescued.remove(&guard.fence);
        }
    }

    /// A grant with the size that quotas leave its file. That is only a hint; the commit decides.
    pub fn for_writer(&self, grant: &Grant) -> v1::Grant {
        let bytes_max = self.state.catalog.file_bytes_max(&*self.state.store, grant.ino);
        let file_bytes_max = bytes_max.unwrap_or_default();
        v1::Grant { file_bytes_max, ..grant_to(grant, self.state.clock.now()) }
    }

    /// The lease on a file that the caller just created; `None` if another session got it first.
    pub async fn lease_of_new(&self, caller: &Caller, ino: Ino) -> Result<Option<v1::Grant>> {
        let request = LeaseRequest::for_new_file(ino);
        match self.acquire(caller, request).await {
            Ok(granted) => Ok(Some(self.for_writer(&granted))),
            Err(error) if error.code == Code::WouldBlock && !planted(Fault::NewFileRefused) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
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
        token: grant.token,
        file_bytes_max: None,
    }
}
