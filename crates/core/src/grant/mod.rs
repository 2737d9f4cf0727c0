//! Grants: the rights of sessions to read or write byte ranges of a file, and the wait queues.
//!
//! The table implements PROTOCOL 4.1 and table 9.2, rows K1 to K18. It consumes an [`Event`] and
//! returns a list of [`Effect`]s. Each inode has one manager. A write lease is a write grant on all
//! bytes. Of a session, the table knows only its ID and whether it has lapsed.
//!
//! Invariants: I1 (a write grant excludes all others, in every state), I2 (fences grow, and only
//! the current one commits), I3 (a range is not granted again before its loss is durable), I11
//! (each request is answered by its deadline), I12 (no request overtakes an earlier conflicting
//! one).
//!
//! Details beyond the protocol table:
//! * K4, K5: a blocking holder is recalled immediately, with `hold`, the remaining guaranteed time.
//!   The client releases an idle grant at once, and otherwise when its last writer closes, or after
//!   `hold` and a flush. So there is no timer at `min_until`. The deadlines of K6 count from
//!   `max(now, min_until)`, and a live session loses nothing before `min_until`.
//! * K2: a recalled grant no longer satisfies requests of its own session. They queue behind the
//!   request that caused the recall, so a holder cannot starve others.
//! * K10: an expired recall revokes the grant only while a request waits for it. Otherwise the
//!   holder would lose its unsaved data needlessly (K14). The next conflicting request revokes it
//!   without another recall.
//! * K12 ignores `min_until`, which protects only sessions with a valid lease. Waiting requests of
//!   a lapsed session fail with `SessionExpired`.
//! * A new write grant replaces its session's read grants inside its range (`Dropped`).
//! * A grant's ID and fence are the same sequence number, so IDs stay unique across restarts.
//! * Tokens have rules of their own, in `tokens`.

mod event;
mod index;
mod manager;
mod recall;
mod record;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};

pub use event::{Effect, Event, Reclaim, Request, Rescue};
pub use record::{Grant, GrantInfo, Mode, State};

use crate::deadlines::Deadlines;
use crate::planted::{Fault, planted};
use crate::range::Range;
use crate::seq::Sequencer;
use crate::{BootTime, Code, Fence, FsError, GrantId, Ino, RequestId, Result, SessionId};
use index::Index;
use manager::{Manager, Step};

/// The `bytes` of a `Progress` message that keeps a recalled grant: the holder's program has the
/// file open for writing and was promised exclusive access until it closes the file (K7).
pub const STILL_OPEN: u64 = u64::MAX;

/// The grants of all inodes.
#[derive(Debug, Default)]
pub struct GrantTable {
    /// Only inodes with a grant or a waiting request.
    managers: BTreeMap<Ino, Manager>,
    index: Index,
    /// Sessions that have lapsed but not ended.
    lapsed: BTreeSet<SessionId>,
    deadlines: Deadlines<Ino>,
}

impl GrantTable {
    /// An empty table.
    pub fn new() -> GrantTable {
        GrantTable::default()
    }

    /// Processes one event at `now` and returns the effects in order, starting with those of
    /// expired deadlines. `now` must not decrease.
    pub fn step(&mut self, now: BootTime, event: Event, seq: &mut Sequencer) -> Vec<Effect> {
        let mut out = Vec::new();
        while let Some(ino) = self.deadlines.pop_due(now) {
            self.with_manager(ino, now, seq, &mut out, |manager, step| manager.tick(step));
        }
        match event {
            Event::Request(request) => self.request(request, now, seq, &mut out),
            Event::Cancel { req } => {
                if let Some(ino) = self.index.ino_waited_for(req) {
                    self.with_manager(ino, now, seq, &mut out, |manager, step| {
                        manager.cancel(req, step)
                    });
                }
            }
            Event::Release { session, ino, id, fence } => {
                let known = self.with_manager(ino, now, seq, &mut out, |manager, step| {
                    manager.release(session, id, fence, step)
                });
                // K9
                out.extend((!known).then_some(Effect::Fenced { session, ino, id, fence }));
            }
            Event::Return { session, ino, id, range } => {
                self.with_manager(ino, now, seq, &mut out, |manager, step| {
                    manager.return_part(session, id, range, step)
                });
            }
            Event::Progress { session, id, bytes } => {
                if let Some(ino) = self.index.ino_of(id) {
                    self.with_manager(ino, now, seq, &mut out, |manager, _| {
                        manager.progress(session, id, bytes, now)
                    });
                }
            }
            Event::Commits { session, id, begins } => {
                if let Some(ino) = self.index.ino_of(id) {
                    self.with_manager(ino, now, seq, &mut out, |manager, step| {
                        manager.commits(session, id, begins, step)
                    });
                }
            }
            Event::LostDurable { ino, id } => {
                self.with_manager(ino, now, seq, &mut out, |manager, step| {
                    manager.lost_durable(id, step)
                });
            }
            Event::Lapsed { session } => {
                self.lapsed.insert(session);
                self.with_managers_of(session, now, seq, &mut out, Manager::lapsed);
            }
            Event::Back { session } => drop(self.lapsed.remove(&session)),
            Event::Gone { session } => {
                self.lapsed.remove(&session);
                self.with_managers_of(session, now, seq, &mut out, Manager::remove_session);
            }
            Event::Reclaim(claim) => self.reclaim(claim, now, seq, &mut out, Manager::reclaim),
            Event::ReclaimToken(claim) => {
                self.reclaim(claim, now, seq, &mut out, Manager::reclaim_part)
            }
            Event::Rescue(rescue) => {
                assert!(!rescue.range.is_empty(), "rescue of an empty range");
                let ino = rescue.ino;
                self.with_manager(ino, now, seq, &mut out, |manager, step| {
                    manager.rescue(rescue, step)
                });
            }
            Event::Tick => {}
        }
        out
    }

    /// Revokes the grants of a lapsed session on a file whose record locks it has lost (K12).
    pub fn revoke_all(
        &mut self,
        now: BootTime,
        session: SessionId,
        ino: Ino,
        seq: &mut Sequencer,
    ) -> Vec<Effect> {
        let mut out = Vec::new();
        self.with_manager(ino, now, seq, &mut out, |it, step| it.revoke_all(session, step));
        out
    }

    /// The time at which the next `Tick` is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.deadlines.next()
    }

    /// Grants that a session holds or waits for.
    pub fn count(&self, session: SessionId) -> usize {
        self.index.count(session)
    }

    /// The grants of an inode, by number, whatever their state.
    pub fn holders(&self, ino: Ino) -> impl Iterator<Item = Grant> + '_ {
        let held = self.managers.get(&ino).into_iter().flat_map(|manager| manager.grants.values());
        held.map(|held| held.grant)
    }

    /// Whether another session appends to the file.
    pub fn is_appended(&self, session: SessionId, ino: Ino) -> bool {
        self.holders(ino).any(|grant| grant.append && !grant.token && grant.session != session)
    }

    /// Whether another session may have moved the end of the file with buffered writes.
    pub fn is_extended(&self, session: SessionId, ino: Ino) -> bool {
        let has_end = |grant: Grant| grant.append && grant.token && grant.range.end == u64::MAX;
        self.holders(ino).any(|grant| has_end(grant) && grant.session != session)
    }

    /// Whether `sid` may commit bytes of `range` under this grant: it is its write grant, the fence
    /// is current, and it is not being revoked (K9, K16). An empty range asks about the grant only.
    ///
    /// Errors: `Fenced`.
    pub fn check_commit(
        &self,
        sid: SessionId,
        ino: Ino,
        grant: GrantId,
        fence: Fence,
        range: Range,
    ) -> Result<()> {
        let manager = self.managers.get(&ino).ok_or_else(|| manager::no_grant(ino, grant))?;
        manager.check_commit(sid, grant, fence, range)
    }

    /// Whether these write tokens of `sid` together cover all `ranges`. Errors: `Fenced`.
    pub fn check_tokens(
        &self,
        sid: SessionId,
        ino: Ino,
        tokens: impl IntoIterator<Item = GrantId>,
        ranges: &[Range],
    ) -> Result<()> {
        let writable = self.managers.get(&ino).map(|manager| manager.writable(sid, tokens));
        let writable = writable.unwrap_or_default();
        match ranges.iter().find(|range| !writable.covers(**range)) {
            Some(range) if !planted(Fault::NoFencing) => {
                let text = format!("no write token covers {range:?} of inode {ino}");
                Err(FsError::new(Code::Fenced, text))
            }
            _ => Ok(()),
        }
    }

    /// The ranges that a grant covers, in order.
    pub fn parts(&self, ino: Ino, id: GrantId) -> Vec<Range> {
        self.held(ino, id).into_iter().flat_map(|held| held.within(Range::ALL)).collect()
    }

    /// The recalled ranges of a token that its holder has not returned yet.
    pub fn recalled_parts(&self, ino: Ino, id: GrantId) -> Vec<Range> {
        let parts = self.held(ino, id).and_then(|held| held.parts.as_ref());
        parts.into_iter().flat_map(|parts| parts.recalled.iter()).collect()
    }

    fn held(&self, ino: Ino, id: GrantId) -> Option<&manager::HeldGrant> {
        self.managers.get(&ino)?.grants.get(&id)
    }

    /// All grants, by inode and number.
    pub fn grants(&self) -> impl Iterator<Item = GrantInfo> + '_ {
        self.grants_from(Ino(0))
    }

    /// The grants of inode `first` and of those with higher numbers, in the same order.
    pub fn grants_from(&self, first: Ino) -> impl Iterator<Item = GrantInfo> + '_ {
        self.managers.range(first..).flat_map(|(_, manager)| {
            let waiters = manager.queue.len();
            let info = move |held: &manager::HeldGrant| GrantInfo {
                grant: held.grant,
                state: held.state,
                waiters,
            };
            manager.grants.values().map(info)
        })
    }

    /// Whether a request is queued.
    pub fn waiting(&self, req: RequestId) -> bool {
        self.index.ino_waited_for(req).is_some()
    }

    fn request(
        &mut self,
        request: Request,
        now: BootTime,
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
    ) {
        let Request { req, session, ino, required, desired, .. } = request;
        assert!(
            !required.is_empty() && desired.covers(required),
            "empty or inconsistent request range"
        );
        assert!(!self.waiting(req), "request number {req} is used twice");
        if self.lapsed.contains(&session) {
            let why = format!("cannot grant inode {ino}: session {session} has lapsed");
            let error = FsError::new(Code::SessionExpired, why);
            return out.push(Effect::Denied { req, error });
        }
        let queued = self.with_manager(ino, now, seq, out, |manager, step| {
            manager.request(request, step);
            manager.queue.back().is_some_and(|last| last.req == req)
        });
        if queued {
            self.index.add_waiter(session, ino, req);
        }
    }

    fn reclaim(
        &mut self,
        claim: Reclaim,
        now: BootTime,
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
        insert: fn(&mut Manager, Reclaim, &mut Step) -> bool,
    ) {
        let Reclaim { session, ino, id, fence, range, .. } = claim;
        // An ID identifies one grant on one inode, whatever a client claims.
        let elsewhere = self.index.ino_of(id).is_some_and(|known| known != ino);
        let accepted = !elsewhere
            && !range.is_empty()
            && self.with_manager(ino, now, seq, out, |manager, step| insert(manager, claim, step));
        out.extend((!accepted).then_some(Effect::Fenced { session, ino, id, fence }));
    }

    /// Runs a step of each manager in which the session holds or awaits a grant.
    fn with_managers_of(
        &mut self,
        session: SessionId,
        now: BootTime,
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
        act: fn(&mut Manager, SessionId, &mut Step),
    ) {
        for ino in self.index.inos_of(session) {
            self.with_manager(ino, now, seq, out, |manager, step| act(manager, session, step));
        }
    }

    /// Runs a step of one manager and brings index and deadlines up to date.
    fn with_manager<R>(
        &mut self,
        ino: Ino,
        now: BootTime,
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut Manager, &mut Step) -> R,
    ) -> R {
        let manager = self.managers.entry(ino).or_default();
        let before = out.len();
        let result = act(manager, &mut Step { now, seq, lapsed: &self.lapsed, out });
        self.index.apply(&out[before..]);
        self.deadlines.set(ino, manager.next_deadline());
        if manager.is_empty() {
            self.managers.remove(&ino);
        }
        result
    }
}
