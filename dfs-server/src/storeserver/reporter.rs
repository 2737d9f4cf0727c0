//! A file store's reports to the name server: all replicas at registration, then changes and
//! heartbeats.

mod registration;

use super::binding::leader_identity;
use super::peers::Names;
use super::{FileStore, Guard, Peers, REGISTRATION_PART};
use crate::auth::LOGIN_HINT;
use crate::timers::timers;
use dfs_core::extent::ObjectName;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Code, FsError, Result};
use dfs_oracle::LeaderLookup;
use dfs_proto::call::{Reply, answer};
use dfs_proto::convert::object_to;
use dfs_proto::v1;
use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysRng;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The heartbeat interval. It is far below the store timeout, so that a new leader is found
/// quickly.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// A heartbeat is sent early once new replicas have taken this part of the free space, because the
/// name server admits uploads by that figure.
const UNREPORTED_PART: u64 = 64;
/// The request timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a heartbeat that triggers garbage collection.
const RECLAIM: Duration = Duration::from_secs(15);
/// The delay between registration attempts.
const PAUSE: Duration = Duration::from_millis(300);
/// The limit on queued reports. Beyond it, the store registers again.
const QUEUE_MAX: usize = 100_000;

/// The store's client of the name server. Clones share their state.
#[derive(Clone)]
pub struct Reporter(Arc<Inner>);

/// How the leader is found.
pub enum LeaderDiscovery {
    /// By trying these addresses.
    Listed(Vec<String>),
    /// By asking ZooKeeper.
    Asked(LeaderLookup),
}

impl LeaderDiscovery {
    async fn candidates(&self) -> Result<Vec<String>> {
        match self {
            LeaderDiscovery::Listed(names) => Ok(names.clone()),
            LeaderDiscovery::Asked(lookup) => {
                let failed = |error: &FsError| tracing::warn!(%error, "waiting for ZooKeeper");
                Ok(lookup.leader().await.inspect_err(failed)?.into_iter().collect())
            }
        }
    }
}

struct Inner {
    leaders: LeaderDiscovery,
    /// This store's address and failure domain.
    store: v1::StoreInfo,
    peers: Peers,
    guard: Guard,
    pending: Mutex<PendingReport>,
    /// Signals a queued report, or that a heartbeat is due early.
    more: Notify,
    /// The leader that ZooKeeper last announced.
    announced: watch::Sender<Option<String>>,
    /// The replicas in one part of a registration.
    part_len: AtomicUsize,
}

#[derive(Default)]
struct PendingReport {
    /// The name server that answered last.
    leader: Option<String>,
    copies: VecDeque<v1::Copy>,
    /// The queue has overflowed, so the store must register again.
    is_lost: bool,
    is_registered: bool,
    /// The last registration, while it can be continued.
    admission: Option<registration::Admission>,
    /// ZooKeeper or the drain state has changed since the last heartbeat.
    is_beat_due: bool,
    /// The free space in the last heartbeat.
    free_bytes: u64,
    measurements: u64,
}

impl PendingReport {
    fn push(&mut self, copy: v1::Copy) {
        self.is_lost |= self.copies.len() >= QUEUE_MAX;
        if !self.is_lost {
            self.copies.push_back(copy);
        }
    }
}

impl Reporter {
    /// Creates a reporter for `store` that reaches the leader through `peers`.
    pub fn new(leaders: LeaderDiscovery, store: v1::StoreInfo, peers: Peers) -> Reporter {
        let (guard, pending, more, announced) = Default::default();
        let instance = SysRng.try_next_u64().unwrap_or_else(|_| std::process::id().into()).max(1);
        let store = v1::StoreInfo { instance, ..store };
        let part_len = REGISTRATION_PART.into();
        let inner = Inner { leaders, store, peers, guard, pending, more, announced, part_len };
        Reporter(Arc::new(inner))
    }

    /// The address, failure domain and instance number of the store.
    pub(super) fn store(&self) -> &v1::StoreInfo {
        &self.0.store
    }

    /// The number of a measurement that is about to begin.
    pub(super) fn next_measurement(&self) -> u64 {
        let mut pending = self.0.pending.lock();
        pending.measurements += 1;
        pending.measurements
    }

    /// The random number of this process.
    pub fn instance(&self) -> u64 {
        self.0.store.instance
    }

    /// Whether the only possible name server is at this address.
    pub fn reports_only_to(&self, address: &str) -> bool {
        matches!(&self.0.leaders, LeaderDiscovery::Listed(names) if *names == [address])
    }

    /// The access to ZooKeeper, if the store uses it.
    pub(super) fn lookup(&self) -> Option<&LeaderLookup> {
        match &self.0.leaders {
            LeaderDiscovery::Asked(lookup) => Some(lookup),
            LeaderDiscovery::Listed(_) => None,
        }
    }

    /// ZooKeeper has changed: sends a heartbeat now, and gives up requests to another leader.
    pub(super) fn note_zookeeper_change(&self, leader: Option<String>) {
        {
            let mut pending = self.0.pending.lock();
            pending.is_beat_due = true;
            pending.leader.clone_from(&leader);
        }
        self.0.announced.send_replace(leader);
        self.0.more.notify_one();
    }

    /// Waits until ZooKeeper announces that another name server than `leader` has taken over.
    async fn until_replaced(&self, leader: &str) -> FsError {
        let mut announced = self.0.announced.subscribe();
        // The sender lives as long as `self`.
        while announced.changed().await.is_ok() {
            if announced.borrow().as_deref().is_some_and(|new| new != leader) {
                break;
            }
        }
        FsError::new(Code::Unavailable, format!("{leader} is no longer the leader"))
    }

    /// The connections to other servers.
    pub fn peers(&self) -> &Peers {
        &self.0.peers
    }

    /// The authorization data from the name server.
    pub fn guard(&self) -> &Guard {
        &self.0.guard
    }

    /// The name server that answered last.
    pub fn leader(&self) -> Option<String> {
        self.0.pending.lock().leader.clone()
    }

    /// Whether the store has registered with a leader.
    pub(super) fn is_registered(&self) -> bool {
        self.0.pending.lock().is_registered
    }

    /// Queues a report of a new replica or tombstone.
    pub fn report(&self, copy: v1::Copy) {
        self.0.pending.lock().push(copy);
        self.0.more.notify_one();
    }

    /// Sends a request to the leader. Fails with `Unavailable` if no candidate replies.
    async fn call_leader<R: Clone, T, A>(
        &self,
        limit: Duration,
        request: R,
        send: impl Fn(Names, R) -> A,
    ) -> Result<T>
    where
        T: Reply,
        A: Future<Output = std::result::Result<tonic::Response<T>, tonic::Status>>,
    {
        let (known, mut failed) = (self.leader(), None);
        let mut errors = BTreeMap::new();
        let mut left: VecDeque<String> = known.into_iter().collect();
        let mut asked = false;
        loop {
            let Some(leader) = left.pop_front() else {
                if std::mem::replace(&mut asked, true) {
                    return Err(unreachable(errors));
                }
                left = self.0.leaders.candidates().await?.into();
                // It may be frozen, and then costs another timeout.
                left.make_contiguous().sort_by_key(|other| Some(other) == failed.as_ref());
                continue;
            };
            let call = answer(limit, send(self.0.peers.names(&leader)?, request.clone()));
            let answered = tokio::select! {
                biased;
                answered = call => answered,
                error = self.until_replaced(&leader) => Err(error),
            };
            match answered {
                Err(error) if error.code == Code::Unavailable => {
                    self.0.pending.lock().leader.take_if(|known| *known == leader);
                    errors.insert(leader.clone(), error.message);
                    failed = Some(leader);
                }
                answered => {
                    self.0.pending.lock().leader = Some(leader);
                    return answered;
                }
            }
        }
    }

    /// All extents of a file, from a single version.
    pub async fn locate(&self, path: &str) -> Result<v1::DoReadRep> {
        let mut all = v1::DoReadRep::default();
        loop {
            let off = all.extents.last().map_or(0, |extent| extent.off + extent.len);
            let request = v1::DoReadReq { path: path.into(), off };
            let rep = self.call_leader(TIMEOUT, request, |mut names, request| async move {
                names.do_read(request).await
            });
            let rep = rep.await?;
            if off != 0 && rep.version != all.version {
                all = v1::DoReadRep::default();
                continue;
            }
            let (before, more) = (std::mem::take(&mut all.extents), rep.more);
            all = rep;
            all.extents.splice(0..0, before);
            if !more {
                return Ok(all);
            }
        }
    }

    /// The stores that hold an object.
    pub async fn find(&self, object: ObjectName) -> Result<Vec<String>> {
        let request = v1::FindReq { objects: vec![object_to(object)] };
        let rep = self.call_leader(TIMEOUT, request, |mut names, request| async move {
            names.find(request).await
        });
        Ok(rep.await?.found.pop().unwrap_or_default().stores)
    }

    /// Sends one report and waits at most `limit` for each name server.
    pub(super) async fn add(&self, copy: v1::Copy, is_new: bool, limit: Duration) -> Result<()> {
        let request =
            v1::AddCopyReq { store: self.0.store.address.clone(), copy: Some(copy), is_new };
        let reply = self.call_leader(limit, request, |mut names, request| async move {
            names.add_file_or_tombstone(request).await
        });
        reply.await.map(drop)
    }

    /// Registers and reports until the process ends, or until the store turns out to be a copy.
    pub(super) async fn run(self, store: Arc<FileStore>) {
        let (mut refusal, mut outage) = (None, None);
        loop {
            match Box::pin(self.register(&store)).await {
                Err(error) if error.code == Code::Invalid => {
                    if refusal.as_ref() != Some(&error) {
                        tracing::error!(%error, "cannot register with the name server");
                    }
                    refusal = Some(error);
                    // Another name server in the list may be the right one.
                    self.0.pending.lock().leader = None;
                    sleep(HEARTBEAT).await;
                }
                // No retry: a copy must not take the original's place while that one restarts.
                Err(error) if error.code == Code::Exists => {
                    return Box::pin(store.store_id.record_refusal(&store.local, &error.message))
                        .await;
                }
                Ok(minver) => {
                    (refusal, outage) = (None, None);
                    tracing::info!("registered with the name server");
                    self.0.pending.lock().is_registered = true;
                    store.announcer.unannounced.notify_one();
                    let error = Box::pin(self.stay_registered(&store, minver)).await;
                    tracing::info!(why = %error, "registering with the name server again");
                }
                Err(error) if error.code == Code::NotPermitted => tracing::warn!(
                    why = error.message.trim_end_matches(LOGIN_HINT),
                    "the name server refused this file store: stop it, and run `dfs-server join` \
                     with a new invitation"
                ),
                Err(error) if error.code == Code::Io => {
                    tracing::debug!(%error, "cannot register with the name server");
                    sleep(HEARTBEAT).await;
                }
                Err(error) if outage.as_ref() == Some(&error) => {}
                // The peer lacks the service, as a file store does.
                Err(error) if error.code == Code::TooOld => {
                    let address = self.0.pending.lock().leader.take();
                    tracing::warn!(address, %error, "this address is not that of a name server");
                    outage = Some(error);
                }
                // An embedded store starts before its own name server listens.
                Err(error) if error.code != Code::Unavailable || store.binding.is_embedded => {
                    tracing::debug!(%error, "cannot register with the name server yet");
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot reach a name server");
                    outage = Some(error);
                }
            }
            // Ends early when ZooKeeper announces a change.
            let _ = timeout(PAUSE, self.0.announced.subscribe().changed()).await;
        }
    }

    /// Has the name server free space for the `len` bytes of an object. Returns whether it could.
    pub(super) async fn request_space(
        &self,
        store: &FileStore,
        object: v1::ObjectName,
        len: u64,
    ) -> Result<bool> {
        Ok(Box::pin(self.heartbeat(store, Some((object, len)))).await?.has_room)
    }

    /// Sends a heartbeat and returns the reply.
    pub(super) async fn send_heartbeat(&self, store: &FileStore) -> Result<v1::HeartBeatRep> {
        Box::pin(self.heartbeat(store, None)).await
    }

    /// Fails with `Invalid` if the name server is of another file system.
    async fn heartbeat(
        &self,
        store: &FileStore,
        write: Option<(v1::ObjectName, u64)>,
    ) -> Result<v1::HeartBeatRep> {
        let (write_object, write) = write.unzip();
        let (needs_space, write_bytes) = (write.is_some(), write.unwrap_or(0));
        let info = store.local.heartbeat_info().await;
        self.0.pending.lock().free_bytes = info.free_bytes;
        let was_draining = info.draining;
        let missing_bytes = write.map_or(0, |len| store.objects.shortfall(len));
        let request = v1::HeartBeatReq {
            store: Some(info),
            needs_space,
            missing_bytes,
            write_bytes,
            write_object,
        };
        let limit = if needs_space { RECLAIM } else { TIMEOUT };
        let rep = self.call_leader(limit, request, |mut names, request| async move {
            names.heart_beat(request).await
        });
        let mut rep = Box::pin(rep).await.inspect_err(|error| {
            if error.code == Code::NotPermitted {
                self.0.guard.revoke();
            }
        })?;
        store.binding.admit_leader(leader_identity(rep.identity, rep.cluster.as_ref())).await?;
        self.0.guard.update(rep.trust.take());
        if store.local.drain.update(&store.address, rep.cluster.as_ref(), was_draining) {
            self.0.pending.lock().is_beat_due = true;
            self.0.more.notify_one();
        }
        Ok(rep)
    }

    /// Sends reports and heartbeats until one fails, and returns the reason.
    /// `registered` is the store's `minver` at its registration.
    async fn run_heartbeats(&self, store: &Arc<FileStore>, registered: u64) -> FsError {
        loop {
            self.0.pending.lock().is_beat_due = false;
            // Before the request: the leader raises its own `minver` at about the same time.
            let own = store.local.spawn_blocking(|local| local.copies.minver()).await.unwrap_or(0);
            match self.send_heartbeat(store).await {
                Ok(rep) if rep.registered && own > rep.minver.max(registered) => {
                    let text = "the name server does not know that minver was raised";
                    return FsError::new(Code::Stale, text);
                }
                Ok(rep) if rep.registered => {
                    let recorded = async {
                        store.binding.record_leader(leader_identity(rep.identity, None)).await?;
                        store.gossip.record_leader_reply(rep.cluster).await?;
                        store.local.spawn_blocking(move |local| local.raise(rep.minver)).await
                    };
                    if let Err(error) = recorded.await {
                        tracing::error!(%error, "cannot record the reply of the name server");
                    }
                }
                Ok(_) => return FsError::new(Code::Stale, "the name server lost the registration"),
                Err(error) => return error,
            }
            // A name server in the same process does not fail on its own.
            let interval =
                if store.binding.is_embedded { timers().store_wait() / 2 } else { HEARTBEAT };
            if let Err(error) = self.send_reports(Instant::now() + interval).await {
                return error;
            }
        }
    }

    /// Sends queued reports until a heartbeat is due. A report that fails stays in the queue.
    async fn send_reports(&self, due: Instant) -> Result<()> {
        let mut bytes_left = (self.0.pending.lock().free_bytes / UNREPORTED_PART).max(STRIPE_UNIT);
        while Instant::now() < due && bytes_left > 0 {
            let next = {
                let pending = self.0.pending.lock();
                require!(!pending.is_lost, NoMemory, "the report queue overflowed");
                if pending.is_beat_due {
                    break;
                }
                pending.copies.front().cloned()
            };
            match next {
                Some(copy) => {
                    bytes_left = bytes_left.saturating_sub(copy.len);
                    self.add(copy, false, TIMEOUT).await?;
                    self.0.pending.lock().copies.pop_front();
                }
                None => drop(timeout_at(due, self.0.more.notified()).await),
            }
        }
        Ok(())
    }
}

/// The error of a call that has failed at each of these addresses.
fn unreachable(errors: BTreeMap<String, String>) -> FsError {
    let each = Vec::from_iter(errors.iter().map(|(address, error)| format!("{address}: {error}")));
    match each.is_empty() {
        true => FsError::new(Code::Unavailable, "ZooKeeper has no leader for this cluster"),
        false => FsError::new(Code::Unavailable, each.join("; ")),
    }
}

#[test]
fn full_queue_of_reports_requires_a_new_registration() {
    let mut pending = PendingReport::default();
    for count in 1..=10 * QUEUE_MAX {
        pending.push(v1::Copy::default());
        assert_eq!(pending.is_lost, count > QUEUE_MAX);
    }
    assert_eq!(pending.copies.len(), QUEUE_MAX);
}
