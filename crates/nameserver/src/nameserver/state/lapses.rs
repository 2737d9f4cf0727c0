//! The latest lapse of each session (`docs/internals/design/delegated-directories.md`). A change
//! that names an earlier one is late. It is stored among the replies of its session, and deleted
//! with them.

use crate::storage::metadata::{Batch, Read};
use dfs_core::{OpId, Result, Seq, SessionId};
use std::collections::HashMap;

/// The operation number of the record, which follows that of the preallocated numbers.
const RECORD: OpId = OpId((1 << 62) + (1 << 60) + 1);

/// The sequence number of each session's latest lapse.
#[derive(Debug, Default)]
pub struct Lapses(HashMap<SessionId, Seq>);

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
        self.0.get(&sid).copied().unwrap_or_default()
    }

    /// Fails with `Fenced` if a request was checked before the latest lapse of its session.
    pub(crate) fn check(&self, sid: SessionId, checked: Option<Seq>) -> Result<()> {
        let is_current = checked.is_none_or(|lapse| lapse == self.last(sid));
        require!(is_current, Fenced, "session {sid} has lapsed since the request was sent");
        Ok(())
    }

    pub(crate) fn set(&mut self, sid: SessionId, lapse: Seq) {
        self.0.insert(sid, lapse);
    }

    pub(crate) fn forget(&mut self, sid: SessionId) {
        self.0.remove(&sid);
    }
}

/// Adds the record of a lapse to a batch.
pub(super) fn store(batch: &mut Batch, sid: SessionId, lapse: Seq) {
    batch.answers.insert((sid, RECORD), lapse.0.to_le_bytes().to_vec());
}
