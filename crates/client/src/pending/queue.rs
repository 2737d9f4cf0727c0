//! The queue of changes that are on their way to the server. It executes the rules of
//! [`dfs_core::change_queue`] and keeps the [`Journal`] in agreement with them.
//!
//! Lock order: the queue, then the journal.

use super::journal::{Journal, Record, Slot};
use crate::transport::Sent;
use dfs_core::change_queue::{Change, ChangeKind, ChangeQueue, Order};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::one_call;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The queue of one client.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    entries: Mutex<ChangeQueue<Entry>>,
    /// Notified when an entry leaves.
    left: Notify,
    pub(crate) journal: Journal,
}

#[derive(Debug, Default)]
struct Entry {
    is_journaled: bool,
    /// Set if the change is acknowledged because it was sent directly.
    sent: Sent,
    slot: Option<Slot>,
    cancelled: Option<FsError>,
}

/// A change's place in the queue, until it [ends](Place::end) or is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    queue: Arc<Queue>,
    number: u64,
}

impl Queue {
    /// Appends a change that is acknowledged when `sent` is set, or by [`Place::acknowledge`].
    pub(crate) fn push(self: &Arc<Self>, change: Change, sent: Sent) -> Arc<Place> {
        self.place(change, Entry { is_journaled: true, sent, ..Entry::default() })
    }

    /// Appends a removal or rename whose caller waits for the server. A refusal of the user's
    /// earlier changes cancels it, so call this before the caller waits for anything.
    pub(crate) fn push_waiting_removal(self: &Arc<Self>, uid: u32) -> Arc<Place> {
        self.place(Change::new(ChangeKind::Removal, uid, None), Entry::default())
    }

    fn place(self: &Arc<Self>, change: Change, entry: Entry) -> Arc<Place> {
        Arc::new(Place { queue: Arc::clone(self), number: self.lock().push(change, entry) })
    }

    fn lock(&self) -> MutexGuard<'_, ChangeQueue<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    /// Records that a program has seen the change succeed.
    pub(crate) fn acknowledge(&self) {
        self.queue.lock().acknowledge(self.number);
    }

    /// Acknowledges the change if it was just sent directly.
    pub(crate) fn acknowledge_if_sent(&self) {
        let mut entries = self.queue.lock();
        if entries.get_mut(self.number).is_some_and(|(_, entry)| entry.sent.is_set()) {
            entries.acknowledge(self.number);
        }
    }

    /// Journals the request before it is sent. After false, its caller must wait for the reply.
    pub(crate) fn record(&self, request: impl FnOnce() -> Option<one_call::Request>) -> bool {
        match self.queue.lock().get_mut(self.number) {
            Some((_, entry)) if entry.cancelled.is_some() => false,
            Some((change, entry)) if entry.is_journaled => request().is_some_and(|request| {
                let record = Record::of_request(self.number, change, request);
                self.queue.journal.write(&mut entry.slot, record)
            }),
            _ => true,
        }
    }

    /// The calls after which the server must execute this one.
    pub(crate) fn predecessors(&self) -> Vec<Sent> {
        let entries = self.queue.lock();
        let entries = entries.predecessors(self.number, Order::Pipelined);
        entries.into_iter().map(|entry| entry.sent.clone()).collect()
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.queue.lock().get_mut(self.number).is_some_and(|(_, entry)| entry.cancelled.is_some())
    }

    /// Returns when the change may be sent outside the direct connection, which has no order. Calls
    /// `hurry` before it waits. Errors: `Io` if the change is cancelled.
    pub(crate) async fn wait_for_turn(&self, hurry: impl Fn()) -> Result<()> {
        loop {
            let mut left = std::pin::pin!(self.queue.left.notified());
            left.as_mut().enable();
            if self.has_turn()? {
                return Ok(());
            }
            hurry();
            left.await;
        }
    }

    fn has_turn(&self) -> Result<bool> {
        let mut entries = self.queue.lock();
        let Some((_, entry)) = entries.get_mut(self.number) else { return Ok(true) };
        entry.cancelled.clone().map_or(Ok(()), Err)?;
        // Its direct attempt has failed, so the session may have lapsed.
        let order = if entry.sent.is_set() { Order::Serial } else { Order::Pipelined };
        Ok(entries.predecessors(self.number, order).is_empty())
    }

    /// Ends the change with its `refusal`, if any. Call it while its operation ID is in use, because
    /// the server recognizes a repetition only that long.
    pub(crate) fn end(&self, refusal: Option<&FsError>) {
        let (mut entries, journal) = (self.queue.lock(), &self.queue.journal);
        match refusal {
            // The client is stopping, so the next daemon sends it.
            Some(error) if error.code == Code::NotConnected => return,
            Some(error) => {
                for entry in entries.cancelled_by(self.number, error.code) {
                    entry.cancelled.get_or_insert_with(|| cancellation(error));
                    journal.clear(entry.slot.take());
                }
            }
            None => {}
        }
        journal.clear(entries.remove(self.number).and_then(|entry| entry.slot));
        self.queue.left.notify_waiters();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.queue.lock().remove(self.number).is_some() {
            self.queue.left.notify_waiters();
        }
    }
}

/// The error of a change that the refusal of an earlier one has cancelled.
pub(super) fn cancellation(cause: &FsError) -> FsError {
    const TEXT: &str = "cancelled because the server refused an earlier change";
    match cause.message.starts_with(TEXT) {
        true => cause.clone(),
        false => FsError::new(Code::Io, format!("{TEXT}: {cause}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pending::in_flight::tests::is_ready;
    use crate::pending::journal::tests::{cache, left};
    use dfs_core::Ino;

    fn recorded(queue: &Arc<Queue>, kind: ChangeKind, ino: u64) -> Arc<Place> {
        let place = queue.push(Change::new(kind, 7, Some(Ino(ino))), Sent::default());
        assert!(place.record(|| Some(one_call::Request::Unlink(Default::default()))));
        place.acknowledge();
        place
    }

    #[tokio::test]
    async fn refused_write_cancels_waiting_removals_also_in_the_journal() {
        let ((cache, _dir), queue) = (cache(), Arc::new(Queue::default()));
        queue.journal.open(&cache).unwrap();
        let write = recorded(&queue, ChangeKind::Update, 10);
        let early = recorded(&queue, ChangeKind::Removal, 11);
        let other_write = recorded(&queue, ChangeKind::Update, 12);
        let waiting = queue.push_waiting_removal(7);
        assert!(!is_ready(async { drop(early.wait_for_turn(|| {}).await) }).await);
        write.end(Some(&Code::NoSpace.into()));
        for place in [early, waiting] {
            assert_eq!(place.wait_for_turn(|| {}).await.unwrap_err().code, Code::Io);
        }
        other_write.end(Some(&Code::NotConnected.into()));
        drop(other_write);
        assert_eq!(left(&cache).iter().map(|record| record.number).collect::<Vec<_>>(), [3]);
        queue.push_waiting_removal(7).wait_for_turn(|| {}).await.expect("a new call proceeds");
    }
}
