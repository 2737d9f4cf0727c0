//! Has each client of an earlier start report its open inodes before it attaches (PROTOCOL 6.8).
//!
//! Mounts up to aa3fa6a report them only in a reclaim, so one that is too late is still asked to
//! reclaim. They also name no starts, so the server records the last one for each of their sessions.

use super::lost_numbers::{Losses, LostNumbers};
use crate::nameserver::committer::Work;
use crate::nameserver::committer::starts::Start;
use crate::nameserver::state::State;
use crate::storage::metadata::Batch;
use dfs_core::history::view::snapshots_dir;
use dfs_core::{Fence, Ino, Result, Seq, SessionId, session};
use dfs_proto::v1::{Attach, Attached, KnownInodes};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A start may have issued this many sequence numbers after the last one that the metadata has.
const LOST_SEQS: u64 = 1 << 24;

/// Checks the clients whose sessions precede this start.
pub struct ReturningClients {
    state: Arc<State>,
    numbers: Arc<LostNumbers>,
    /// Those that have passed.
    admitted: Mutex<BTreeSet<SessionId>>,
}

/// The name of the ID of the last start that has admitted a session, other than its first.
fn last_start_name(sid: SessionId) -> String {
    format!("session.{}.start", sid.0)
}

/// Whether a sequence number can be from the time between two starts.
fn may_have_issued(start: &Start, next: &Start, seq: u64) -> bool {
    (start.seq.0..next.after.0.saturating_add(LOST_SEQS)).contains(&seq)
        || next.is_upgrade_after(start)
}

impl ReturningClients {
    pub(super) fn new(state: Arc<State>, numbers: Arc<LostNumbers>) -> ReturningClients {
        ReturningClients { state, numbers, admitted: Mutex::default() }
    }

    /// Checks a client that reports its inodes when it attaches.
    pub async fn admit(&self, sid: SessionId, known: &KnownInodes) -> Result<Losses> {
        let losses = self.numbers.admit(known).await?;
        self.add_admitted(sid);
        Ok(losses)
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
            let was_attached = |start: &Start, next: &Start| {
                last == Some(start.id) || may_have_issued(start, next, sid.0)
            };
            self.numbers.missed(was_attached)?.lowest
        } else if self.is_reclaiming(sid) {
            self.state.starts.own.ino
        } else {
            return Ok(());
        };
        let highest = open.iter().copied().filter(|ino| snapshots_dir(Ino(*ino)).is_some()).max();
        self.numbers.check(lowest, highest.unwrap_or(0), open).await.map(drop)
    }

    /// Fails with `Stale` if a lease is older than the file that now has its inode number. Only
    /// the version of an empty file, 0, does not show that.
    pub fn check_rescue(&self, ino: Ino, base_ver: u64, fence: Fence) -> Result<()> {
        if base_ver == 0 && Seq(fence.0).epoch() > 0 && !self.is_new(fence.0) {
            let missed =
                self.numbers.missed(|start, next| may_have_issued(start, next, fence.0))?;
            require!(ino.0 < missed.lowest, Stale, "the server has lost inode {ino}");
        }
        Ok(())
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
        !self.is_new(sid.0) && !self.is_reclaiming(sid) && !self.admitted.lock().contains(&sid)
    }

    fn is_new(&self, seq: u64) -> bool {
        (self.state.starts.own.seq..=self.state.lock().as_of()).contains(&Seq(seq))
    }

    fn is_reclaiming(&self, sid: SessionId) -> bool {
        self.state.lock().sessions.state(sid) == Some(session::State::Reclaim)
    }

    /// Returns whether it was added. The client of an ended session opens a new one instead.
    fn add_admitted(&self, sid: SessionId) -> bool {
        let exists = self.state.lock().sessions.state(sid).is_some();
        exists && !self.is_new(sid.0) && self.admitted.lock().insert(sid)
    }
}
