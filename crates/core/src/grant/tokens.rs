//! Tokens: grants that are recalled and returned in parts (PROTOCOL 4.4).
//!
//! They differ from leases in these rules:
//! * Every request gets a new token, and a token only shrinks. A return that is delayed or repeated
//!   therefore cannot take bytes that the client has acquired again.
//! * A recall names only the bytes that waiting requests need.
//! * A token is revoked only after its session has lapsed, because until then the client may serve
//!   reads from its cache.

use super::manager::{HeldGrant, Manager, Step};
use super::record::Owner;
use super::{Effect, Grant, Mode, Reclaim, State};
use crate::limits::TOKENS_MAX;
use crate::range::{Range, RangeSet};
use crate::{BootTime, GrantId, SessionId};

impl HeldGrant {
    /// Removes the returned bytes from a token, and releases it if none remain. Returns whether
    /// there were any.
    pub(super) fn remove_returned(&mut self) -> bool {
        let Some(parts) = self.parts.as_mut().filter(|parts| !parts.returned.is_empty()) else {
            return false;
        };
        for range in std::mem::take(&mut parts.returned).iter() {
            parts.held.remove(range);
            parts.recalled.remove(range);
        }
        if parts.recalled.is_empty() {
            self.state = State::Held;
        }
        match parts.hull() {
            Some(hull) => self.grant.range = hull,
            None => self.released = true,
        }
        true
    }
}

impl Manager {
    /// Recalls the bytes of a token that waiting requests need, unless they are already recalled.
    pub(super) fn recall_parts(&mut self, id: GrantId, step: &mut Step) {
        let held = self.grants.get_mut(&id).expect("only known grants are recalled");
        for waiter in &self.queue {
            if !held.forbids(waiter.owner(), waiter.mode, waiter.required) {
                continue;
            }
            let overlap: Vec<Range> = held.within(waiter.required).collect();
            let parts = held.parts.as_mut().expect("a token has parts");
            if overlap.iter().all(|part| parts.recalled.covers(*part)) {
                continue;
            }
            overlap.iter().for_each(|part| parts.recalled.insert(*part));
            let range = Range::new(overlap[0].start, overlap[overlap.len() - 1].end);
            // The deadlines do not apply to tokens.
            held.state = State::Recalling { soft: step.now, hard: step.now, flushed: 0 };
            step.out.push(Effect::RecallPart { grant: held.grant, range });
        }
    }

    /// Returns bytes of a token. A return that would cut it into too many parts is ignored.
    pub(super) fn return_part(
        &mut self,
        session: SessionId,
        id: GrantId,
        range: Range,
        step: &mut Step,
    ) {
        let held = self.grants.get_mut(&id).filter(|held| held.grant.session == session);
        let Some(parts) = held.and_then(|held| held.parts.as_mut()) else { return };
        if parts.held.count() + parts.returned.count() < TOKENS_MAX {
            parts.returned.insert(range);
            self.end_if_released(id, step);
        }
    }

    /// Reinserts one part of a token from before the restart (K17).
    pub(super) fn reclaim_part(&mut self, claim: Reclaim, step: &mut Step) -> bool {
        let Reclaim { session, ino, id, fence, mode, range, .. } = claim;
        // Only tokens with buffered writes are reclaimed.
        let (min_until, append, passing, token) = (BootTime::default(), true, false, true);
        let grant =
            Grant { id, session, ino, mode, range, fence, min_until, append, passing, token };
        let was_issued = id.0 == fence.0 && id.0 <= step.seq.last().0;
        if !was_issued || !self.is_alone(&grant) || self.has_too_many_tokens(grant.owner()) {
            return false;
        }
        let held = self.grants.entry(id).or_insert_with(|| HeldGrant::new(grant));
        let is_same = Grant { range, ..held.grant } == grant && held.state != State::Revoking;
        let parts = held.parts.as_mut().filter(|parts| is_same && parts.held.count() < TOKENS_MAX);
        let Some(parts) = parts else { return false };
        parts.held.insert(range);
        held.grant.range = parts.hull().expect("a part was just inserted");
        step.out.push(Effect::Reclaimed { grant: held.grant });
        self.settle(step);
        true
    }

    /// Whether `owner` has given up bytes under which a commit is still in flight. It gets no new
    /// token meanwhile, or it would cache data that the commit is about to replace.
    pub(super) fn is_returning(&self, owner: Owner) -> bool {
        self.tokens_of(owner).any(|held| {
            held.released || held.parts.as_ref().is_some_and(|parts| !parts.returned.is_empty())
        })
    }

    pub(super) fn has_too_many_tokens(&self, owner: Owner) -> bool {
        self.tokens_of(owner).count() >= TOKENS_MAX
    }

    fn tokens_of(&self, owner: Owner) -> impl Iterator<Item = &HeldGrant> {
        self.grants.values().filter(move |held| owner.token && held.grant.owner() == owner)
    }

    /// The bytes that the session may write under these tokens.
    pub(super) fn writable(
        &self,
        session: SessionId,
        tokens: impl IntoIterator<Item = GrantId>,
    ) -> RangeSet {
        let owner = Owner { session, token: true };
        let mut writable = RangeSet::new();
        for held in tokens.into_iter().filter_map(|id| self.grants.get(&id)) {
            let is_own = held.grant.owner() == owner && held.grant.mode == Mode::Write;
            if is_own && held.state != State::Revoking {
                held.within(Range::ALL).for_each(|part| writable.insert(part));
            }
        }
        writable
    }
}
