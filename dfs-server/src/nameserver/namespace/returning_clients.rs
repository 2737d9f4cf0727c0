//! Has each client of an earlier start report its open inodes before it attaches (PROTOCOL 6.8).
//!
//! Mounts up to aa3fa6a report them only in a reclaim, so one that is too late is still asked to
//! reclaim. They also name no starts, so the server records the last one for each of their sessions.

use super::lost_numbers::LostNumbers;
use crate::nameserver::committer::Work;
use crate::nameserver::state::State;
use crate::storage::metadata::Batch;
use dfs_core::history::view::snapshots_dir;
use dfs_core::{Ino, Result, Seq, SessionId, session};
use dfs_proto::v1::{Attach, Attached, KnownInodes, Range};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A start may have issued this many sequence numbers after the last one that the metadata has.
const LOST_SEQS: u64 = 1 << 24;

/// Checks the clients whose sessions precede this start.
pub(crate) struct ReturningClients {
    state: Arc<State>,
    numbers: Arc<LostNumbers>,
    /// Those that have passed.
    admitted: Mutex<BTreeSet<SessionId>>,
}

/// The name of the ID of the last start that has admitted a session, other than its first.
fn last_start_name(sid: SessionId) -> String {
    format!("session.{}.start", sid.0)
}

impl ReturningClients {
    pub(super) fn new(state: Arc<State>, numbers: Arc<LostNumbers>) -> ReturningClients {
        ReturningClients { state, numbers, admitted: Mutex::default() }
    }

    /// Checks a client that reports its inodes when it attaches, and returns `Attached.reused`.
    pub async fn admit(&self, sid: SessionId, known: &KnownInodes) -> Result<Vec<Range>> {
        let reused = self.numbers.admit(known).await?;
        self.add_admitted(sid);
        Ok(reused)
    }

    /// The reply for a client that would otherwise attach without any report. Its leader epoch is
    /// 0, so that the client never takes this reclaim for a successful one.
    pub fn request_reclaim(&self, attach: &Attach) -> Option<Attached> {
        let (sid, first_version) = (SessionId(attach.sid), self.state.first_version);
        let is_session = attach.sid == attach.epoch && Seq(attach.sid).epoch() > 0;
        (is_session && attach.known.is_none() && self.is_late(sid)).then(|| Attached {
            reclaim: true,
            relaxed: true,
            first_version,
            ..Attached::default()
        })
    }

    /// Checks the open inodes of a reclaim. Fails with `NotPermitted`.
    pub async fn check_reclaim(&self, sid: SessionId, open: &[u64]) -> Result<()> {
        let lowest = if self.is_late(sid) {
            let last = self.state.store.number(&last_start_name(sid))?;
            self.numbers.lowest_missed(|start, next| {
                last == Some(start.id)
                    || (start.seq.0..next.after.0.saturating_add(LOST_SEQS)).contains(&sid.0)
                    || next.is_upgrade_after(start)
            })?
        } else if self.is_reclaiming(sid) {
            self.state.starts.own.ino
        } else {
            return Ok(());
        };
        let highest = open.iter().copied().filter(|ino| snapshots_dir(Ino(*ino)).is_some()).max();
        self.numbers.check(lowest, highest.unwrap_or(0), open).await.map(drop)
    }

    /// Admits a session whose reclaim has passed the check.
    pub fn reclaimed(&self, sid: SessionId) {
        if self.add_admitted(sid) {
            let numbers = [(last_start_name(sid).into(), self.state.starts.own.id)].into();
            // Without the record, a later check is only stricter.
            self.state.committer.submit(Work::Rows(Batch { numbers, ..Batch::default() }), drop);
        }
    }

    /// Whether a session still has to be checked, and cannot reclaim.
    pub fn is_late(&self, sid: SessionId) -> bool {
        !self.is_new(sid) && !self.is_reclaiming(sid) && !self.admitted.lock().contains(&sid)
    }

    fn is_new(&self, sid: SessionId) -> bool {
        (self.state.starts.own.seq..=self.state.lock().as_of()).contains(&Seq(sid.0))
    }

    fn is_reclaiming(&self, sid: SessionId) -> bool {
        self.state.lock().sessions.state(sid) == Some(session::State::Reclaim)
    }

    /// Returns whether it was added. The client of an ended session opens a new one instead.
    fn add_admitted(&self, sid: SessionId) -> bool {
        let exists = self.state.lock().sessions.state(sid).is_some();
        exists && !self.is_new(sid) && self.admitted.lock().insert(sid)
    }
}
