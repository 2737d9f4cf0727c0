//! The core state machines behind one lock, and the routing of their effects (PROTOCOL 9.6).
//!
//! A machine never calls another: its effects are queued here and executed after the step. Journal
//! entries leave as [`Record`]s to be committed in order, replies to waiting requests go through
//! oneshot channels, and messages for a client go to its outbox.
//!
//! Lock order: this lock, then the sequencer's. Nothing here blocks or waits.

mod locks;
mod sessions;

use super::absences::Absences;
use super::authors::{Author, Authors};
use super::inode_table::DelegationTable;
use super::journal::{Continuation, Entry, Record};
use super::lapses::Lapses;
use super::outbox::Outboxes;
use super::preallocated::PreallocatedInodes;
use super::replay::Replay;
use super::unfinished::UnfinishedDirectories;
use super::uploads::Uploads;
use crate::nameserver::Caller;
use crate::nameserver::committer::feed::Feed;
use crate::nameserver::mutation::{GrantedPromises, Guard, Mutation, Signal};
use crate::timers::timers;
use dfs_core::callback::{self, CallbackManager, Key, MutationId};
use dfs_core::grant::{self, GrantTable};
use dfs_core::lock::{self, LockTable};
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::seq::Sequencer;
use dfs_core::session::{self, LostItem, SessionTable};
use dfs_core::{BootTime, Fence, FsError, Ino, RequestId, Result, Seq, SessionId, negotiate};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, oneshot};

/// All state machines of the name server.
pub struct Machines {
    /// Session liveness.
    pub sessions: SessionTable,
    /// Read and write leases.
    pub grants: GrantTable,
    /// The leases from `Rescue` whose data is not committed yet, with those that they replace.
    pub(crate) rescued: HashMap<Fence, Fence>,
    /// The names in the removal that has cost a lapsed session its lease.
    pub(crate) removed_names: BTreeMap<Fence, Vec<(Ino, Name)>>,
    /// Who has changed each inode.
    pub(crate) authors: Authors,
    /// Callback promises and invalidations.
    pub hub: CallbackManager,
    /// Record locks.
    pub locks: LockTable,
    /// Notified after every change of `locks`.
    pub(crate) locks_changed: Arc<Notify>,
    /// The number of running listings, during which no lock right is granted.
    pub(crate) right_suspensions: usize,
    /// Uploads of objects that are not committed yet.
    pub uploads: Uploads,
    /// Inode numbers preallocated to clients.
    pub reserved: PreallocatedInodes,
    /// The delegations that the next leader restores.
    pub delegations: DelegationTable,
    /// The sessions that have returned after a lapse.
    pub absences: Absences,
    /// The latest lapse of each session.
    pub lapses: Lapses,
    /// The directories in which their creator may have acknowledged exclusive creations.
    pub(crate) unfinished: UnfinishedDirectories,
    /// The number of entries in each session's recovery area, unless that is empty.
    pub(crate) recovery_counts: HashMap<SessionId, u32>,
    /// Operations in flight, for duplicate detection.
    pub replay: Replay,
    /// Outgoing message queues of the clients.
    pub outboxes: Outboxes,
    /// The committer's feed, for which the end of a session or a lease can be a close.
    pub(crate) feed: Arc<Feed>,
    seq: Arc<Mutex<Sequencer>>,
    mutations: HashMap<MutationId, oneshot::Sender<Signal>>,
    kept: HashMap<MutationId, GrantedPromises>,
    requests: HashMap<RequestId, oneshot::Sender<Result<grant::Grant>>>,
    lock_requests: HashMap<RequestId, oneshot::Sender<Result<()>>>,
    /// The journal rows of the open sessions.
    pub rows: HashMap<SessionId, session::OpenSession>,
    /// To be journaled, in order.
    pub records: Vec<Record>,
    /// Orphans to free.
    pub orphans: Vec<Ino>,
    next_number: u64,
    /// When the grace period ended; `None` while sessions may still reclaim.
    pub open_since: Option<BootTime>,
}

/// An effect of any machine.
enum Effect {
    Session(session::Effect),
    Grant(grant::Effect),
    Hub(callback::Effect),
    Lock(lock::Effect),
}

impl Machines {
    /// Empty machines.
    pub fn new(seq: Arc<Mutex<Sequencer>>, leader_epoch: u16) -> Machines {
        let pushes_above = Seq::start_of(leader_epoch).0;
        let authors = Authors::new(seq.lock().expect("no panic under this lock").last());
        let memory = dfs_core::memory::available(|path| std::fs::read_to_string(path).ok());
        Machines {
            sessions: SessionTable::new(session::Config {
                term: timers().session_term(),
                grace: timers().session_term(),
                ..session::Config::default()
            }),
            grants: GrantTable::new(),
            rescued: HashMap::new(),
            removed_names: BTreeMap::new(),
            authors,
            hub: CallbackManager::new(callback::Config {
                pushes_above,
                ..callback::Config::for_memory(memory)
            }),
            locks: LockTable::new(lock::Config::default()),
            locks_changed: Arc::default(),
            right_suspensions: 0,
            uploads: Uploads::default(),
            reserved: PreallocatedInodes::default(),
            delegations: DelegationTable::default(),
            absences: Absences::default(),
            lapses: Lapses::default(),
            unfinished: UnfinishedDirectories::default(),
            recovery_counts: HashMap::new(),
            replay: Replay::default(),
            outboxes: Outboxes::default(),
            feed: Arc::default(),
            seq,
            mutations: HashMap::new(),
            kept: HashMap::new(),
            requests: HashMap::new(),
            lock_requests: HashMap::new(),
            rows: HashMap::new(),
            records: Vec::new(),
            orphans: Vec::new(),
            next_number: 0,
            open_since: None,
        }
    }

    /// Allocates a unique ID for a mutation or request.
    pub fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// The last sequence number allocated. A reply built from now on is valid as of it.
    pub fn as_of(&self) -> Seq {
        self.seq.lock().expect("no panic under this lock").last()
    }

    /// Steps the session table and returns the reply to the event.
    pub fn session(&mut self, now: BootTime, event: session::Event) -> Option<session::Effect> {
        let effects = self.with_seq(|m, seq| m.sessions.step(now, event, seq));
        self.run(now, effects.into_iter().map(Effect::Session))
    }

    /// Steps the grant table.
    pub fn grant(&mut self, now: BootTime, event: grant::Event) {
        let effects = self.with_seq(|m, seq| m.grants.step(now, event, seq));
        self.run(now, effects.into_iter().map(Effect::Grant));
    }

    /// Steps the callback manager.
    pub fn hub(&mut self, now: BootTime, event: callback::Event) {
        let effects = self.with_seq(|m, seq| m.hub.step(now, event, seq));
        self.run(now, effects.into_iter().map(Effect::Hub));
    }

    /// Steps the lock table.
    pub fn lock(&mut self, now: BootTime, event: lock::Event) {
        self.change_locks(now, |locks, now| locks.step(now, event));
    }

    /// Fires the expired timers of every machine.
    pub fn tick(&mut self, now: BootTime) {
        let due = |deadline: Option<BootTime>| deadline.is_some_and(|at| at <= now);
        if due(self.sessions.next_deadline()) {
            self.session(now, session::Event::Tick);
        }
        if due(self.grants.next_deadline()) {
            self.grant(now, grant::Event::Tick);
        }
        if due(self.hub.next_deadline()) {
            self.hub(now, callback::Event::Tick);
        }
    }

    /// The earliest timer deadline.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let next =
            [self.sessions.next_deadline(), self.grants.next_deadline(), self.hub.next_deadline()];
        next.into_iter().flatten().min()
    }

    /// After contact with a session, frees the orphans that no client can still have open.
    pub fn after_contact(&mut self, now: BootTime) {
        if self.hub.has_orphans()
            && let Some(until) = self.sessions.oldest_contact(now)
        {
            self.hub(now, callback::Event::Heard { until });
        }
    }

    /// Begins a mutation. The receiver is signalled when its intents are held.
    pub fn begin(
        &mut self,
        now: BootTime,
        origin: SessionId,
        intents: Vec<(callback::IntentKey, callback::Hold)>,
    ) -> (MutationId, oneshot::Receiver<Signal>) {
        let m = MutationId(self.number());
        let (tx, rx) = oneshot::channel();
        self.mutations.insert(m, tx);
        self.hub(now, callback::Event::Begin { m, origin, intents });
        (m, rx)
    }

    /// Sends invalidations. The receiver is signalled when no client serves the old state.
    pub fn push(
        &mut self,
        now: BootTime,
        m: MutationId,
        items: Vec<callback::Item>,
        origin_open: Vec<Ino>,
    ) -> oneshot::Receiver<Signal> {
        let (tx, rx) = oneshot::channel();
        self.mutations.insert(m, tx);
        self.hub(now, callback::Event::Push { m, items, origin_open });
        rx
    }

    /// Evicts other sessions from the `wanted` inodes. The receiver is signalled by the last ack.
    pub fn evict(
        &mut self,
        now: BootTime,
        m: MutationId,
        wanted: Vec<Key>,
    ) -> oneshot::Receiver<Signal> {
        let (tx, rx) = oneshot::channel();
        self.mutations.insert(m, tx);
        self.hub(now, callback::Event::Evict { m, wanted });
        rx
    }

    /// Marks a mutation as durable, and returns which promises of `keep` its origin received.
    pub fn committed(
        &mut self,
        now: BootTime,
        m: MutationId,
        origin: SessionId,
        keep: Vec<Key>,
        may_delegate: bool,
    ) -> GrantedPromises {
        let delegate = may_delegate && self.outboxes.supports(origin, negotiate::DELEGATION);
        self.hub(now, callback::Event::Committed { m, keep, delegate });
        self.kept.remove(&m).unwrap_or_default()
    }

    /// Whether the session holds exactly this grant.
    pub fn has_grant(&self, sid: SessionId, guard: Guard) -> bool {
        let own =
            |g: grant::Grant| g.session == sid && g.id == guard.grant && g.fence == guard.fence;
        self.grants.holders(guard.ino).any(own)
    }

    /// `Fenced` unless the caller has the grants that the mutation needs.
    pub fn holds(&self, caller: &Caller, mutation: &Mutation) -> Result<()> {
        let Mutation { guards, ranges, .. } = mutation;
        self.lapses.check(caller.sid, caller.checked_lapse)?;
        for guard in guards.iter().filter(|guard| self.rescued.contains_key(&guard.fence)) {
            self.may_rescue(caller.sid, guard.ino)?;
        }
        if !ranges.is_empty() {
            let ino = guards.first().map_or(Ino(0), |guard| guard.ino);
            let tokens = guards.iter().map(|guard| guard.grant);
            return self.grants.check_tokens(caller.sid, ino, tokens, ranges);
        }
        guards.iter().try_for_each(|guard| {
            let Guard { ino, grant, fence } = *guard;
            self.grants.check_commit(caller.sid, ino, grant, fence, Range::ALL)
        })
    }

    /// Fails with `Fenced` if another session has a record lock on the file. Data that has lost its
    /// lease may have lost a lock too, and must not change what the next holder has read.
    pub(crate) fn may_rescue(&self, sid: SessionId, ino: Ino) -> Result<()> {
        let is_locked = self.locks_on(ino).any(|lock| lock.owner.session != sid);
        require!(!is_locked, Fenced, "another client has locked inode {ino}");
        Ok(())
    }

    /// The record locks that are held on a file. A right counts as an exclusive lock.
    pub(crate) fn locks_on(&self, ino: Ino) -> impl Iterator<Item = lock::RecordLock> {
        let held = self
            .locks
            .locks_from(ino)
            .take_while(move |(of, _, since)| *of == ino && since.is_none());
        held.map(|(_, lock, _)| lock)
    }

    /// The author of a session's changes, and the last sequence number.
    pub(crate) fn author_now(&self, sid: SessionId) -> (Author, Seq) {
        let now = self.seq.lock().expect("no panic under this lock").last();
        (self.rows.get(&sid).map(|row| row.uuid), now)
    }

    /// Allocates `count` consecutive sequence numbers and returns the first.
    pub fn allocate_seq(&mut self, count: u32) -> Seq {
        self.with_seq(|_, seq| {
            let first = seq.next();
            for _ in 1..count {
                seq.next();
            }
            first
        })
    }

    /// Aborts a mutation.
    pub fn abort(&mut self, now: BootTime, m: MutationId) {
        self.mutations.remove(&m);
        self.hub(now, callback::Event::Abort { m });
    }

    /// Requests a grant. The receiver gets the result.
    pub fn request(
        &mut self,
        now: BootTime,
        event: impl FnOnce(RequestId) -> grant::Event,
    ) -> (RequestId, oneshot::Receiver<Result<grant::Grant>>) {
        let req = RequestId(self.number());
        let (tx, rx) = oneshot::channel();
        self.requests.insert(req, tx);
        self.grant(now, event(req));
        (req, rx)
    }

    /// Requests a record lock. The receiver gets the result.
    pub fn request_lock(
        &mut self,
        now: BootTime,
        event: impl FnOnce(RequestId) -> lock::Event,
    ) -> (RequestId, oneshot::Receiver<Result<()>>) {
        let req = RequestId(self.number());
        let (tx, rx) = oneshot::channel();
        self.lock_requests.insert(req, tx);
        self.lock(now, event(req));
        (req, rx)
    }

    fn with_seq<R>(&mut self, step: impl FnOnce(&mut Machines, &mut Sequencer) -> R) -> R {
        let seq = self.seq.clone();
        let mut seq = seq.lock().expect("no panic under this lock");
        step(self, &mut seq)
    }

    /// Executes effects in order, followed by the effects of the steps that they trigger. Returns
    /// the reply to a session event.
    fn run(
        &mut self,
        now: BootTime,
        effects: impl Iterator<Item = Effect>,
    ) -> Option<session::Effect> {
        let mut queue: VecDeque<Effect> = effects.collect();
        let mut answer = None;
        while let Some(effect) = queue.pop_front() {
            match effect {
                Effect::Session(effect) => {
                    if let Some(reply) = self.session_effect(now, effect, &mut queue) {
                        answer = Some(reply);
                    }
                }
                Effect::Grant(effect) => self.grant_effect(now, effect, &mut queue),
                Effect::Hub(effect) => self.hub_effect(effect),
                Effect::Lock(effect) => self.lock_effect(now, effect, &mut queue),
            }
        }
        answer
    }

    fn queue_grant(&mut self, now: BootTime, event: grant::Event, queue: &mut VecDeque<Effect>) {
        let effects = self.with_seq(|m, seq| m.grants.step(now, event, seq));
        queue.extend(effects.into_iter().map(Effect::Grant));
    }

    fn queue_hub(&mut self, now: BootTime, event: callback::Event, queue: &mut VecDeque<Effect>) {
        let effects = self.with_seq(|m, seq| m.hub.step(now, event, seq));
        queue.extend(effects.into_iter().map(Effect::Hub));
    }

    /// Whether the session is journaled. Ephemeral sessions are not, as they cannot reconnect.
    pub fn is_remembered(&self, sid: SessionId) -> bool {
        self.rows.contains_key(&sid)
    }

    /// Checks that the session is live and that its client still awaits this call's reply.
    pub fn admit(&mut self, now: BootTime, caller: &Caller) -> Result<()> {
        self.sessions.check(caller.sid, caller.epoch, now)?;
        self.lapses.check(caller.sid, caller.checked_lapse)?;
        self.replay.admit(caller.sid, caller.op, caller.done_below)
    }

    fn record(&mut self, fact: Entry, then: Continuation) {
        self.records.push(Record { fact, then });
    }

    fn grant_effect(&mut self, now: BootTime, effect: grant::Effect, queue: &mut VecDeque<Effect>) {
        match effect {
            grant::Effect::Granted { req, grant, .. } => self.answer_grant(req, Ok(grant)),
            grant::Effect::Denied { req, error } => self.answer_grant(req, Err(error)),
            grant::Effect::Recall { session, ino, id, fence, hold } => {
                self.outboxes.recall(session, ino, id, fence, hold);
            }
            grant::Effect::RecallPart { grant, range } => self.outboxes.recall_part(&grant, range),
            grant::Effect::Revoked { session, ino, id, fence } => {
                self.grant_ended(session, ino, fence);
                self.outboxes.revoked(session, ino, id, fence);
            }
            grant::Effect::JournalLost { session, ino, id, fence } => {
                self.record_revocation(now, session, LostItem::Grant { ino, fence }, queue);
                self.record(Entry::Nothing, Continuation::Grant { ino, id });
            }
            // The caller of the release or reclaim reads the table itself.
            grant::Effect::Reclaimed { .. } | grant::Effect::Fenced { .. } => {}
            grant::Effect::Dropped { session, ino, fence, .. } => {
                self.grant_ended(session, ino, fence)
            }
        }
    }

    fn grant_ended(&mut self, session: SessionId, ino: Ino, fence: Fence) {
        self.feed.lease_ended(session, ino);
        self.uploads.grant_ended(fence);
        self.rescued.remove(&fence);
    }

    fn hub_effect(&mut self, effect: callback::Effect) {
        match effect {
            callback::Effect::Granted { m } => self.signal(m, Signal::Granted),
            callback::Effect::Ready { m, kept, .. } => self.signal(m, Signal::Ready(kept)),
            callback::Effect::Kept { m, keys, delegated } => {
                self.kept.insert(m, GrantedPromises { keys, delegated });
            }
            callback::Effect::Send { session, push } => {
                let as_of = self.as_of();
                self.outboxes.push(session, push, as_of);
            }
            callback::Effect::OrphanFree { ino } => self.orphans.push(ino),
            callback::Effect::Unpinned { ino, ver } => self.uploads.unpinned(ino, ver),
        }
    }

    fn signal(&mut self, m: MutationId, signal: Signal) {
        if let Some(waiter) = self.mutations.remove(&m) {
            // A mutation whose task ended is aborted by its guard.
            let _ = waiter.send(signal);
        }
    }

    fn answer_grant(&mut self, req: RequestId, answer: Result<grant::Grant, FsError>) {
        if let Some(waiter) = self.requests.remove(&req) {
            // A request whose caller is gone is cancelled by its guard.
            let _ = waiter.send(answer);
        }
    }
}
