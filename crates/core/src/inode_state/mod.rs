//! The client's state machine for the data of one inode (PROTOCOL 9.4). It tracks the write lease
//! and decides when to commit unsaved bytes and when to release the lease.
//!
//! This is table 9.4; comments and tests call its rows `I1` to `I12`:
//!
//! | # | State | Event | Action |
//! |---|---|---|---|
//! | I1 | CLEAN | write wanted | request the lease |
//! | I2 | WAIT | granted | own it; a recall that overtook the grant counts at once |
//! | I3 | WAIT | interrupted, refused | no lease |
//! | I4 | OWN, DIRTY | write | dirty |
//! | I5 | DIRTY | fsync, close, `commit_every` | commit |
//! | I6 | OWN | recall, idle too long | drain writers, release the lease |
//! | I7 | DIRTY | recall | the same, after a commit |
//! | I8 | DIRTY | commit failed for now | stays dirty, commit again; back off while the server is full |
//! | I9 | any | revoked, fenced, lost | save the bytes aside, fail the writers |
//! | I10 | DIRTY | session lease ended | wait, then rescue if the grant is gone |
//! | I11 | any | newer version, nothing unsaved | advance |
//! | I12 | DIRTY | newer version under the lease, which is not being released | as I9: protocol violation |
//!
//! While a file is locked ([`InodeState::is_locked`]), I6 and I7 wait for the last close and I5 has
//! no timer.

use crate::id::{Fence, GrantId};
use crate::limits::{COMMIT_PAUSE_MAX, LEASE_IDLE, RECALL_KEEP_EVERY};
use crate::planted::{Fault, planted};
use crate::time::BootTime;
use std::time::Duration;

mod event;
#[cfg(test)]
mod tests;

pub use event::{Effect, Event, HeldLease};

/// Maximum number of remembered recalls and revocations that overtook their grant reply. Only one
/// request runs at a time, so older ones are obsolete.
const EARLY_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lease {
    /// CLEAN: no lease, so writes are not allowed.
    None,
    /// WAIT: the lease was requested.
    Waiting,
    /// OWN or DIRTY.
    Held(HeldLease),
    /// Being released. No new write may start; a commit may be in flight.
    Releasing(HeldLease),
    /// The grant was lost while bytes are unsaved.
    Lost(Fence),
}

/// A recall or revocation that overtook the reply carrying its grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EarlyRecall {
    grant: Option<GrantId>,
    fence: Fence,
    /// `None`: revoked.
    recall: Option<Duration>,
}

/// The state of one inode. Starts without lease, writers or unsaved bytes.
#[derive(Clone, Debug)]
pub struct InodeState {
    lease: Lease,
    writers: u32,
    dirty: bool,
    /// End of the guaranteed time after a recall.
    recalled: Option<BootTime>,
    early: Vec<EarlyRecall>,
    last_write: BootTime,
    /// Nothing was written since `Rested`.
    is_quiescent: bool,
    /// End of the guaranteed time for work that began under an existing lease. The server counts
    /// from the earlier time of the grant.
    term_until: BootTime,
    /// Next commit in the background.
    commit_at: BootTime,
    /// The current backoff, if the last commit failed for lack of space.
    no_space_backoff: Option<Duration>,
    /// When the last writer closed.
    idle_since: BootTime,
    commit_every: Duration,
    /// Upper bound on the guaranteed time that this client uses.
    hold_max: Duration,
    /// Open writers keep the lease until they close.
    until_close: bool,
}

impl InodeState {
    /// A clean inode whose unsaved bytes are committed after `commit_every` at the latest.
    pub fn new(commit_every: Duration) -> InodeState {
        let zero = BootTime::default();
        InodeState {
            lease: Lease::None,
            writers: 0,
            dirty: false,
            recalled: None,
            early: Vec::new(),
            last_write: zero,
            is_quiescent: false,
            term_until: zero,
            commit_at: zero,
            no_space_backoff: None,
            idle_since: zero,
            commit_every,
            hold_max: Duration::MAX,
            until_close: false,
        }
    }

    /// An inode with unsaved bytes from an earlier run, written under `fence`.
    pub fn recovered_dirty(commit_every: Duration, fence: Fence) -> InodeState {
        let mut state = InodeState::new(commit_every);
        state.lease = Lease::Lost(fence);
        state.dirty = true;
        state
    }

    /// Sets the commit interval and the longest time for which a recalled lease is kept.
    pub fn set_pace(&mut self, commit_every: Duration, hold_max: Duration) {
        (self.commit_every, self.hold_max) = (commit_every, hold_max);
    }

    /// Sets whether open writers lock the file: see [`is_locked`](InodeState::is_locked).
    pub fn set_until_close(&mut self, until_close: bool) {
        self.until_close = until_close;
    }

    /// Whether a writer is open that keeps the lease despite recalls and publishes only on request.
    pub fn is_locked(&self) -> bool {
        self.until_close && self.writers > 0
    }

    /// The lease, if a write may be staged now.
    pub fn writable(&self) -> Option<HeldLease> {
        match self.lease {
            Lease::Held(held) => Some(held),
            _ => None,
        }
    }

    /// The lease, if a commit may name it now.
    pub fn committable(&self) -> Option<HeldLease> {
        match self.lease {
            Lease::Held(held) | Lease::Releasing(held) => Some(held),
            _ => None,
        }
    }

    /// Whether the lease is being released, or unsaved bytes await a rescue. A writer must wait for
    /// that to finish before it requests the lease.
    pub fn in_transit(&self) -> bool {
        matches!(self.lease, Lease::Releasing(_) | Lease::Lost(_))
    }

    /// Whether a lease request awaits its reply.
    pub fn is_waiting(&self) -> bool {
        self.lease == Lease::Waiting
    }

    #[deprecated = "use `in_transit`"]
    #[doc(hidden)]
    pub fn is_returning(&self) -> bool {
        matches!(self.lease, Lease::Releasing(_))
    }

    /// Whether bytes are unsaved.
    pub fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Number of open handles that may write.
    pub fn writers(&self) -> u32 {
        self.writers
    }

    /// Whether nothing would be lost by forgetting this state.
    pub fn is_idle(&self) -> bool {
        self.lease == Lease::None && self.writers == 0 && !self.dirty
    }

    /// When `Tick` must come, if at all.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let Lease::Held(_) = self.lease else { return None };
        let idle = (self.writers == 0 && !self.dirty).then(|| self.idle_since + LEASE_IDLE);
        let commit = (self.dirty && !self.is_locked()).then_some(self.commit_at);
        [self.recalled, idle, commit].into_iter().flatten().min()
    }

    /// Processes an event and returns the action to take.
    pub fn step(&mut self, now: BootTime, event: Event) -> Option<Effect> {
        match event {
            Event::WriterOpened => self.writers += 1,
            Event::WriterClosed => return self.writer_closed(now),
            Event::Wanted => return self.request_lease(),
            Event::Granted(held) => return self.granted(now, held),
            Event::Refused => return self.refused(),
            Event::Reused => self.begin_work(now),
            Event::Wrote => self.wrote(now),
            Event::Committed { clean } => self.committed(now, clean),
            Event::NoRoom => self.pause(now),
            Event::Rested => return self.on_quiescent(),
            Event::Returned => self.on_released(),
            Event::Recall { grant, fence, hold } => return self.recall(now, grant, fence, hold),
            Event::Revoked(fence) => return self.revoked(fence),
            Event::SessionGone => return self.session_ended(),
            Event::Rescued(held) => self.rescued(now, held),
            Event::RescueRefused => return self.rescue_refused(),
            Event::Moved => return self.moved(),
            Event::Tick => return self.tick(now),
        }
        None
    }

    fn writer_closed(&mut self, now: BootTime) -> Option<Effect> {
        assert!(self.writers > 0, "a writer closed that was never opened");
        self.writers -= 1;
        if self.writers > 0 {
            return None;
        }
        (self.idle_since, self.is_quiescent, self.term_until) = (now, !self.dirty, now);
        // I6, I7: the work the guaranteed time protected is over.
        if self.recalled.is_some() { self.release() } else { None }
    }

    /// I1.
    fn request_lease(&mut self) -> Option<Effect> {
        if self.lease != Lease::None {
            return None;
        }
        self.lease = Lease::Waiting;
        Some(Effect::Request)
    }

    /// I2.
    fn granted(&mut self, now: BootTime, held: HeldLease) -> Option<Effect> {
        if self.lease != Lease::Waiting {
            // A duplicate of the current grant, or a grant that no writer waits for.
            let known = self.committable().is_some_and(|own| own.fence == held.fence);
            return (!known).then_some(Effect::Disown(held.grant, held.fence));
        }
        let early = std::mem::take(&mut self.early);
        let early = early.iter().find(|early| early.fence == held.fence);
        if early.is_some_and(|early| early.recall.is_none()) {
            self.lease = Lease::None;
            return None;
        }
        self.lease = Lease::Held(held);
        self.recalled = None;
        self.idle_since = now;
        // The waiting writer is about to write, so it gets its guaranteed time.
        (self.last_write, self.is_quiescent, self.term_until) = (now, false, now);
        let hold = early.and_then(|early| early.recall)?;
        self.recall(now, held.grant, held.fence, hold)
    }

    /// I3. A recalled grant that never arrived is disowned, or the server would wait for it.
    fn refused(&mut self) -> Option<Effect> {
        if self.lease == Lease::Waiting {
            self.lease = Lease::None;
        }
        let early = std::mem::take(&mut self.early);
        early.last().and_then(|early| Some(Effect::Disown(early.grant?, early.fence)))
    }

    /// I4.
    fn wrote(&mut self, now: BootTime) {
        // Writes that bypassed the daemon can also be detected while the lease is being released.
        debug_assert!(self.committable().is_some(), "a write without lease");
        if self.is_quiescent {
            self.begin_work(now);
        }
        self.last_write = now;
        if !self.dirty {
            self.dirty = true;
            self.commit_at = now + self.commit_every;
        }
    }

    /// Starts work under an existing lease. It gets the same guaranteed time as under a new lease,
    /// unless the lease was recalled.
    fn begin_work(&mut self, now: BootTime) {
        let Lease::Held(held) = self.lease else { return };
        (self.last_write, self.is_quiescent) = (now, false);
        if self.recalled.is_none() {
            self.term_until = now + held.hold;
        }
    }

    fn committed(&mut self, now: BootTime, clean: bool) {
        // The reply may arrive after the lease, and the unsaved data with it, was lost.
        let is_lost = matches!(self.lease, Lease::None | Lease::Waiting)
            && !planted(Fault::DirtyWithoutLease);
        self.dirty = !clean && !is_lost;
        (self.commit_at, self.no_space_backoff) = (now + self.commit_every, None);
    }

    /// I8.
    fn pause(&mut self, now: BootTime) {
        let pause = self
            .no_space_backoff
            .map_or(self.commit_every, |pause| pause * 2)
            .min(COMMIT_PAUSE_MAX);
        (self.commit_at, self.no_space_backoff) = (now + pause, Some(pause));
    }

    /// I6: an idle lease is released immediately.
    fn on_quiescent(&mut self) -> Option<Effect> {
        if self.dirty || self.is_locked() {
            return None;
        }
        (self.is_quiescent, self.term_until) = (true, BootTime::default());
        if self.recalled.is_some() { self.release() } else { None }
    }

    fn on_released(&mut self) {
        if let Lease::Releasing(_) = self.lease {
            self.lease = Lease::None;
            self.recalled = None;
        }
    }

    fn recall(
        &mut self,
        now: BootTime,
        grant: GrantId,
        fence: Fence,
        hold: Duration,
    ) -> Option<Effect> {
        match self.lease {
            Lease::Held(held) if held.fence == fence && self.is_locked() => self.keep(now, held),
            Lease::Held(held) if held.fence == fence => {
                let hold = hold.max(self.term_until.since(now)).min(self.hold_max);
                let quiet =
                    !self.dirty && (self.is_quiescent || now.since(self.last_write) >= held.hold);
                if self.writers == 0 || quiet || hold.is_zero() {
                    return self.release();
                }
                self.recalled = Some(now + hold);
                None
            }
            Lease::Releasing(held) if held.fence == fence => None,
            Lease::Lost(own) if own == fence => None,
            Lease::Waiting => {
                self.record_early_recall(EarlyRecall {
                    grant: Some(grant),
                    fence,
                    recall: Some(hold),
                });
                None
            }
            _ => Some(Effect::Disown(grant, fence)),
        }
    }

    /// Answers a recall of a locked file, and schedules the next answer.
    fn keep(&mut self, now: BootTime, held: HeldLease) -> Option<Effect> {
        self.recalled = Some(now + RECALL_KEEP_EVERY);
        Some(Effect::Keep(held.grant))
    }

    fn record_early_recall(&mut self, early: EarlyRecall) {
        if self.early.len() == EARLY_MAX {
            self.early.remove(0);
        }
        self.early.push(early);
    }

    /// I6, I7.
    fn release(&mut self) -> Option<Effect> {
        let Lease::Held(held) = self.lease else { return None };
        self.lease = Lease::Releasing(held);
        Some(Effect::Return)
    }

    /// I9.
    fn revoked(&mut self, fence: Fence) -> Option<Effect> {
        let own = match self.lease {
            Lease::Held(held) | Lease::Releasing(held) => held.fence,
            Lease::Waiting => {
                self.record_early_recall(EarlyRecall { grant: None, fence, recall: None });
                return None;
            }
            // Nothing is held, or a rescue is already in progress.
            Lease::None | Lease::Lost(_) => return None,
        };
        if own != fence {
            return None;
        }
        // The base may still be current: a rescue decides whether the bytes are really lost.
        self.lose_lease(own)
    }

    /// I10.
    fn session_ended(&mut self) -> Option<Effect> {
        match self.lease {
            Lease::Held(held) | Lease::Releasing(held) => self.lose_lease(held.fence),
            Lease::None | Lease::Waiting | Lease::Lost(_) => None,
        }
    }

    fn lose_lease(&mut self, fence: Fence) -> Option<Effect> {
        self.recalled = None;
        if self.dirty {
            self.lease = Lease::Lost(fence);
            return Some(Effect::Rescue(fence));
        }
        self.lease = Lease::None;
        None
    }

    fn rescued(&mut self, now: BootTime, held: HeldLease) {
        if let Lease::Lost(_) = self.lease {
            self.lease = Lease::Held(held);
            self.idle_since = now;
            self.commit_at = now;
        }
    }

    /// I9.
    fn rescue_refused(&mut self) -> Option<Effect> {
        let Lease::Lost(_) = self.lease else { return None };
        self.lease = Lease::None;
        std::mem::take(&mut self.dirty).then_some(Effect::SaveAside)
    }

    /// I11, I12.
    fn moved(&mut self) -> Option<Effect> {
        if !self.dirty {
            return Some(Effect::Advance);
        }
        match self.lease {
            // The rescue or the final commit detects a conflict. The notification of the next
            // holder's version may overtake the reply to that commit.
            Lease::Lost(_) | Lease::Releasing(_) => None,
            _ => {
                self.lease = Lease::None;
                self.recalled = None;
                self.dirty = false;
                Some(Effect::SaveAside)
            }
        }
    }

    fn tick(&mut self, now: BootTime) -> Option<Effect> {
        let Lease::Held(held) = self.lease else { return None };
        let is_due = self.recalled.is_some_and(|end| now >= end);
        if self.is_locked() {
            return if is_due { self.keep(now, held) } else { None };
        }
        if is_due {
            return self.release();
        }
        // Unsaved bytes are committed first: nobody waits for the lease.
        if self.writers == 0 && !self.dirty && now >= self.idle_since + LEASE_IDLE {
            return self.release();
        }
        if self.dirty && now >= self.commit_at {
            // I5, and I8 when this one fails.
            self.commit_at = now + self.commit_every;
            return Some(Effect::Commit);
        }
        None
    }
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::HeldLease as Held;
