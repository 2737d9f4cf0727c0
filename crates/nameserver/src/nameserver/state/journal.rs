//! Writes the decisions of the state machines to the metadata store, strictly in order.
//!
//! A record takes effect only when it and all earlier ones are durable (I3). Later records wait
//! while a batch is in flight, and a failed batch is retried before them.

use crate::nameserver::op;
use crate::storage::metadata::{Batch, LostRow, SessionRow};
use dfs_core::session::{LostItem, OpenSession};
use dfs_core::{BootTime, GrantId, Ino, Seq, SessionId};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::oneshot;

/// Pause after a batch failed.
const RETRY: Duration = Duration::from_millis(500);

/// A journal entry and the action to take once it is durable.
pub struct Record {
    /// The change to record.
    pub fact: Entry,
    /// The action to take afterwards.
    pub then: Continuation,
}

/// A fact for the journal.
pub enum Entry {
    /// A session was opened, or its row changed.
    Open(OpenSession),
    /// A session was closed.
    Close(SessionId),
    /// A session lapsed at this sequence number, and abandoned these directories.
    Lapsed(SessionId, Seq, Vec<Ino>),
    /// A grant or locks were revoked from a session.
    Lost(SessionId, LostItem),
    /// Nothing; only the order counts.
    Nothing,
}

/// The action to take once a record is durable.
pub enum Continuation {
    /// Nothing.
    Nothing,
    /// Notify the grant table that a revocation is durable (K11).
    Grant {
        /// The inode.
        ino: Ino,
        /// The grant.
        id: GrantId,
    },
    /// Notify the lock table that a revocation is durable.
    Locks {
        /// The inode.
        ino: Ino,
        /// The session that lost the locks.
        session: SessionId,
    },
    /// Wake a waiting task.
    Wake(oneshot::Sender<()>),
}

/// The records that are not durable yet.
#[derive(Default)]
pub struct Journal {
    waiting: VecDeque<Record>,
    in_flight: bool,
    not_before: BootTime,
}

impl Journal {
    /// Appends records.
    pub fn add(&mut self, records: Vec<Record>) {
        self.waiting.extend(records);
    }

    /// Takes all waiting records as one batch. `None` while a batch is in flight, or before the
    /// retry of a failed one is due.
    pub fn take(&mut self, now: BootTime) -> Option<Vec<Record>> {
        if self.in_flight || self.waiting.is_empty() || now < self.not_before {
            return None;
        }
        self.in_flight = true;
        Some(self.waiting.drain(..).collect())
    }

    /// Whether records are waiting, possibly for a retry.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Marks the in-flight batch as durable.
    pub fn committed(&mut self) {
        self.in_flight = false;
    }

    /// Requeues the failed in-flight batch ahead of newer records.
    pub fn failed(&mut self, now: BootTime, records: Vec<Record>) {
        records.into_iter().rev().for_each(|record| self.waiting.push_front(record));
        (self.in_flight, self.not_before) = (false, now + RETRY);
    }
}

/// The rows of a batch of records.
pub fn rows_of(records: &[Record]) -> Batch {
    let mut batch = Batch::default();
    records.iter().for_each(|record| add_rows(&mut batch, &record.fact));
    batch
}

fn add_rows(batch: &mut Batch, fact: &Entry) {
    match fact {
        Entry::Nothing => {}
        Entry::Open(s) => {
            let row = SessionRow {
                sid: s.sid,
                epoch: s.epoch.0,
                uuid: s.uuid,
                verifier: s.verifier,
                description: s.description.clone(),
                floor: s.floor.0,
                absent: s.absent,
            };
            op::open_session(batch, row);
        }
        Entry::Close(sid) => op::close_session(batch, *sid),
        Entry::Lapsed(sid, lapse, dirs) => super::lapses::store(batch, *sid, *lapse, dirs),
        Entry::Lost(sid, item) => {
            let (ino, fence) = match *item {
                LostItem::Grant { ino, fence } => (ino, Some(fence)),
                LostItem::Locks { ino } => (ino, None),
            };
            op::record_loss(batch, LostRow { sid: *sid, ino, fence });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn close(sid: u64) -> Record {
        Record { fact: Entry::Close(SessionId(sid)), then: Continuation::Nothing }
    }

    fn sids(records: &[Record]) -> Vec<u64> {
        let sid = |record: &Record| match record.fact {
            Entry::Close(sid) => sid.0,
            _ => panic!("only closes here"),
        };
        records.iter().map(sid).collect()
    }

    #[test]
    fn regression_failed_record_holds_back_what_follows_it() {
        let (mut journal, start) = (Journal::default(), BootTime::default());
        journal.add(vec![close(1), close(2)]);
        let first = journal.take(start).unwrap();
        journal.add(vec![close(3)]);
        assert!(journal.take(start).is_none(), "a batch is in flight");
        journal.failed(start, first);
        assert!(journal.take(start).is_none(), "the retry is delayed");
        let again = journal.take(start + RETRY).unwrap();
        assert_eq!(sids(&again), [1, 2, 3]);
        journal.committed();
        assert!(journal.take(start + RETRY).is_none(), "nothing is left");
        journal.add(vec![close(4)]);
        assert_eq!(sids(&journal.take(start + RETRY).unwrap()), [4]);
    }
}
