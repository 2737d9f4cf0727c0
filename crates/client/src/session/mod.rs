//! The session with the name server and its lease (PROTOCOL 2).
//!
//! It owns the client's identity, the time until which cached state may be used (the gate), and the
//! control stream. It does not manage caches but notifies [`Events`] when they become invalid. The
//! state lock is held briefly and never while `Events` run.

mod callers;
mod control;
mod establish;
mod events;
mod features;
mod known;
mod mount_id;
pub(crate) mod ops;
pub mod outbox;
mod reclaim;
mod resume;
pub(crate) mod rollbacks;
pub(crate) mod writers;

use crate::clock::Clock;
use crate::config::{Address, Config, RetryPolicy};
use crate::handover::Table;
use crate::interrupt;
use crate::metrics::Metrics;
pub use control::ObjectsAt;
use dfs_core::access::Credentials;
use dfs_core::limits::{REPLAY_SLOTS, TTL_MARGIN};
use dfs_core::session::client_lease_end;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Code, FsError, Ino, Result};
use dfs_proto::v1;
use dfs_threads::Threads;
use establish::{SessionGrant, time_of};
pub use events::Events;
pub use mount_id::MountId;
use ops::Ops;
use outbox::Outbox;
pub(crate) use resume::{ResumedSession, SessionEntry, resume};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Interval between the control thread's clock checks; shorter with a short term. A timer due at a
/// multiple of 64 ms after the runtime's start wakes the thread once rather than twice. Every fourth
/// check renews the lease.
const BEAT: Duration = Duration::from_millis(1280);
/// A longer gap between clock checks means that the process or machine was suspended.
const STOPPED: Duration = Duration::from_secs(4);

/// The identity of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Session number.
    pub sid: u64,
    /// Its fencing number.
    pub epoch: u64,
}

#[derive(Debug)]
struct State {
    identity: Identity,
    root: Ino,
    /// The server user to which all calls are mapped, if any.
    acts_as: Option<Credentials>,
    limits: v1::Limits,
    term: Duration,
    leader_epoch: u32,
    /// The server acknowledges namespace changes before they are durable. Assumed until it says
    /// otherwise.
    relaxed: bool,
    /// The server's settings and features. None is assumed before the first `Attached`.
    attached: v1::Attached,
    objects_at: ObjectsAt,
    /// The leader epoch that received our reclaim, even if it did not confirm completion.
    reclaimed_epoch: u32,
    /// The server reported that `identity` has expired.
    expired: bool,
    /// The reason for which the server has stopped admitting this client.
    refused: Option<FsError>,
    live: bool,
    /// Send time of the last renewal that the server acknowledged.
    heard: BootTime,
    lease_end: BootTime,
    /// Time of the last clock check.
    beat: BootTime,
    wall_offset_nanos: i64,
}

/// A client's session with the name server.
pub struct Session {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<Metrics>,
    server: Address,
    retry_policy: RetryPolicy,
    multiuser: bool,
    threads: Threads,
    description: String,
    mount: MountId,
    file_system: u64,
    state: Mutex<State>,
    /// Changes whenever a wait at the gate may be over.
    gate: watch::Sender<u64>,
    /// The last attempt to open the control stream did not reach the server. Only for reports.
    pub(crate) is_disconnected: AtomicBool,
    pub(crate) ops: Ops,
    /// Messages to send on the control stream.
    pub outbox: Outbox,
    events: OnceLock<Weak<dyn Events>>,
    /// Wakes the control thread: the session expired.
    kick: Notify,
    closing: watch::Sender<bool>,
    closed: watch::Sender<bool>,
    /// Beats are counted from here.
    began: OnceLock<Instant>,
    pub(crate) table: Table,
    pub(crate) known: known::Known,
    pub(crate) rollbacks: rollbacks::Rollbacks,
}

impl Session {
    /// Opens a session. Fails with `Unavailable` if the server does not reply within 5 seconds,
    /// `TooOld` if it has no common protocol version or lacks a required feature, and `NotLeader`
    /// if another server is the leader.
    pub async fn establish(
        config: &Config,
        mount: MountId,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
    ) -> Result<Arc<Session>> {
        Session::open(config, mount, clock, metrics).await.map(Arc::new)
    }

    pub(crate) async fn open(
        config: &Config,
        mount: MountId,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
    ) -> Result<Session> {
        let granted =
            establish::first(&config.server, &mount, &config.description, &*clock).await?;
        Ok(Session::of(config, mount, &granted, clock, metrics))
    }

    fn of(
        config: &Config,
        mount: MountId,
        granted: &SessionGrant,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
    ) -> Session {
        metrics.sessions.inc();
        let slots = match granted.limits.replay_slots as usize {
            0 => REPLAY_SLOTS,
            n => n.min(REPLAY_SLOTS),
        };
        Session {
            ops: Ops::new(granted.identity.sid, granted.next_op, slots),
            state: Mutex::new(State::new(granted, clock.now())),
            server: config.server.clone(),
            retry_policy: config.patience,
            multiuser: config.multiuser,
            threads: config.threads,
            description: config.description.clone(),
            mount,
            file_system: granted.file_system,
            gate: watch::Sender::new(0),
            is_disconnected: AtomicBool::new(false),
            outbox: Outbox::default(),
            events: OnceLock::new(),
            kick: Notify::new(),
            closing: watch::Sender::new(false),
            closed: watch::Sender::new(false),
            began: OnceLock::new(),
            clock,
            metrics,
            table: Table::default(),
            known: Default::default(),
            rollbacks: Default::default(),
        }
    }

    /// Starts the control thread, which obtains and renews the lease. Call once.
    pub fn run(self: &Arc<Self>, events: Weak<dyn Events>) -> Result<()> {
        assert!(self.events.set(events).is_ok(), "a session runs once");
        control::spawn(Arc::clone(self))
    }

    /// Ends the session at the server and the control thread. Waits for both, at most a few
    /// seconds.
    pub async fn close(&self) {
        self.closing.send_replace(true);
        self.gate.send_modify(|n| *n += 1);
        if self.events.get().is_some() {
            let _ = self.closed.subscribe().wait_for(|closed| *closed).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic under this lock is a bug already reported")
    }

    fn events(&self) -> Option<Arc<dyn Events>> {
        self.events.get()?.upgrade()
    }

    /// The current identity.
    pub fn identity(&self) -> Identity {
        self.state().identity
    }

    /// The root directory of the server.
    pub fn root(&self) -> Ino {
        self.state().root
    }

    /// The limits that the server announced.
    pub fn limits(&self) -> v1::Limits {
        self.state().limits
    }

    /// Whether the server acknowledges namespace changes before they are durable.
    pub fn relaxed(&self) -> bool {
        self.state().relaxed
    }

    /// The first content version of the running server, or 0 if unknown. An older version that it
    /// no longer reports was rolled back by a power loss (`docs/internals/design/durability.md`).
    pub fn first_version(&self) -> u64 {
        self.state().attached.first_version
    }

    /// Where objects are.
    pub fn objects_at(&self) -> ObjectsAt {
        self.state().objects_at
    }

    /// The server's wall clock minus our steady clock, in nanoseconds.
    pub fn wall_offset(&self) -> i64 {
        self.state().wall_offset_nanos
    }

    /// An estimate of the server's current wall time.
    pub fn server_time(&self) -> Timestamp {
        time_of(self.clock.steady_nanos(), self.wall_offset())
    }

    /// The remaining lease time; `None` if the gate is closed. Checks the clock, so an expiry
    /// during a suspension is detected before stale state is used (PROTOCOL 5.2).
    pub fn lease_left(&self) -> Option<Duration> {
        let now = self.clock.now();
        let (stopped, lapsed, left) = self.state().sample(now);
        if let Some(since) = lapsed.or(stopped)
            && let Some(events) = self.events()
        {
            if lapsed.is_some() {
                self.metrics.lapses.inc();
                tracing::warn!("the session lease ran out");
                events.lapsed(since);
            } else {
                tracing::info!("resumed after a pause: revalidating the kernel's caches");
                events.stopped(since);
            }
        }
        left
    }

    /// The identity and leader epoch while the lease is valid. Has no side effects, for external
    /// consistency checkers.
    pub fn live(&self) -> Option<(Identity, u32)> {
        let state = self.state();
        let live = state.live && !state.expired && self.clock.now() < state.lease_end;
        live.then_some((state.identity, state.leader_epoch))
    }

    /// When the last successful renewal was sent.
    pub(crate) fn renewed_at(&self) -> BootTime {
        self.state().heard
    }

    /// For how long the server has not renewed the lease.
    pub fn silent_for(&self) -> Duration {
        self.clock.now().since(self.state().heard)
    }

    /// Whether every lease has run out, including one of an earlier daemon.
    pub(crate) fn is_silent_for_a_term(&self) -> bool {
        let term = self.state().term;
        self.silent_for() >= term
    }

    /// How long the reply to the next renewal, sent after a third of the term, is overdue.
    pub fn overdue_for(&self) -> Duration {
        let third = self.state().term / 3;
        self.silent_for().saturating_sub(third)
    }

    /// The TTL for promised metadata given to the kernel now (PROTOCOL 5.2).
    pub fn ttl(&self) -> Duration {
        self.lease_left().unwrap_or_default().saturating_sub(TTL_MARGIN)
    }

    /// Returns once the lease is valid, usually immediately. A hard mount waits until
    /// `Interrupted`; a soft mount times out with `Io`. Fails immediately if the server refuses
    /// this client.
    pub async fn gate(&self) -> Result<()> {
        if self.lease_left().is_some() {
            return Ok(());
        }
        let deadline = match self.retry_policy {
            RetryPolicy::Hard => None,
            RetryPolicy::Soft(d) => Some(Instant::now() + d),
        };
        interrupt::wait(Box::pin(self.gate_until(deadline))).await?
    }

    /// Like [`gate`](Self::gate), but with a `deadline` and not interruptible.
    pub(crate) async fn gate_until(&self, deadline: Option<Instant>) -> Result<()> {
        let mut changed = self.gate.subscribe();
        loop {
            if self.lease_left().is_some() {
                return Ok(());
            }
            if *self.closing.borrow() {
                return Err(FsError::new(Code::NotConnected, "the client is stopping"));
            }
            if let Some(refusal) = self.state().refused.clone() {
                return Err(refusal);
            }
            match deadline {
                None => changed.changed().await.expect("the sender lives as long as self"),
                Some(at) => match tokio::time::timeout_at(at, changed.changed()).await {
                    Ok(change) => change.expect("the sender lives as long as self"),
                    Err(_) => return Err(FsError::new(Code::Io, "the server does not answer")),
                },
            }
        }
    }

    /// The server refused a call of session `sid` because it does not know it any more.
    pub(crate) fn expired(&self, sid: u64) {
        let since = {
            let mut state = self.state();
            if state.identity.sid != sid || state.expired {
                return;
            }
            state.expired = true;
            std::mem::take(&mut state.live).then_some(state.beat)
        };
        if let (Some(since), Some(events)) = (since, self.events()) {
            events.lapsed(since);
        }
        self.kick.notify_one();
    }

    /// Records whether the server admitted this client (`None`) or refused it. After a refusal,
    /// calls fail without waiting and cached state is no longer served.
    fn answered(&self, error: Option<&FsError>) {
        let refusal = match error {
            Some(error) if error.code != Code::NotPermitted => return,
            refusal => refusal.cloned(),
        };
        let (is_new, since) = {
            let mut state = self.state();
            let was = std::mem::replace(&mut state.refused, refusal);
            let lapses = error.is_some() && std::mem::take(&mut state.live);
            (was.is_none(), lapses.then_some(state.beat))
        };
        let Some(error) = error else { return };
        if let (Some(since), Some(events)) = (since, self.events()) {
            events.lapsed(since);
        }
        if is_new {
            tracing::error!(%error, "the server no longer admits this mount");
            self.gate.send_modify(|n| *n += 1);
        }
    }

    /// Extends the lease by a term that was requested at `sent`.
    fn extend(&self, sent: BootTime, term: Duration) {
        // First detect an unnoticed expiry, so that no stale state survives it.
        let was_live = self.lease_left().is_some();
        {
            let mut state = self.state();
            if state.expired {
                return;
            }
            state.heard = state.heard.max(sent);
            state.lease_end = state.lease_end.max(client_lease_end(sent, term));
            state.live = self.clock.now() < state.lease_end;
        }
        if was_live || self.lease_left().is_none() {
            return;
        }
        if let Some(events) = self.events() {
            events.resumed();
        }
        self.gate.send_modify(|n| *n += 1);
    }

    /// Enters a new session that the server granted in place of an expired one.
    fn replace(&self, granted: &SessionGrant) {
        if granted.identity == self.identity() {
            // The server still has the session, so its state and its replies remain valid.
            self.state().expired = false;
            return;
        }
        self.metrics.sessions.inc();
        self.state().restart(granted, self.clock.now());
        self.ops.reset(granted.identity.sid, granted.next_op);
        self.outbox.reset();
        if let Some(events) = self.events() {
            events.replaced();
        }
    }

    /// The periodic clock check, by which a suspension is detected later. Closes the session if its
    /// client was dropped.
    fn tick(&self) {
        self.lease_left();
        self.state().beat = self.clock.now();
        match self.events() {
            Some(events) => events.beat(),
            None => {
                self.closing.send_replace(true);
            }
        }
    }

    fn beat_period(&self) -> Duration {
        (self.state().term / 11).clamp(Duration::from_millis(5), BEAT)
    }

    /// Counts beats from now on. Called just before the runtime of the control thread begins.
    fn begin_beats(&self) -> Instant {
        *self.began.get_or_init(Instant::now)
    }

    /// The time of the next clock check. It is the same for all callers, so they wake up together.
    fn next_beat(&self) -> Instant {
        let period = self.beat_period();
        let began = self.begin_beats();
        began + period * (began.elapsed().as_nanos() / period.as_nanos() + 1) as u32
    }
}

impl State {
    fn new(granted: &SessionGrant, now: BootTime) -> State {
        State {
            identity: granted.identity,
            root: granted.root,
            acts_as: granted.acts_as.clone(),
            limits: granted.limits,
            term: granted.term,
            leader_epoch: granted.leader_epoch,
            relaxed: true,
            attached: v1::Attached::default(),
            objects_at: ObjectsAt::NameServer,
            reclaimed_epoch: 0,
            expired: false,
            refused: None,
            live: false,
            heard: now,
            lease_end: BootTime::default(),
            beat: now,
            wall_offset_nanos: granted.wall_offset_nanos,
        }
    }

    /// Starts over with `granted`. The callers of waiting requests are still mapped as before.
    fn restart(&mut self, granted: &SessionGrant, now: BootTime) {
        let root_squash = self.attached.root_squash;
        *self = State::new(granted, now);
        self.attached.root_squash = root_squash;
    }

    /// Returns the start of a suspension, if any; the time since which the kernel may be stale, if
    /// the lease has just expired; and the remaining lease time.
    fn sample(&mut self, now: BootTime) -> (Option<BootTime>, Option<BootTime>, Option<Duration>) {
        let last = self.beat;
        let stopped = (now.since(last) > STOPPED).then_some(last);
        if stopped.is_some() {
            self.beat = now;
        }
        if !self.live {
            return (None, None, None);
        }
        if now >= self.lease_end {
            self.live = false;
            return (stopped, Some(last), None);
        }
        (stopped, None, Some(self.lease_end.since(now)))
    }
}
