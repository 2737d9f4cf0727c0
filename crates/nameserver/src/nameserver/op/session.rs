//! The rows for sessions and their stored replies (PROTOCOL 2.1, 2.2, 2.7). They are committed in
//! the same batches as the operations.

use super::Outcome;
use crate::storage::metadata::{Batch, LostRow, SessionRow};
use dfs_core::{OpId, SessionId};

/// Records a session. Must be durable before the client gets the reply.
pub fn open_session(batch: &mut Batch, row: SessionRow) {
    batch.sessions.insert(row.sid, Some(row));
}

/// Deletes a session with its revocation records and replies. Must be durable before anything that
/// it held is granted to another session.
pub fn close_session(batch: &mut Batch, sid: SessionId) {
    batch.sessions.insert(sid, None);
    batch.forget_sessions.insert(sid);
}

/// Records a revocation. Must be durable before another session gets the lease or lock.
pub fn record_loss(batch: &mut Batch, row: LostRow) {
    batch.lost.insert(row);
}

/// Stores an operation's reply in the batch of its change, and deletes the replies below
/// `done_below`, which the client has received.
pub fn keep_answer(
    batch: &mut Batch,
    sid: SessionId,
    op: OpId,
    done_below: OpId,
    outcome: &Outcome,
) {
    batch.answers.insert((sid, op), outcome.encode());
    let done = batch.answers_done.entry(sid).or_insert(done_below);
    *done = (*done).max(done_below);
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::{Fence, Ino};

    #[test]
    fn session_records_share_one_batch() {
        let (sid, mut batch) = (SessionId(4), Batch::default());
        let (uuid, verifier, description) = ([1; 16], [2; 16], "host".to_string());
        let (epoch, floor, absent) = (9, 0, false);
        let row = SessionRow { sid, epoch, uuid, verifier, description, floor, absent };
        open_session(&mut batch, row);
        record_loss(&mut batch, LostRow { sid, ino: Ino(5), fence: Some(Fence(6)) });
        keep_answer(&mut batch, sid, OpId(8), OpId(7), &Outcome::default());
        keep_answer(&mut batch, sid, OpId(9), OpId(5), &Outcome::default());
        assert_eq!(batch.sessions[&sid].as_ref().unwrap().epoch, 9);
        assert_eq!((batch.lost.len(), batch.answers.len()), (1, 2));
        assert_eq!(batch.answers_done[&sid], OpId(7), "done_below never decreases");
        let mut batch = Batch::default();
        close_session(&mut batch, sid);
        assert_eq!(batch.sessions[&sid], None);
        assert!(batch.forget_sessions.contains(&sid));
    }
}
