//! The queue of changes that are on their way to the server. It executes the rules of
//! [`dfs_core::change_queue`] and keeps the [`Journal`] in agreement with them.
//!
//! Lock order: the queue, then the journal, the metadata cache or a file.

pub(crate) mod fences;
mod guard;

pub(super) use fences::cancellation;
pub(crate) use fences::lost_lock;
pub(crate) use guard::Guard;

use super::journal::{self, Journal, Slot};
use crate::handover::{Outcome, Table};
use crate::transport::Sent;
use crate::wait;
use dfs_core::change_queue::{Change, ChangeKind, ChangeQueue, Order, Record, Stage};
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::call::probe_of_commit;
use dfs_proto::convert;
use dfs_proto::v1::{Caller, one_call};
use fences::FenceState;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The queue of one client.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    entries: Mutex<ChangeQueue<Entry>>,
    last: AtomicU64,
    fences: Mutex<FenceState>,
    /// Notified when an entry is answered or leaves.
    changed: Notify,
    pub(crate) journal: Journal,
    pub(crate) table: Table,
}

/// How a change is sent.
#[derive(Debug, Default)]
pub(crate) struct SendOptions {
    /// Lets the first thread that polls the call send it directly, and is set if it did. The call
    /// is then executed even if this process dies.
    pub(crate) direct: Option<Sent>,
    /// The inodes whose delegations are kept until it is confirmed.
    pub(crate) holds: Vec<Ino>,
    /// The earlier changes that it follows, if not [`Order::Pipelined`].
    pub(crate) order: Option<Order>,
    /// The [position](Queue::position) at which a program made it, if it was buffered since.
    pub(crate) made_at: Option<u64>,
    /// `Caller.expected_version` and `Caller.last_lapse`.
    pub(crate) precondition: (u64, u64),
    /// It is a commit whose caller waits. The next daemon must not repeat it, but needs its outcome.
    pub(crate) is_probed: bool,
    /// The record of the deferred create that it carries.
    pub(crate) create: Option<Arc<Mutex<Option<Slot>>>>,
}

#[derive(Debug)]
struct Entry {
    sending: SendOptions,
    is_journaled: bool,
    /// The kernel's request whose whole effect this change is, or 0.
    request: u64,
    slot: Option<Slot>,
    cancelled: Option<FsError>,
    guard: Option<Guard>,
    /// They fail if the program that has made it loses a lock.
    lock_guards: Vec<Guard>,
}

impl Entry {
    fn is_sent(&self) -> bool {
        self.sending.direct.as_ref().is_some_and(Sent::is_set)
    }

    fn order(&self) -> Order {
        self.sending.order.unwrap_or(Order::Pipelined)
    }
}

/// A change's place in the queue. Drop it when its reply is in the cache.
#[derive(Debug)]
pub(crate) struct Place {
    queue: Arc<Queue>,
    number: u64,
}

/// Changes that were in the queue at one time.
#[derive(Debug)]
pub(crate) struct Barrier {
    queue: Arc<Queue>,
    numbers: Vec<u64>,
}

impl Queue {
    pub(super) fn new(table: Table) -> Queue {
        Queue { table, ..Queue::default() }
    }

    /// The number of the latest change. Takes no lock.
    pub(crate) fn position(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Takes the next number.
    pub(crate) fn advance(&self) -> u64 {
        self.last.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Appends a change that has no local effect yet. The refusal of an earlier one can cancel it, so
    /// call this before its caller waits for anything.
    pub(crate) fn push_waiting_update(self: &Arc<Self>, uid: u32, ino: Option<Ino>) -> Arc<Place> {
        self.push(Change::new(ChangeKind::Update, uid, ino), Stage::Waiting, SendOptions::default())
    }

    /// The same for a removal or rename.
    pub(crate) fn push_waiting_removal(self: &Arc<Self>, uid: u32) -> Arc<Place> {
        self.push(
            Change::new(ChangeKind::Removal, uid, None),
            Stage::Waiting,
            SendOptions::default(),
        )
    }

    /// Appends a change. It is journaled unless it is [`Stage::Waiting`].
    pub(crate) fn push(
        self: &Arc<Self>,
        change: Change,
        stage: Stage,
        how: SendOptions,
    ) -> Arc<Place> {
        self.insert(&mut self.entries.lock(), change, stage, how)
    }

    /// Calls `apply` and appends the change, unless that returns `None`. A thread that sees its
    /// effect also finds it in the queue.
    pub(crate) fn push_applied<T>(
        self: &Arc<Self>,
        change: Change,
        apply: impl FnOnce() -> Option<(T, SendOptions)>,
    ) -> Option<(T, Arc<Place>)> {
        let mut entries = self.entries.lock();
        let (applied, sending) = apply()?;
        Some((applied, self.insert(&mut entries, change, Stage::Applied, sending)))
    }

    fn insert(
        self: &Arc<Self>,
        entries: &mut ChangeQueue<Entry>,
        change: Change,
        stage: Stage,
        sending: SendOptions,
    ) -> Arc<Place> {
        let cancelled = self.admit(change.uid, change.kind, sending.made_at).err();
        let is_journaled = stage != Stage::Waiting;
        let (number, request) = (self.advance(), fences::current_request());
        let (slot, guard, lock_guards) = Default::default();
        let value = Entry { sending, is_journaled, request, slot, cancelled, guard, lock_guards };
        entries.push(number, Record { change, stage, value });
        Arc::new(Place { queue: Arc::clone(self), number })
    }

    /// Whether a refusal has arrived since `position`, or can still arrive.
    pub(crate) fn may_be_refused_after(&self, position: u64) -> bool {
        let entries = self.entries.lock();
        entries.records().any(|(_, own)| own.stage == Stage::Acknowledged)
            || self.fences().all.has_refusal_after(position)
    }

    /// Whether the last local change of an inode was sent directly; `None` if it has none.
    pub(crate) fn is_sent(&self, ino: Ino) -> Option<bool> {
        let entries = self.entries.lock();
        let mut local = entries.records().rev().filter(|(_, own)| own.value.is_journaled);
        local.find(|(_, own)| own.change.inode == Some(ino)).map(|(_, own)| own.value.is_sent())
    }

    /// Whether a change of an inode has returned early, and the server has not replied.
    pub(crate) fn is_unanswered(&self, ino: Ino) -> bool {
        let entries = self.entries.lock();
        let mut own = entries.records().filter(|(_, own)| own.change.inode == Some(ino));
        own.any(|(_, own)| own.stage == Stage::Acknowledged)
    }

    /// Whether there are local changes, and all were sent directly.
    pub(crate) fn is_all_sent(&self) -> bool {
        let entries = self.entries.lock();
        let mut local = entries.records().filter(|(_, own)| own.value.is_journaled).peekable();
        local.peek().is_some() && local.all(|(_, own)| own.value.is_sent())
    }

    /// The changes that hold the delegation of an inode for which `is_meant` holds.
    pub(crate) fn holding(self: &Arc<Self>, is_meant: impl Fn(&Ino) -> bool) -> Barrier {
        self.barrier(|_, own| own.value.sending.holds.iter().any(&is_meant))
    }

    fn barrier(self: &Arc<Self>, is_meant: impl Fn(u64, &Record<Entry>) -> bool) -> Barrier {
        let entries = self.entries.lock();
        let meant = entries.records().filter(|(number, own)| is_meant(*number, own));
        Barrier { queue: Arc::clone(self), numbers: meant.map(|(number, _)| number).collect() }
    }
}

impl Barrier {
    /// Whether all of its changes have left the queue.
    pub(crate) fn is_passed(&self) -> bool {
        self.numbers.iter().all(|number| self.queue.entries.lock().get_mut(*number).is_none())
    }

    /// Returns when it is passed.
    pub(crate) async fn wait(self) {
        wait::until(&self.queue.changed, || self.is_passed().then_some(())).await;
    }
}

impl Place {
    fn with<T>(&self, access: impl FnOnce(&mut Record<Entry>) -> T) -> T {
        access(self.queue.entries.lock().get_mut(self.number).expect("queued until it is dropped"))
    }

    /// The flag of a change that may be sent directly.
    pub(crate) fn direct(&self) -> Option<Sent> {
        self.with(|own| own.value.sending.direct.clone())
    }

    /// Sets the guard of a change that has no local effect.
    pub(crate) fn guarded(self: Arc<Self>, guard: Option<Guard>) -> Arc<Place> {
        self.with(|own| own.value.guard = guard);
        self
    }

    /// Adds the guard of a change in the directory of an exclusive lock. Call it before `record`.
    pub(crate) fn under_lock(&self, guard: Option<Guard>) {
        guard.into_iter().for_each(|guard| self.with(|own| own.value.lock_guards.push(guard)));
    }

    /// Adds the change's precondition to an attempt. Errors: those of its guards.
    ///
    /// Under a lock, it returns the caller to send in place of the journaled one. The server
    /// refuses that after another lapse, whereas the next daemon must decide for itself.
    pub(crate) fn state_precondition(
        &self,
        caller: &mut Caller,
        last_lapse: u64,
    ) -> Result<Option<Caller>> {
        let (guard, lock_guards) = self.with(|own| {
            (caller.expected_version, caller.last_lapse) = own.value.sending.precondition;
            (own.value.guard.clone(), own.value.lock_guards.clone())
        });
        for guard in guard.iter().chain(&lock_guards) {
            caller.lost_locks.extend(guard.lost_locks()?.iter().map(convert::lost_lock_to));
        }
        if guard.is_some() {
            (caller.guarded, caller.last_lapse) = (true, last_lapse);
        }
        // The precondition of a late change needs the same field for the earlier lapse.
        let is_late = caller.expected_version != 0 && caller.last_lapse != last_lapse;
        let is_checked = !lock_guards.is_empty() && !is_late;
        Ok(is_checked.then(|| Caller { guarded: true, last_lapse, ..caller.clone() }))
    }

    /// Acknowledges a local change if it was just sent directly.
    pub(crate) fn acknowledge_if_sent(&self) {
        self.with(|own| {
            if own.stage == Stage::Applied && own.value.is_sent() {
                own.stage = Stage::Acknowledged;
            }
        });
    }

    /// Journals the request before it is sent. After false, it must not be sent directly.
    pub(crate) fn record(&self, request: impl FnOnce() -> Option<one_call::Request>) -> bool {
        self.with(|Record { change, value: entry, .. }| {
            let (number, journal) = (self.number, &self.queue.journal);
            let is_awaited = !entry.is_journaled && entry.request != 0;
            let (kernel_request, is_first) = (entry.request, entry.slot.is_none());
            let mut write = |request| {
                let mut record = journal::Record::of_request(number, change, request);
                record.is_under_lock = !entry.lock_guards.is_empty();
                journal.write(&mut entry.slot, record.for_kernel(kernel_request, is_awaited))
            };
            let is_recorded = match entry.cancelled {
                Some(_) => return false,
                None if entry.is_journaled || is_awaited => request().is_some_and(write),
                None if entry.sending.is_probed => {
                    request().and_then(probe_of_commit).is_some_and(&mut write)
                }
                None => true,
            };
            if is_first {
                // The replay decides it, unless the journal is lost.
                self.queue.table.set_outcome(kernel_request, Some(Outcome::Unknown));
            }
            is_recorded
        })
    }

    /// The kernel's request whose outcome this change decides, or 0. That is none unless the change
    /// `is_whole`, as opposed to a commit or another side effect. Call it before `record`.
    pub(crate) fn kernel_request(&self, is_whole: bool) -> u64 {
        match self.queue.table.is_enabled() {
            true => self.with(|own| {
                own.value.request *= u64::from(is_whole);
                own.value.request
            }),
            false => 0,
        }
    }

    /// The direct calls after which the server must execute this one; `None` if it has to wait. A
    /// server without `stops_at_refusal` would execute a removal after refusing a write.
    pub(crate) fn predecessors(&self, stops_at_refusal: bool) -> Option<Vec<Sent>> {
        let mut entries = self.queue.entries.lock();
        let own = entries.get_mut(self.number)?;
        let (change, order) = (own.change.clone(), own.value.order());
        let sent = |earlier: &Record<Entry>| {
            let is_safe = stops_at_refusal || change.is_adjacent(&earlier.change);
            earlier.value.sending.direct.clone().filter(|_| is_safe)
        };
        entries.predecessors(self.number, order).into_iter().map(sent).collect()
    }

    /// The earlier local changes of `ino`, or all of them.
    pub(crate) fn earlier(&self, ino: Option<Ino>) -> Barrier {
        let is_meant = |own: &Record<Entry>| ino.is_none() || own.change.inode == ino;
        self.queue.barrier(|at, own| at < self.number && own.value.is_journaled && is_meant(own))
    }

    /// Fails with `Io` if the change is cancelled.
    pub(crate) fn check(&self) -> Result<()> {
        self.with(|own| own.value.cancelled.clone()).map_or(Ok(()), Err)
    }

    /// Returns when the change may be sent outside the direct connection, which has no order. Calls
    /// `poll_replies_now` before it waits. Errors: as for [`check`](Self::check).
    pub(crate) async fn wait_for_turn(&self, poll_replies_now: impl Fn()) -> Result<()> {
        let turn = || {
            let mut entries = self.queue.entries.lock();
            let entry = &entries.get_mut(self.number)?.value;
            if let Some(error) = &entry.cancelled {
                return Some(Err(error.clone()));
            }
            let order = match &entry.sending.direct {
                // Its direct attempt has failed, so the session may have lapsed.
                Some(sent) if sent.is_set() => Order::Serial,
                Some(_) => entry.sending.order.unwrap_or(Order::AfterLocks),
                None => entry.order(),
            };
            entries.predecessors(self.number, order).is_empty().then_some(Ok(()))
        };
        let turn_or_hurry = || {
            turn().or_else(|| {
                poll_replies_now();
                None
            })
        };
        wait::until(&self.queue.changed, turn_or_hurry).await
    }

    /// Ends the request with its `refusal`, if any. Call it while its operation ID is in use, because
    /// the server recognizes a repetition only that long.
    pub(crate) fn end(&self, refusal: Option<&FsError>) {
        // The client is stopping, so the next daemon sends it.
        if refusal.is_some_and(|error| error.code == Code::NotConnected) {
            return;
        }
        let (mut entries, journal) = (self.queue.entries.lock(), &self.queue.journal);
        if let Some(error) = refusal.filter(|_| !planted(Fault::RefusalCancelsNothing)) {
            let own = entries.get_mut(self.number).expect("queued until it is dropped");
            let mut fences = self.queue.fences();
            if own.stage == Stage::Acknowledged && own.change.loses_lock(error.code) {
                self.queue.record_fence(&mut fences, own.change.uid);
            }
            let cause = own.value.cancelled.clone().unwrap_or_else(|| cancellation(error));
            let since = own.value.sending.made_at.unwrap_or(self.number)..self.queue.advance();
            for entry in entries.refuse(self.number, error.code, since, &mut fences.all) {
                entry.cancelled.get_or_insert_with(|| cause.clone());
                journal.clear(entry.slot.take());
            }
        }
        if let Some(own) = entries.get_mut(self.number) {
            own.stage = Stage::Answered;
            // First, so that a create without the record of a request has not been executed.
            let confirmed = own.value.sending.create.as_ref().filter(|_| refusal.is_none());
            journal.clear(confirmed.and_then(|create| create.lock().take()));
            journal.clear(own.value.slot.take());
        }
        self.queue.changed.notify_waiters();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.queue.entries.lock().remove(self.number);
        self.queue.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pending::journal::tests::{cache, left};
    use std::task::{Context, Waker};

    fn is_ready(future: impl Future) -> bool {
        std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn recorded(queue: &Arc<Queue>, kind: ChangeKind, ino: u64) -> Arc<Place> {
        let sending = SendOptions { holds: vec![Ino(ino / 10)], ..SendOptions::default() };
        let place = queue.push(Change::new(kind, 7, Some(Ino(ino))), Stage::Acknowledged, sending);
        assert!(place.record(|| Some(one_call::Request::Unlink(Default::default()))));
        place
    }

    #[test]
    fn barrier_waits_until_the_replies_in_its_directory_are_applied() {
        let queue = Arc::new(Queue::default());
        let [first, _elsewhere] = [10, 20].map(|ino| recorded(&queue, ChangeKind::Removal, ino));
        let barrier = queue.holding(|dir| *dir == Ino(1));
        let _later = recorded(&queue, ChangeKind::Removal, 11);
        first.end(None);
        assert!(!barrier.is_passed() && queue.is_sent(Ino(10)) == Some(false));
        drop(first);
        assert!(is_ready(barrier.wait()) && queue.is_sent(Ino(10)).is_none());
    }

    #[test]
    fn regression_change_that_cannot_be_sent_directly_waits_for_the_locks_of_its_user() {
        let queue = Arc::new(Queue::default());
        let lock = recorded(&queue, ChangeKind::ExclusiveCreate, 10);
        let sending = SendOptions { direct: Some(Sent::default()), ..SendOptions::default() };
        let change = Change::new(ChangeKind::Update, 7, Some(Ino(20)));
        let place = queue.push(change, Stage::Applied, sending);
        assert_eq!(place.predecessors(true).map(|calls| calls.len()), Some(0));
        assert!(!is_ready(place.wait_for_turn(|| {})));
        lock.end(None);
        assert!(is_ready(place.wait_for_turn(|| {})));
    }

    #[test]
    fn regression_fence_stays_in_the_journal_while_it_is_needed() {
        let ((cache, _dir), queue) = (cache(), Arc::new(Queue::default()));
        queue.journal.open(&cache).unwrap();
        let lock = recorded(&queue, ChangeKind::ExclusiveCreate, 10);
        let during = queue.origin(7, None);
        lock.end(Some(&Code::Exists.into()));
        let fenced = || Vec::from_iter(left(&cache).iter().map(|record| record.change().uid));
        assert!(queue.retire_fences(|| true) && fenced() == [7]);
        assert!(!queue.retire_fences(|| false) && fenced().is_empty());
        assert!(!queue.is_fenced(queue.origin(7, None)) && fenced().is_empty());
        assert!(queue.is_fenced(queue.origin(8, Some(during))), "a later write lifts no fence");
        assert_eq!(fenced(), [7]);
    }

    #[test]
    fn data_that_was_buffered_under_a_lost_lock_is_cancelled() {
        let queue = Arc::new(Queue::default());
        let before = queue.position();
        let lock = recorded(&queue, ChangeKind::ExclusiveCreate, 10);
        let during = queue.position();
        lock.end(Some(&Code::Exists.into()));
        let is_cancelled = |made_at| {
            let sending = SendOptions { made_at: Some(made_at), ..SendOptions::default() };
            let commit = Change::new(ChangeKind::Update, 7, Some(Ino(20)));
            queue.push(commit, Stage::Waiting, sending).check().is_err()
        };
        assert_eq!([before, during, queue.position()].map(is_cancelled), [false, true, false]);
    }

    #[tokio::test]
    async fn refused_write_cancels_waiting_removals_also_in_the_journal() {
        let ((cache, _dir), queue) = (cache(), Arc::new(Queue::default()));
        queue.journal.open(&cache).unwrap();
        let write = recorded(&queue, ChangeKind::Update, 10);
        let early = recorded(&queue, ChangeKind::Removal, 11);
        let other_write = recorded(&queue, ChangeKind::Update, 12);
        let waiting = queue.push_waiting_removal(7);
        assert!(!is_ready(early.wait_for_turn(|| {})));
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
