//! The durable record of the inode numbers that were preallocated to a restricted client.
//!
//! A client sends its deferred creates after a restart of the server too. One that cannot act as
//! root must not choose their numbers freely: with the number of a deleted file it could read that
//! file's objects. Its latest ranges are therefore stored among the replies of its session, and
//! deleted with them.

use super::access::Access;
use super::lookups::FIRST_PAGE;
use crate::nameserver::committer::Work;
use crate::nameserver::replies::stopping;
use crate::nameserver::state::State;
use crate::storage::metadata::Batch;
use dfs_core::{Fence, Ino, OpId, Result, SessionId, limits};
use tokio::sync::oneshot;

/// The operation number of the record, between the pages of lookups and of delegations.
const RECORD: OpId = OpId(FIRST_PAGE.0 + (1 << 60));
/// The first inode number, the first fence and the length, each in 8 little-endian bytes.
const RANGE_BYTES: usize = 24;
const RANGES_MAX: usize = limits::RESERVED_PER_SESSION / limits::RESERVED_PER_REQUEST as usize;

/// Adds a range to a record, and drops the oldest beyond the limit.
fn with_range(mut record: Vec<u8>, ino: Ino, fence: Fence, count: u32) -> Vec<u8> {
    record.extend([ino.0, fence.0, count.into()].into_iter().flat_map(u64::to_le_bytes));
    record.split_off(record.len().saturating_sub(RANGES_MAX * RANGE_BYTES))
}

/// The numbers in a record.
fn numbers(record: &[u8]) -> Vec<(Ino, Fence)> {
    let words: Vec<u64> =
        record.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes).collect();
    let range = |&[ino, fence, count]: &[u64; 3]| {
        (0..count.min(limits::RESERVED_PER_REQUEST.into()))
            .map(move |n| (Ino(ino + n), Fence(fence + n)))
    };
    words.as_chunks::<3>().0.iter().flat_map(range).collect()
}

/// Returns when a new range of the session is stored.
pub(super) async fn record(
    state: &State,
    sid: SessionId,
    (ino, fence): (Ino, Fence),
    count: u32,
) -> Result<()> {
    let record =
        with_range(state.store.answer(sid, RECORD)?.unwrap_or_default(), ino, fence, count);
    let rows = Batch { answers: [((sid, RECORD), record)].into(), ..Batch::default() };
    let (tx, rx) = oneshot::channel();
    {
        // Queued under the lock, so that the row precedes the end of its session.
        let machines = state.lock();
        if !machines.is_remembered(sid) {
            return Ok(());
        }
        state.committer.submit(Work::Rows(rows), move |done| drop(tx.send(done)));
    }
    rx.await.map_err(|_| stopping())?.map(drop)
}

/// Gives the sessions of the previous run their unused numbers again. Call it before serving.
pub(in crate::nameserver) fn restore(state: &State, access: &Access) {
    let sessions: Vec<SessionId> = state.lock().rows.keys().copied().collect();
    for sid in sessions {
        match unused(state, access, sid) {
            Ok(numbers) => {
                let mut machines = state.lock();
                numbers.into_iter().for_each(|(ino, fence)| machines.reserved.add(sid, ino, fence));
            }
            Err(error) => tracing::warn!(session = %sid, %error, "cannot read reserved inodes"),
        }
    }
}

/// The recorded numbers that were never used. A creation counts as a lookup, which is stored no
/// later than the removal of the inode.
fn unused(state: &State, access: &Access, sid: SessionId) -> Result<Vec<(Ino, Fence)>> {
    let Some(record) = state.store.answer(sid, RECORD)? else { return Ok(Vec::new()) };
    let mut unseen = Vec::new();
    for (ino, fence) in numbers(&record) {
        if !access.was_looked_up(sid, ino)? {
            unseen.push((ino, fence));
        }
    }
    let inos: Vec<Ino> = unseen.iter().map(|(ino, _)| *ino).collect();
    let rows = unseen.into_iter().zip(state.store.inode_batch(&inos)?);
    Ok(rows.filter_map(|(number, row)| row.is_none().then_some(number)).collect())
}
