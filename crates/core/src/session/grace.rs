//! The reclaim window after a name-server start (PROTOCOL 2.5, rows S11 to S15).
//!
//! Lapses and missed reclaim windows are journaled, for two reasons. A restarted server need not
//! wait for clients that are switched off. And a second restart must reject the old claims of such
//! a session: its objects may have gone to others without a `Lost` record, because the server never
//! learned of the unreclaimed grants.

use super::{Effect, OpenSession, SessionTable, State, ended_error, lease};
use crate::{BootTime, Seq, SessionId};

impl SessionTable {
    pub(super) fn load(
        &mut self,
        now: BootTime,
        sessions: Vec<OpenSession>,
        last: Seq,
        out: &mut Vec<Effect>,
    ) {
        assert!(self.sessions.is_empty(), "sessions are loaded before any is established");
        // S11
        for mut record in sessions {
            if !record.absent {
                self.insert(record, State::Reclaim);
                continue;
            }
            // It lapsed before this start or missed an earlier window, so others may have taken its
            // grants without a record. It has nothing to reclaim and is not waited for.
            record.floor = last;
            out.push(Effect::Lapsed { sid: record.sid });
            self.insert(record, State::Courtesy { since: now });
        }
        self.grace_end = Some(now + self.config.grace_window());
        self.end_grace_early(out);
    }

    pub(super) fn reclaim_done(&mut self, now: BootTime, sid: SessionId, out: &mut Vec<Effect>) {
        match self.state(sid) {
            Some(State::Reclaim) => {
                // S13
                let lapse_at = lease::lapse_at(now, self.config.term);
                self.set_state(sid, State::Active { lapse_at });
                out.push(Effect::Reclaimed { sid });
                self.end_grace_early(out);
            }
            // The answer to the first one was lost, or the session began in this grace.
            Some(State::Active { .. }) => out.push(Effect::Reclaimed { sid }),
            // Too late: whatever it did not reclaim in time is lost (S14).
            Some(State::Courtesy { .. }) => out.push(Effect::Refused(super::lapsed_error(sid))),
            None => out.push(Effect::Refused(ended_error(sid))),
        }
    }

    /// Ends the grace period once no session is left to reclaim (S13).
    pub(super) fn end_grace_early(&mut self, out: &mut Vec<Effect>) {
        if self.grace_end.is_some() && self.reclaiming.is_empty() {
            self.grace_end = None;
            out.push(Effect::GraceEnd);
        }
    }

    /// Ends grace when its time is over.
    pub(super) fn end_grace_in_time(&mut self, now: BootTime, last: Seq, out: &mut Vec<Effect>) {
        let Some(end) = self.grace_end.filter(|&end| end <= now) else { return };
        for sid in std::mem::take(&mut self.reclaiming) {
            // S14
            self.set_state(sid, State::Courtesy { since: end });
            let session = self.sessions.get_mut(&sid).expect("a known session");
            (session.floor, session.absent) = (last, true);
            out.push(Effect::DropUnreclaimed { sid, floor: last });
            out.push(Effect::Lapsed { sid });
        }
        self.grace_end = None;
        out.push(Effect::GraceEnd);
    }
}
