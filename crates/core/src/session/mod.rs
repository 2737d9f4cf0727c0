//! The session table: which clients are registered, until when, and what must be journaled.
//!
//! It implements PROTOCOL 2 and table 9.1, rows S1 to S15. A session is active, lapsed
//! (`Courtesy`), reclaiming after a server start (`Reclaim`) or ended. Of grants and locks, the
//! table knows only those that a session has lost.
//!
//! Invariants:
//! * No session is active at or after its lapse time. Every step handles expired deadlines first,
//!   and queries take the current time.
//! * An open or close takes effect in the table immediately. The shell journals the effects in
//!   order and replies afterwards.
//! * At most one session per uuid.
//! * `GraceEnd` follows each `Load` exactly once, at the latest when the reclaim window is over.
//!
//! Session numbers and epochs are the same sequence number, so both are unique across restarts.

mod event;
mod grace;
mod lease;
mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use event::{CloseReason, Effect, Event};
pub use lease::{client_lease_end, lapse_after, lapse_at};
pub use record::{Config, LostItem, OpenSession, SessionInfo, State};

use crate::deadlines::Deadlines;
use crate::seq::Sequencer;
use crate::{BootTime, Code, FsError, Result, Seq, SessionId};
use record::Session;

/// Retry delay given to a lapsed session.
const LAPSED_RETRY: Duration = Duration::from_millis(100);

/// All sessions that have not ended.
#[derive(Debug)]
pub struct SessionTable {
    config: Config,
    sessions: BTreeMap<SessionId, Session>,
    by_uuid: BTreeMap<[u8; 16], SessionId>,
    /// Lapse times of active sessions, and expiry times of lapsed ones.
    deadlines: Deadlines<SessionId>,
    /// The ones in `State::Reclaim`.
    reclaiming: BTreeSet<SessionId>,
    /// End of the reclaim window while the server is in grace.
    grace_end: Option<BootTime>,
}

impl SessionTable {
    /// An empty table.
    pub fn new(config: Config) -> SessionTable {
        SessionTable {
            config,
            sessions: BTreeMap::new(),
            by_uuid: BTreeMap::new(),
            deadlines: Deadlines::default(),
            reclaiming: BTreeSet::new(),
            grace_end: None,
        }
    }

    /// Processes one event at `now` and returns the effects in order. Expired deadlines are handled
    /// first, so a session that is due to lapse cannot be renewed. `now` must not decrease.
    pub fn step(&mut self, now: BootTime, event: Event, seq: &mut Sequencer) -> Vec<Effect> {
        let mut out = Vec::new();
        self.tick(now, seq.last(), &mut out);
        match event {
            Event::Load { sessions } => self.load(now, sessions, seq.last(), &mut out),
            Event::Establish { uuid, verifier, description } => {
                self.establish(now, uuid, verifier, description, seq, &mut out)
            }
            Event::Attach { sid, epoch } => self.attach(now, sid, epoch, &mut out),
            Event::Renew { sid, epoch, overdue } => self.renew(now, sid, epoch, overdue, &mut out),
            Event::ReclaimDone { sid } => self.reclaim_done(now, sid, &mut out),
            Event::Conflict { sid, item } => self.conflict(sid, item, &mut out),
            Event::Close { sid } => self.close_known(sid, CloseReason::Closed, &mut out),
            Event::Expire { sid, reason } => self.close_known(sid, reason, &mut out),
            Event::Tick => {}
        }
        out
    }

    /// The time at which the next `Tick` is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.deadlines.next().into_iter().chain(self.grace_end).min()
    }

    /// Whether a mutating call may go ahead: the session is active, its epoch is `epoch`, and the
    /// server is not in grace.
    ///
    /// Errors: `SessionExpired` if the session has ended or the epoch differs (S10), `Retry` if it
    /// has lapsed and must attach first, `Grace` while any session may still reclaim (S15).
    pub fn check(&self, sid: SessionId, epoch: Seq, now: BootTime) -> Result<()> {
        self.check_read(sid, epoch, now)?;
        match self.grace_end {
            Some(end) => {
                // S15: a mutation could collide with what is yet to be reclaimed. Also after `end`
                // until a step has ended grace, which journals who missed it.
                // Most grace periods end early, so the first retries come sooner.
                let elapsed = self.config.grace_window().saturating_sub(end.since(now));
                let longest = self.config.grace_retry;
                let wait = end.since(now).min((elapsed / 4).clamp(longest / 10, longest));
                Err(FsError::new(
                    Code::Grace(wait),
                    "the name server is waiting for clients to reclaim",
                ))
            }
            None => Ok(()),
        }
    }

    /// Whether a plain read may be answered: as `check`, but also during grace (PROTOCOL 2.5).
    /// During grace the answer must promise nothing.
    ///
    /// Errors: `SessionExpired` (S10), `Retry` if it has lapsed.
    pub fn check_read(&self, sid: SessionId, epoch: Seq, now: BootTime) -> Result<()> {
        match self.live(sid, epoch)?.state {
            State::Active { lapse_at } if now < lapse_at => Ok(()),
            State::Reclaim => Ok(()),
            State::Active { .. } | State::Courtesy { .. } => Err(lapsed_error(sid)),
        }
    }

    /// Whether the session may reclaim something that it held before the restart (S12).
    ///
    /// Errors: `SessionExpired` if the session is over or came after the reclaim window.
    pub fn check_reclaim(&self, sid: SessionId, epoch: Seq) -> Result<()> {
        match self.live(sid, epoch)?.state {
            State::Reclaim => Ok(()),
            State::Active { .. } | State::Courtesy { .. } => Err(FsError::new(
                Code::SessionExpired,
                format!("session {sid} reclaims outside of the reclaim window"),
            )),
        }
    }

    /// The state of a session; `None` if it is over or unknown.
    pub fn state(&self, sid: SessionId) -> Option<State> {
        self.sessions.get(&sid).map(|session| session.state)
    }

    /// Whether sessions may still reclaim what they held before the restart.
    pub fn in_grace(&self) -> bool {
        self.grace_end.is_some()
    }

    /// The time since which every active session has sent a message; `None` during grace.
    pub fn oldest_contact(&self, now: BootTime) -> Option<BootTime> {
        let after = lease::lapse_after(self.config.term);
        let heard = self.sessions.values().filter_map(|session| match session.state {
            State::Active { lapse_at } => Some(BootTime(lapse_at.0.saturating_sub(after))),
            // Weak holds cover the inodes that it may have open (H7).
            State::Courtesy { .. } => None,
            State::Reclaim => Some(BootTime::default()),
        });
        self.grace_end.is_none().then(|| heard.min().unwrap_or(now))
    }

    /// What a session lost, in order of kind and inode.
    pub fn lost(&self, sid: SessionId) -> impl Iterator<Item = LostItem> + '_ {
        self.sessions.get(&sid).into_iter().flat_map(|session| session.lost.iter().copied())
    }

    /// Whether the journal permits the session to reclaim `item`. If not, the caller must send
    /// `Conflict` (S12).
    pub fn may_reclaim(&self, sid: SessionId, item: LostItem) -> bool {
        let above = |floor: Seq| match item {
            LostItem::Grant { fence, .. } => fence.0 > floor.0,
            LostItem::Locks { .. } => true,
        };
        self.sessions.get(&sid).is_some_and(|s| above(s.floor) && !s.lost.contains(&item))
    }

    /// All sessions that are not over, by number.
    pub fn sessions(&self) -> impl Iterator<Item = SessionInfo<'_>> + '_ {
        self.sessions.iter().map(|(&sid, session)| SessionInfo {
            sid,
            epoch: session.epoch,
            state: session.state,
            uuid: session.uuid,
            description: &session.description,
            lost: session.lost.len(),
        })
    }

    /// The session of a client ID, and the verifier of its daemon.
    pub fn of_client(&self, uuid: [u8; 16]) -> Option<(SessionId, [u8; 16])> {
        self.by_uuid.get(&uuid).map(|sid| (*sid, self.sessions[sid].verifier))
    }

    /// The description that the client sent.
    pub fn description(&self, sid: SessionId) -> Option<&str> {
        self.sessions.get(&sid).map(|session| session.description.as_str())
    }

    /// Whether the short form of a new ID is nonzero and unused.
    fn is_short_id_free(&self, new: SessionId) -> bool {
        new.short() != 0 && self.sessions.keys().all(|sid| sid.short() != new.short())
    }

    /// The session of that number and epoch.
    fn live(&self, sid: SessionId, epoch: Seq) -> Result<&Session> {
        // S10
        self.sessions
            .get(&sid)
            .filter(|session| session.epoch == epoch)
            .ok_or_else(|| ended_error(sid))
    }

    fn establish(
        &mut self,
        now: BootTime,
        uuid: [u8; 16],
        verifier: [u8; 16],
        description: String,
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
    ) {
        if let Some(&sid) = self.by_uuid.get(&uuid) {
            if self.sessions[&sid].verifier == verifier {
                return self.resume(now, sid, out);
            }
            // S2: two daemons cannot share a state directory, so the old one is gone.
            self.close(sid, CloseReason::Replaced, out);
        }
        if self.sessions.len() >= self.config.sessions_max && !self.evict_oldest_lapsed(out) {
            let text = format!("cannot open a session: {} sessions are live", self.sessions.len());
            return out.push(Effect::Refused(FsError::new(Code::Busy, text)));
        }
        // S1
        let mut epoch = seq.next();
        while !self.is_short_id_free(SessionId(epoch.0)) {
            epoch = seq.next();
        }
        let sid = SessionId(epoch.0);
        let record = OpenSession {
            sid,
            epoch,
            uuid,
            verifier,
            description,
            lost: Vec::new(),
            floor: Seq::default(),
            absent: false,
        };
        out.push(Effect::JournalOpen { session: record.clone() });
        let lapse_at = lease::lapse_at(now, self.config.term);
        self.insert(record, State::Active { lapse_at });
        out.push(Effect::Established {
            sid,
            epoch,
            term: self.config.term,
            resumed: false,
            reclaim: false,
            lost: Vec::new(),
        });
    }

    /// Ends the session that lapsed longest ago. Returns false if none has lapsed.
    fn evict_oldest_lapsed(&mut self, out: &mut Vec<Effect>) -> bool {
        let away = self.sessions.iter().filter_map(|(sid, session)| match session.state {
            State::Courtesy { since } => Some((since, *sid)),
            State::Active { .. } | State::Reclaim => None,
        });
        let Some((_, sid)) = away.min() else { return false };
        self.close(sid, CloseReason::Crowded, out);
        true
    }

    /// S3 by `Establish`.
    fn resume(&mut self, now: BootTime, sid: SessionId, out: &mut Vec<Effect>) {
        let reclaim = self.extend(now, sid, out);
        out.push(Effect::Established {
            sid,
            epoch: self.sessions[&sid].epoch,
            term: if reclaim { Duration::ZERO } else { self.config.term },
            resumed: true,
            reclaim,
            lost: self.lost(sid).collect(),
        });
    }

    /// S3 by `Attach`. A live lease is not extended; only a renewal does that. Otherwise a client
    /// that can send but not receive could keep others waiting forever.
    fn attach(&mut self, now: BootTime, sid: SessionId, epoch: Seq, out: &mut Vec<Effect>) {
        if let Err(error) = self.live(sid, epoch) {
            return out.push(Effect::Refused(error));
        }
        let is_live = matches!(self.sessions[&sid].state, State::Active { .. });
        let reclaim = !is_live && self.extend(now, sid, out);
        out.push(Effect::Attached { sid, lost: self.lost(sid).collect(), reclaim });
    }

    /// Gives a session a new lease, unless it must reclaim first. Returns whether it must reclaim.
    fn extend(&mut self, now: BootTime, sid: SessionId, out: &mut Vec<Effect>) -> bool {
        let session = self.sessions.get_mut(&sid).expect("a known session");
        match session.state {
            State::Reclaim => return true,
            State::Courtesy { .. } => {
                if std::mem::take(&mut session.absent) {
                    out.push(Effect::JournalReturned { sid, floor: session.floor });
                }
                out.push(Effect::Back { sid });
            }
            State::Active { .. } => {}
        }
        self.set_state(sid, State::Active { lapse_at: lease::lapse_at(now, self.config.term) });
        false
    }

    fn renew(
        &mut self,
        now: BootTime,
        sid: SessionId,
        epoch: Seq,
        overdue: Option<u64>,
        out: &mut Vec<Effect>,
    ) {
        let state = match self.live(sid, epoch) {
            Ok(session) => session.state,
            Err(error) => return out.push(Effect::Refused(error)),
        };
        let term = match (state, overdue) {
            // A lapsed session must attach, which reports its losses.
            (State::Courtesy { .. }, _) => return out.push(Effect::Refused(lapsed_error(sid))),
            // The lease starts once everything is reclaimed (S13).
            (State::Reclaim, _) => Duration::ZERO,
            // S5: a mutation waits for this session, so its lease is not extended.
            (State::Active { .. }, Some(_)) => Duration::ZERO,
            (State::Active { .. }, None) if self.exceeds_lost_limit(sid) => Duration::ZERO,
            (State::Active { .. }, None) => {
                // S4
                let lapse_at = lease::lapse_at(now, self.config.term);
                self.set_state(sid, State::Active { lapse_at });
                self.config.term
            }
        };
        out.push(Effect::RenewAck { sid, term, blocked_on: overdue });
    }

    fn conflict(&mut self, sid: SessionId, item: LostItem, out: &mut Vec<Effect>) {
        // S7, and S12 for a refused reclaim. Nothing to journal if the session is over: its close
        // fences all it held; nor if the loss is journaled already.
        let Some(session) = self.sessions.get_mut(&sid) else { return };
        if session.lost.contains(&item) {
            return;
        }
        session.lost.insert(item);
        // An active client may still use its cache, so it first has to lapse; it is not renewed.
        let active = matches!(session.state, State::Active { .. });
        if self.exceeds_lost_limit(sid) && !active {
            return self.close(sid, CloseReason::LostTooMuch, out);
        }
        out.push(Effect::JournalLost { sid, item });
    }

    fn close_known(&mut self, sid: SessionId, reason: CloseReason, out: &mut Vec<Effect>) {
        if !self.sessions.contains_key(&sid) {
            return out.push(Effect::Refused(ended_error(sid)));
        }
        self.close(sid, reason, out);
    }

    /// S9
    fn close(&mut self, sid: SessionId, reason: CloseReason, out: &mut Vec<Effect>) {
        let session = self.sessions.remove(&sid).expect("only known sessions are closed");
        self.by_uuid.remove(&session.uuid);
        self.deadlines.set(sid, None);
        self.reclaiming.remove(&sid);
        out.push(Effect::JournalClose { sid, reason });
        out.push(Effect::Gone { sid });
        self.end_grace_early(out);
    }

    /// Handles expired deadlines.
    fn tick(&mut self, now: BootTime, last: Seq, out: &mut Vec<Effect>) {
        self.end_grace_in_time(now, last, out);
        while let Some(sid) = self.deadlines.pop_due(now) {
            match self.sessions[&sid].state {
                State::Active { .. } if self.exceeds_lost_limit(sid) => {
                    self.close(sid, CloseReason::LostTooMuch, out)
                }
                State::Active { lapse_at } => {
                    // S6. Courtesy counts from the lapse, not from when we noticed.
                    self.set_state(sid, State::Courtesy { since: lapse_at });
                    self.sessions.get_mut(&sid).expect("a known session").absent = true;
                    out.push(Effect::Lapsed { sid });
                }
                // S8
                State::Courtesy { .. } => self.close(sid, CloseReason::AwayTooLong, out),
                State::Reclaim => unreachable!("the reclaim window has a deadline of its own"),
            }
        }
    }

    fn exceeds_lost_limit(&self, sid: SessionId) -> bool {
        self.sessions[&sid].lost.len() > self.config.lost_max
    }

    fn insert(&mut self, record: OpenSession, state: State) {
        let sid = record.sid;
        let other = self.by_uuid.insert(record.uuid, sid);
        assert_eq!(other, None, "two open sessions of one mount");
        self.sessions.insert(sid, Session::from_journal(record, state));
        self.set_state(sid, state);
    }

    /// Changes the state and the deadline that belongs to it.
    fn set_state(&mut self, sid: SessionId, state: State) {
        let deadline = match state {
            State::Active { lapse_at } => Some(lapse_at),
            State::Courtesy { since } => Some(since + self.config.courtesy_max),
            State::Reclaim => None,
        };
        self.sessions.get_mut(&sid).expect("only known sessions change").state = state;
        self.deadlines.set(sid, deadline);
        match state {
            State::Reclaim => self.reclaiming.insert(sid),
            State::Active { .. } | State::Courtesy { .. } => self.reclaiming.remove(&sid),
        };
    }
}

/// S10
fn ended_error(sid: SessionId) -> FsError {
    FsError::new(Code::SessionExpired, format!("session {sid} is over"))
}

fn lapsed_error(sid: SessionId) -> FsError {
    // Not `SessionExpired`: the session is there, and its client repeats the same operation once
    // it has attached again.
    let text = format!("the lease of session {sid} ran out: attach first");
    FsError::new(Code::Retry(LAPSED_RETRY), text)
}
