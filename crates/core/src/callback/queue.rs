//! The queue of unacknowledged pushes of one session.

use crate::BootTime;
use crate::callback::event::{MutationId, Push};
use std::collections::BTreeMap;

/// A push that awaits its ack.
#[derive(Debug)]
pub(super) struct UnackedPush {
    pub push: Push,
    pub sent: BootTime,
    pub weight: usize,
    /// Mutations that wait for the ack, including any that have since been aborted.
    pub waiters: Vec<MutationId>,
}

/// A `Trim` that the client has not completed yet.
#[derive(Debug)]
pub(super) struct PendingTrim {
    pub number: u64,
    /// Number of promises that the client must still release.
    pub left: usize,
}

/// The push queue and activation state of one session.
#[derive(Debug, Default)]
pub(super) struct PushQueue {
    /// May be given promises: between `Activate` and `Void`.
    pub active: bool,
    pub last_number: u64,
    pub unacked: BTreeMap<u64, UnackedPush>,
    /// Sum of the weights.
    pub weight: usize,
    /// Number of the unacknowledged `DropAll`. If set, the queue holds nothing else.
    pub drop_all: Option<u64>,
    pub trim: Option<PendingTrim>,
    /// A `Trim` is due at the next step.
    pub trim_wanted: bool,
    /// It is not evicted before this time.
    pub evictable_from: BootTime,
}

impl PushQueue {
    /// A queue whose push numbers start above `number`.
    pub fn above(number: u64) -> PushQueue {
        PushQueue { last_number: number, ..PushQueue::default() }
    }

    /// The number of the next push.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Appends a push.
    pub fn append(&mut self, unacked: UnackedPush) {
        self.weight += unacked.weight;
        self.unacked.insert(unacked.push.number(), unacked);
    }

    /// Removes a push from the queue.
    pub fn take(&mut self, number: u64) -> Option<UnackedPush> {
        let unacked = self.unacked.remove(&number)?;
        self.weight -= unacked.weight;
        if self.drop_all == Some(number) {
            self.drop_all = None;
        }
        Some(unacked)
    }

    /// Empties the queue. Returns the waiting mutations and the send time of the oldest push.
    pub fn drain(&mut self) -> (Vec<MutationId>, Option<BootTime>) {
        let pushes = std::mem::take(&mut self.unacked);
        let sent = pushes.values().map(|u| u.sent).min();
        self.weight = 0;
        self.drop_all = None;
        self.trim = None;
        self.trim_wanted = false;
        (pushes.into_values().flat_map(|u| u.waiters).collect(), sent)
    }
}
