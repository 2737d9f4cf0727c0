//! The latest lapse of each session (`docs/internals/design/delegated-directories.md`). A change
//! that names an earlier one is late. It is stored among the replies of its session, and deleted
//! with them.

use crate::storage::metadata::{Batch, Read};
use dfs_core::{Ino, OpId, Result, Seq, SessionId};
use std::collections::HashMap;

/// The operation number of the record, which follows that of the preallocated numbers.
const RECORD: OpId = OpId((1 << 62) + (1 << 60) + 1);

/// The sequence number of each session's latest lapse.
#[derive(Debug, Default)]
pub struct Lapses {
    last: HashMap<SessionId, Seq>,
    /// The lapse in which a session last lost its locks on an inode, since the server's start.
    lock_losses: HashMap<SessionId, HashMap<Ino, Seq>>,
}

impl Lapses {
    /// The lapses that earlier leaders have stored for these sessions.
    pub(crate) fn load(store: &dyn Read, sids: impl Iterator<Item = SessionId>) -> Result<Lapses> {
        let mut lapses = Lapses::default();
        for sid in sids {
            if let Some(&bytes) = store.answer(sid, RECORD)?.unwrap_or_default().first_chunk() {
                lapses.set(sid, Seq(u64::from_le_bytes(bytes)));
            }
        }
        Ok(lapses)
    }

    /// The latest lapse of a session; 0 if it has had none.
    pub(crate) fn last(&self, sid: SessionId) -> Seq {
        self.last.get(&sid).copied().unwrap_or_default()
    }

    /// Fails with `Fenced` if a request was checked before the latest lapse of its session.
    pub(crate) fn check(&self, sid: SessionId, checked: Option<Seq>) -> Result<()> {
        let is_current = checked.is_none_or(|lapse| lapse == self.last(sid));
        require!(is_current, Fenced, "session {sid} has lapsed since the request was sent");
        Ok(())
    }

    pub(crate) fn set(&mut self, sid: SessionId, lapse: Seq) {
        self.last.insert(sid, lapse);
    }

    /// Records that a session loses its locks on an inode in its current lapse.
    pub(crate) fn record_lock_loss(&mut self, sid: SessionId, ino: Ino) {
        if let Some(lapse) = self.last.get(&sid) {
            self.lock_losses.entry(sid).or_default().insert(ino, *lapse);
        }
    }

    /// The lapse of the latest such loss.
    pub(crate) fn of_lock_loss(&self, sid: SessionId, ino: Ino) -> Option<Seq> {
        self.lock_losses.get(&sid)?.get(&ino).copied()
    }

    /// Whether a client that has handled the lapses up to `handled` knows of such a loss.
    pub(crate) fn is_lock_loss_known(&self, sid: SessionId, ino: Ino, handled: Seq) -> bool {
        self.of_lock_loss(sid, ino).is_some_and(|lapse| lapse <= handled)
            && handled <= self.last(sid)
    }

    pub(crate) fn forget(&mut self, sid: SessionId) {
        self.last.remove(&sid);
        self.lock_losses.remove(&sid);
    }
}

/// Adds the record of a lapse to a batch, with the directories that the session has abandoned.
pub(super) fn store(batch: &mut Batch, sid: SessionId, lapse: Seq, abandoned: &[Ino]) {
    let numbers = std::iter::once(lapse.0).chain(abandoned.iter().map(|dir| dir.0));
    batch.answers.insert((sid, RECORD), numbers.flat_map(u64::to_le_bytes).collect());
}

/// The directories in the record of a session's latest lapse.
pub(super) fn load_abandoned(store: &dyn Read, sid: SessionId) -> Result<Vec<Ino>> {
    let record = store.answer(sid, RECORD)?.unwrap_or_default();
    Ok(record.as_chunks().0.iter().skip(1).map(|bytes| Ino(u64::from_le_bytes(*bytes))).collect())
}
