//! The grants and the wait queue of one inode.

use crate::planted::{Fault, planted};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::record::{Owner, TokenRanges};
use super::{Effect, Grant, Mode, Reclaim, Request, Rescue, State};
use crate::limits::GRANT_WAITERS;
use crate::range::Range;
use crate::seq::Sequencer;
use crate::{BootTime, Code, Fence, FsError, GrantId, Ino, RequestId, Result, SessionId};

/// What a step of a manager may use besides its own state.
pub(super) struct Step<'a> {
    pub(super) now: BootTime,
    pub(super) seq: &'a mut Sequencer,
    /// Sessions that have lapsed but not ended.
    pub(super) lapsed: &'a BTreeSet<SessionId>,
    pub(super) out: &'a mut Vec<Effect>,
}

#[derive(Debug)]
pub(super) struct HeldGrant {
    pub(super) grant: Grant,
    pub(super) state: State,
    /// Number of commits in flight under the grant, including replies that deliver it (K7).
    pub(super) commits: u32,
    /// The holder released it while a commit was in flight; it ends with the last such commit.
    pub(super) released: bool,
    /// The remaining bytes of a token; `None` for a lease.
    pub(super) parts: Option<Box<TokenRanges>>,
}

impl HeldGrant {
    pub(super) fn new(grant: Grant) -> HeldGrant {
        let parts = grant.token.then(|| Box::new(TokenRanges::of(grant.range)));
        HeldGrant { grant, state: State::Held, commits: 0, released: false, parts }
    }

    /// The held ranges inside `range`, in order.
    pub(super) fn within(&self, range: Range) -> impl Iterator<Item = Range> + '_ {
        let whole = self.parts.is_none().then(|| self.grant.range.intersect(range));
        let parts = self.parts.iter().flat_map(move |parts| parts.held.within(range));
        whole.filter(|whole| !whole.is_empty()).into_iter().chain(parts)
    }

    /// Whether the grant keeps `owner` from having `mode` on `range`.
    pub(super) fn forbids(&self, owner: Owner, mode: Mode, range: Range) -> bool {
        self.grant.owner() != owner
            && (self.grant.mode == Mode::Write || mode == Mode::Write)
            && self.grant.range.overlaps(range)
            && self.within(range).next().is_some()
    }
}

/// One inode. Invariants after each step: no two grants conflict; a `HELD` grant conflicts with no
/// waiting request; no waiting request could be granted.
#[derive(Debug, Default)]
pub(super) struct Manager {
    pub(super) grants: BTreeMap<GrantId, HeldGrant>,
    /// In order of arrival. Contains no request of a lapsed session.
    pub(super) queue: VecDeque<Request>,
}

/// What to do with a request.
enum Decision {
    /// The session already holds a sufficient grant.
    Own(GrantId),
    /// Issue a new grant on this range.
    Grant(Range),
    Wait,
}

impl Manager {
    pub(super) fn is_empty(&self) -> bool {
        self.grants.is_empty() && self.queue.is_empty()
    }

    pub(super) fn request(&mut self, request: Request, step: &mut Step) {
        if request.token && self.has_too_many_tokens(request.owner()) {
            return deny(request, Code::NoLocks, "the session has too many tokens of", step);
        }
        match self.decide(&request, self.queue.len()) {
            Decision::Own(id) => self.confirm(&request, id, step), // K2
            Decision::Grant(range) => self.grant(&request, range, step), // K1
            // K3
            Decision::Wait if request.nonblock => {
                deny(request, Code::WouldBlock, "another client holds a grant on", step)
            }
            Decision::Wait if self.deadlocks(&request) => {
                // K15
                deny(request, Code::Deadlock, "another reader already waits to write to", step)
            }
            Decision::Wait if self.queue.len() >= GRANT_WAITERS => {
                deny(request, Code::Busy, "too many requests wait for", step)
            }
            // K4
            Decision::Wait => {
                self.queue.push_back(request);
                self.recall_conflicting(step);
            }
        }
    }

    /// K14, first half. An unknown ID belongs to a request that was just answered.
    pub(super) fn cancel(&mut self, req: RequestId, step: &mut Step) {
        let Some(at) = self.queue.iter().position(|waiter| waiter.req == req) else { return };
        let waiter = self.queue.remove(at).expect("just found");
        deny(waiter, Code::Interrupted, "interrupted while waiting for", step);
        self.settle(step);
    }

    /// Releases a grant if the session and `fence` match.
    pub(super) fn release(
        &mut self,
        session: SessionId,
        id: GrantId,
        fence: Fence,
        step: &mut Step,
    ) -> bool {
        if self.current(session, id, fence).is_none() {
            return false;
        }
        self.grants.get_mut(&id).expect("just looked up").released = true;
        self.end_if_released(id, step);
        true
    }

    /// K8: a released grant ends when no commit under it is in flight. Otherwise the next holder
    /// would start from a version that the commit is about to replace.
    pub(super) fn end_if_released(&mut self, id: GrantId, step: &mut Step) {
        let held = self.grants.get_mut(&id).expect("only known grants are released");
        if held.commits > 0 || held.state == State::Revoking {
            return;
        }
        let has_shrunk = held.remove_returned();
        if held.released {
            self.drop_grant(id, step);
        } else if !has_shrunk {
            return;
        }
        self.settle(step);
    }

    /// The grant of that number, if its session may still use it (K9, K16).
    pub(super) fn current(&self, session: SessionId, id: GrantId, fence: Fence) -> Option<&Grant> {
        let held = self.grants.get(&id)?;
        let same = held.grant.session == session && held.grant.fence == fence;
        (same && held.state != State::Revoking).then_some(&held.grant)
    }

    /// Reinserts a grant from before the restart (K17).
    pub(super) fn reclaim(&mut self, claim: Reclaim, step: &mut Step) -> bool {
        let Reclaim { session, ino, id, fence, mode, range, min_hold } = claim;
        let min_until = BootTime::default();
        let (append, passing, token) = (false, false, false);
        let grant =
            Grant { id, session, ino, mode, range, fence, min_until, append, passing, token };
        if let Some(held) = self.grants.get(&id) {
            // The answer to the first claim was lost.
            let known = Grant { min_until, append, passing, ..held.grant };
            let same = known == grant && held.state != State::Revoking;
            step.out.extend(same.then_some(Effect::Reclaimed { grant: held.grant }));
            return same;
        }
        // Reject conflicts and IDs that were never issued.
        let given_out = fence.0 <= step.seq.last().0 && id.0 <= step.seq.last().0;
        if !given_out || self.conflicting(grant.owner(), mode, range).next().is_some() {
            return false;
        }
        let grant = match min_hold.is_zero() {
            true => grant,
            false => Grant { min_until: step.now + min_hold, ..grant },
        };
        self.grants.insert(id, HeldGrant::new(grant));
        step.out.push(Effect::Reclaimed { grant });
        self.settle(step);
        true
    }

    /// Reissues a lost write grant if no other session holds or waits for its range (K18).
    pub(super) fn rescue(&mut self, rescue: Rescue, step: &mut Step) {
        let Rescue { req, session, ino, range, old_fence, min_hold } = rescue;
        let request = Request {
            req,
            session,
            ino,
            mode: Mode::Write,
            required: range,
            desired: range,
            nonblock: true,
            deadline: step.now,
            min_hold,
            append: false,
            passing: false,
            token: false,
        };
        let given_out = old_fence.0 <= step.seq.last().0;
        match self.decide(&request, self.queue.len()) {
            Decision::Own(id) if given_out => self.confirm(&request, id, step),
            Decision::Grant(range) if given_out => self.grant(&request, range, step),
            _ => deny(request, Code::Fenced, "another client took", step),
        }
        self.settle(step);
    }

    /// Removes the grants and requests of an ended session (K13).
    pub(super) fn remove_session(&mut self, session: SessionId, step: &mut Step) {
        self.drop_waiters(session, step);
        let of_session = self.grants.values().filter(|held| held.grant.session == session);
        for grant in of_session.map(|held| held.grant).collect::<Vec<_>>() {
            match (grant.mode, self.grants[&grant.id].state) {
                (_, State::Revoking) => {} // Ends when its loss is durable (K11).
                (Mode::Read, _) => self.drop_grant(grant.id, step),
                (Mode::Write, _) => self.revoke(grant.id, step),
            }
        }
        self.settle(step);
    }

    /// Fails the waiting requests of a lapsed or ended session.
    pub(super) fn drop_waiters(&mut self, session: SessionId, step: &mut Step) {
        let (dropped, kept) = self.queue.drain(..).partition(|waiter| waiter.session == session);
        self.queue = kept;
        let dropped: VecDeque<Request> = dropped;
        for waiter in dropped {
            deny(waiter, Code::SessionExpired, "session ended while waiting for", step);
        }
    }

    /// Grants what has become free, then recalls the grants that block the remaining waiters.
    pub(super) fn settle(&mut self, step: &mut Step) {
        self.grant_waiters(step);
        self.recall_conflicting(step);
        debug_assert!(self.is_exclusive(), "I1: a write grant must be exclusive");
    }

    /// Tokens only shrink, and can be many, so each is checked once, when it is granted.
    fn is_exclusive(&self) -> bool {
        self.grants.values().all(|held| held.grant.token || self.is_alone(&held.grant))
    }

    pub(super) fn is_alone(&self, grant: &Grant) -> bool {
        self.conflicting(grant.owner(), grant.mode, grant.range).next().is_none()
    }

    /// Walks the queue in order and grants each request that conflicts with neither a grant nor an
    /// earlier waiting request (I12).
    fn grant_waiters(&mut self, step: &mut Step) {
        let mut at = 0;
        while at < self.queue.len() {
            let request = self.queue[at];
            match self.decide(&request, at) {
                Decision::Own(id) => {
                    self.queue.remove(at);
                    self.confirm(&request, id, step);
                }
                Decision::Grant(range) => {
                    self.queue.remove(at);
                    self.grant(&request, range, step);
                }
                Decision::Wait => at += 1,
            }
        }
    }

    /// Decides on a request that has `earlier` requests ahead of it in the queue.
    fn decide(&self, request: &Request, earlier: usize) -> Decision {
        let (owner, Request { mode, required, .. }) = (request.owner(), *request);
        if self.conflicting(owner, mode, required).next().is_some() {
            let shared = planted(Fault::LeaseShared);
            return if shared { Decision::Grant(required) } else { Decision::Wait };
        }
        let before = || self.queue.iter().take(earlier);
        if before().any(|waiter| must_wait_for(request, waiter)) || self.is_returning(owner) {
            return Decision::Wait;
        }
        let own = self.grants.values().find(|held| {
            let usable = held.state == State::Held && !held.released && !held.grant.token;
            usable && held.grant.owner() == owner && held.grant.allows(mode, required)
        });
        if let Some(own) = own {
            return Decision::Own(own.grant.id);
        }
        // Extend `required` toward `desired` without overlapping a conflicting grant or an earlier
        // request.
        let held = self.conflicting(owner, mode, request.desired);
        let held = held.flat_map(|held| held.within(request.desired));
        let wanted = before().filter(|waiter| {
            waiter.owner() != owner && (mode == Mode::Write || waiter.mode == Mode::Write)
        });
        let taken = held.chain(wanted.map(|waiter| waiter.required));
        let free = taken.fold(request.desired, |free, taken| shrink(free, required, taken));
        Decision::Grant(free)
    }

    /// Answers with a grant that the session has (K2).
    fn confirm(&mut self, request: &Request, id: GrantId, step: &mut Step) {
        let held = &mut self.grants.get_mut(&id).expect("a grant that was just found").grant;
        let was_passing = held.passing;
        if !request.passing {
            (held.append, held.passing) = (request.append, false);
        }
        let grant = *held;
        if was_passing && !grant.passing {
            self.replace_reads(grant, step);
        }
        step.out.push(Effect::Granted { req: request.req, grant, fresh: false });
    }

    /// Records and answers a new grant (K1).
    fn grant(&mut self, request: &Request, range: Range, step: &mut Step) {
        let number = step.seq.next().0;
        let grant = Grant {
            id: GrantId(number),
            session: request.session,
            ino: request.ino,
            mode: request.mode,
            range,
            fence: Fence(number),
            min_until: step.now + request.min_hold,
            append: request.append,
            passing: request.passing,
            token: request.token,
        };
        if !grant.passing && !grant.token {
            self.replace_reads(grant, step);
        }
        self.grants.insert(grant.id, HeldGrant::new(grant));
        debug_assert!(!grant.token || self.is_alone(&grant), "I1: a write grant must be exclusive");
        step.out.push(Effect::Granted { req: request.req, grant, fresh: true });
    }

    /// Drops the session's read grants that lie inside a new grant. Its write grants stay, because
    /// commits under their fence may be in flight. A `passing` grant replaces nothing, because the
    /// session continues to read after it ends.
    fn replace_reads(&mut self, grant: Grant, step: &mut Step) {
        let replaced: Vec<GrantId> = self
            .grants
            .values()
            .filter(|held| held.grant.owner() == grant.owner() && held.state != State::Revoking)
            .filter(|held| {
                held.grant.mode == Mode::Read && grant.allows(held.grant.mode, held.grant.range)
            })
            .map(|held| held.grant.id)
            .collect();
        for id in replaced {
            self.drop_grant(id, step);
        }
    }

    /// Whether `request` would wait for a reader that itself waits to write and needs this
    /// session's read lease first. Tokens cannot deadlock, because a waiting client returns them.
    fn deadlocks(&self, request: &Request) -> bool {
        let is_write_lease = |request: &Request| request.mode == Mode::Write && !request.token;
        if !is_write_lease(request) {
            return false;
        }
        self.queue.iter().filter(|waiter| is_write_lease(waiter)).any(|waiter| {
            let reads_of = |owner: Owner, wanted: &Request| {
                self.conflicting(wanted.owner(), wanted.mode, wanted.required)
                    .any(|held| held.grant.owner() == owner && held.grant.mode == Mode::Read)
            };
            reads_of(request.owner(), waiter) && reads_of(waiter.owner(), request)
        })
    }

    /// Ends a grant without revoking it.
    fn drop_grant(&mut self, id: GrantId, step: &mut Step) {
        let Grant { session, ino, fence, .. } =
            self.grants.remove(&id).expect("only known grants are dropped").grant;
        step.out.push(Effect::Dropped { session, ino, id, fence });
    }

    /// The grants that keep `owner` from having `mode` on `range`.
    pub(super) fn conflicting(
        &self,
        owner: Owner,
        mode: Mode,
        range: Range,
    ) -> impl Iterator<Item = &HeldGrant> {
        self.grants.values().filter(move |held| held.forbids(owner, mode, range))
    }

    /// Whether any waiting request conflicts with this grant.
    pub(super) fn is_wanted(&self, held: &HeldGrant) -> bool {
        let wants = |w: &Request| held.forbids(w.owner(), w.mode, w.required);
        self.queue.iter().any(wants)
    }

    /// K16: whether bytes of `range` may be committed under this lease. Of a token, only its
    /// existence can be checked here, with an empty range.
    pub(super) fn check_commit(
        &self,
        session: SessionId,
        id: GrantId,
        fence: Fence,
        range: Range,
    ) -> Result<()> {
        let grant = self.current(session, id, fence);
        let allowed = grant.is_some_and(|grant| match range.is_empty() {
            true => grant.mode == Mode::Write,
            false => !grant.token && grant.allows(Mode::Write, range),
        });
        match allowed || planted(Fault::NoFencing) {
            true => Ok(()),
            false => Err(fenced(id)), // K9
        }
    }
}

/// I12: whether a request must wait for an earlier one.
fn must_wait_for(request: &Request, earlier: &Request) -> bool {
    request.owner() != earlier.owner()
        && (request.mode == Mode::Write || earlier.mode == Mode::Write)
        && request.required.overlaps(earlier.required)
}

/// The part of `free` around `required` that excludes `taken`, which is disjoint from `required`.
fn shrink(free: Range, required: Range, taken: Range) -> Range {
    if !free.overlaps(taken) {
        return free;
    }
    match taken.end <= required.start {
        true => Range::new(taken.end, free.end),
        false => Range::new(free.start, taken.start),
    }
}

pub(super) fn deny(request: Request, code: Code, why: &str, step: &mut Step) {
    let error = FsError::new(code, format!("{why} inode {}", request.ino));
    step.out.push(Effect::Denied { req: request.req, error });
}

pub(super) fn fenced(id: GrantId) -> FsError {
    FsError::new(Code::Fenced, format!("grant {id} has ended or does not cover the range"))
}

/// The error for an inode that has no manager.
pub(super) fn no_grant(ino: Ino, id: GrantId) -> FsError {
    FsError::new(Code::Fenced, format!("inode {ino} has no grant {id}"))
}
