//! Membership of the file stores and the map of their replicas.
//!
//! This is all that reading and writing objects needs. It never refers to the name server, so the
//! name server can own it.

use super::registry::StoreRegistry;
use super::table::Table;
use super::{Plan, RETRY_DELAY};
use crate::clock;
use crate::coordination::{Key, Oracle};
use crate::storage::objects::ObjectStore;
use crate::storeserver::{FileStore, Peers};
use crate::timers::timers;
use dfs_core::extent::ObjectName;
use dfs_core::stores::{self, Allocation, Clock, key_of};
use dfs_core::{BootTime, Code, FsError, Result};
use dfs_proto::call::{Reply, answer};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tonic::{Response, Status};

/// Every request to a store gets at least this long.
const FIRST_WAIT: Duration = Duration::from_millis(2500);
/// The stores that are up register with a new leader within this time.
const REGISTRATION_TIME: Duration = Duration::from_secs(5);
/// Most recently written names that are remembered; a full pass follows if there are more.
pub(super) const RECENT_MAX: usize = 100_000;

/// The file stores that a leader knows, and the replicas that each has reported.
pub struct Replicas {
    pub(super) plan: Plan,
    pub(super) oracle: Oracle,
    /// Allocates replica versions.
    pub(super) clock: tokio::sync::Mutex<Clock>,
    /// Replicas with a lower version are obsolete.
    pub(super) minver: AtomicU64,
    pub(super) table: Table,
    /// Names that stores have reported since the last check.
    pub(super) recent: Mutex<BTreeSet<String>>,
    /// The number of missing replicas at the last full pass.
    pub(super) missing: AtomicU64,
    /// Wakes the repair loop.
    pub(super) changed: Notify,
    registry: Mutex<StoreRegistry>,
    time: Arc<dyn clock::Clock>,
    /// Whether this process runs a file store (`--role all`).
    pub(super) has_own_store: bool,
    /// Whether the previous leader has recorded any store.
    pub(super) has_inherited_stores: bool,
    /// The file store of this process, once it has started.
    pub(super) own: OnceLock<Arc<FileStore>>,
    connection: OnceLock<Connection>,
}

/// Available after an import and after the certificates are loaded, which both need the metadata.
struct Connection {
    peers: Peers,
    since: BootTime,
}

impl Replicas {
    /// Loads what the previous leader left in the coordination service.
    pub async fn open(
        plan: Plan,
        has_own_store: bool,
        oracle: Oracle,
        time: Arc<dyn clock::Clock>,
    ) -> Result<Arc<Replicas>> {
        let clock = Clock::lead(oracle.get(Key::Maxver).await?).with_tick(timers().renewal);
        let mut registry = match plan.is_shared {
            true => StoreRegistry::after(
                oracle.stores(Key::StoreRegistry).await?,
                oracle.stores(Key::Absent).await?,
                oracle.stores(Key::Draining).await?,
            ),
            false => StoreRegistry::default(),
        };
        registry.replicas = plan.replicas;
        let windows = oracle.read(Key::Maintenance).await?.filter(|_| plan.is_shared);
        registry.maintenance = stores::Maintenance::parse(&windows.unwrap_or_default());
        Ok(Arc::new(Replicas {
            plan,
            oracle,
            clock: tokio::sync::Mutex::new(clock),
            minver: AtomicU64::new(0),
            table: Table::new()?,
            recent: Mutex::default(),
            missing: AtomicU64::new(0),
            changed: Notify::new(),
            has_inherited_stores: !registry.absent().is_empty(),
            registry: registry.into(),
            time,
            has_own_store,
            own: OnceLock::new(),
            connection: OnceLock::new(),
        }))
    }

    /// Starts to use the network, and to wait for the stores to register.
    pub(super) fn connect(&self, peers: Peers) {
        self.connection.get_or_init(|| Connection { peers, since: self.now() });
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.get().is_some()
    }

    pub(super) fn peers(&self) -> Result<&Peers> {
        let early = || FsError::new(Code::Grace(RETRY_DELAY), "the name server is still starting");
        self.connection.get().map(|connection| &connection.peers).ok_or_else(early)
    }

    /// How many stores may hold replicas that the table lacks: those that are not registered or are
    /// still listing. This includes planned stores that no list names: the lists are lost when
    /// ZooKeeper loses its data.
    pub fn absent_count(&self) -> usize {
        if !self.is_shared() {
            return 0;
        }
        let registry = self.registry();
        let accounted = registry.addresses().union(&registry.draining).count();
        let unregistered = registry.absent().len().max(self.plan.stores.saturating_sub(accounted));
        unregistered + registry.listing().count()
    }

    /// The coordination service.
    pub fn oracle(&self) -> &Oracle {
        &self.oracle
    }

    /// Whether there are file stores outside this process.
    pub fn is_shared(&self) -> bool {
        self.plan.is_shared
    }

    /// Sets the file store of this process.
    pub fn set_own_store(&self, own: Arc<FileStore>) {
        // There is at most one.
        let _ = self.own.set(own);
    }

    pub(super) fn registry(&self) -> MutexGuard<'_, StoreRegistry> {
        self.registry.lock()
    }

    /// The stores that are not registered and may hold replicas.
    pub fn absent(&self) -> Vec<String> {
        self.registry().absent().iter().cloned().collect()
    }

    pub(super) fn now(&self) -> BootTime {
        self.time.now()
    }

    /// Allocates a unique replica version.
    pub(super) async fn next_version(&self) -> Result<u64> {
        let mut clock = self.clock.lock().await;
        loop {
            match clock.allocate() {
                Allocation::Number(number) => return Ok(number),
                Allocation::Raise(max) => {
                    self.oracle.set(Key::Maxver, max).await?;
                    clock.raised(max);
                }
            }
        }
    }

    /// Fails with `Grace` until the expected stores have registered or the wait has timed out.
    pub(super) fn is_ready(&self) -> Result<()> {
        let registry = self.registry();
        let (count, expected) = (registry.count(), registry.expected(self.plan.stores));
        let waited = self.connection.get().map(|connection| self.now().since(connection.since));
        let is_over = waited.is_some_and(|waited| waited >= timers().store_wait());
        if count >= expected || is_over && !registry.awaits_registration() {
            return Ok(());
        }
        let text = format!("only {count} of {expected} file stores have registered");
        Err(FsError::new(Code::Grace(RETRY_DELAY), text))
    }

    /// The stores of the previous leader whose state is not known yet: they still have time to
    /// register, or their first lists are arriving.
    pub(crate) fn pending_stores(&self) -> BTreeSet<String> {
        let (is_waiting, registry) = (self.is_ready().is_err(), self.registry());
        let awaited = registry.awaited().iter().filter(|_| is_waiting);
        awaited.chain(registry.inherited_listing()).cloned().collect()
    }

    /// Fails with `Grace` while a new leader lacks the figures of its stores. One store that stays
    /// down delays the figures of the others only briefly.
    pub(super) fn knows_space(&self) -> Result<()> {
        let waited = self.connection.get().map(|connection| self.now().since(connection.since));
        let is_known = {
            let registry = self.registry();
            registry.awaited().is_empty()
                || registry.count() > 0 && waited >= Some(REGISTRATION_TIME)
        };
        if is_known { Ok(()) } else { self.is_ready() }
    }

    /// Like [`Replicas::is_ready`], and also fails while the list of a registered store is
    /// incomplete. Only afterwards does the table show that a replica does not exist.
    pub(super) fn is_listed(&self) -> Result<()> {
        self.is_ready()?;
        let Some(store) = self.registry().listing().next().cloned() else { return Ok(()) };
        let text = format!("file store {store} is still listing its replicas");
        Err(FsError::new(Code::Grace(RETRY_DELAY), text))
    }

    /// Waits until [`Replicas::is_listed`] succeeds.
    pub(super) async fn await_listed(&self) {
        while self.is_listed().is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// A store has reported a new replica or tombstone.
    pub(super) fn note_recent(&self, name: &str) {
        let mut recent = self.recent.lock();
        if recent.len() < RECENT_MAX {
            recent.insert(name.to_owned());
        }
    }

    pub(super) fn minver(&self) -> u64 {
        self.minver.load(Ordering::Acquire)
    }

    /// Awaits a request to a store. Fails with `Unavailable` as soon as that store is known to be
    /// down, so that no loop waits for the whole timeout of each request.
    pub(super) async fn unless_down<T>(
        &self,
        store: &str,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let down = async {
            // The store may have recovered since it was marked.
            tokio::time::sleep(FIRST_WAIT).await;
            while !self.registry().is_down(store) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let done = tokio::select! {
            biased;
            done = request => done,
            () = down => Err(FsError::new(Code::Unavailable, format!("{store} does not answer"))),
        };
        if let (Err(error), Ok(peers)) = (&done, self.peers()) {
            peers.note_failure(store, error);
        }
        done
    }

    /// Awaits the reply of a store for at most `limit`, [unless it is down](Replicas::unless_down).
    pub(super) async fn reply_of<R: Reply>(
        &self,
        store: &str,
        limit: Duration,
        call: impl Future<Output = Result<Response<R>, Status>>,
    ) -> Result<R> {
        self.unless_down(store, Box::pin(answer(limit, call))).await
    }

    /// The replica set for new data. Fails with `Unavailable` if there are too few stores.
    pub(super) fn chain(&self, key: stores::Key) -> Result<Vec<String>> {
        let mut stores = self.with_room(key)?;
        stores.truncate(self.plan.replicas);
        Ok(stores)
    }

    /// All stores that accept new data, in order of preference. Fails like [`Replicas::chain`].
    pub(super) fn with_room(&self, key: stores::Key) -> Result<Vec<String>> {
        let stores = self.registry().stores();
        let ranked = stores::ranked(&stores, key);
        let with_room = ranked.into_iter().filter(|store| store.weight > 0);
        let with_room: Vec<_> = with_room.map(|store| store.address.clone()).collect();
        self.are_enough(with_room.len()).map(|()| with_room)
    }

    /// Fails with `Unavailable` if new data would have fewer than the minimum replicas.
    pub(super) fn are_enough(&self, stores: usize) -> Result<()> {
        let wanted = self.write_quorum();
        let text =
            || format!("{stores} of {wanted} required file stores are up, undrained and not full");
        let few = || FsError::new(Code::Unavailable, text());
        (stores >= wanted).then_some(()).ok_or_else(few)
    }

    /// The stores that are not being drained, whether or not they are up.
    pub(crate) fn staying_count(&self) -> usize {
        let registry = self.registry();
        let known = &(&registry.addresses() | registry.absent()) | &registry.draining;
        known.len().max(self.plan.stores) - registry.draining.len()
    }

    /// The only store beside that of this process, while it may lack new replicas. Its obsolete
    /// records are then the only ones that survive this server's disk.
    pub(super) fn lagging_store(&self) -> Option<String> {
        let own = self.own.get().filter(|_| self.staying_count() == 2)?;
        let stores = self.registry().stores();
        let other = stores.iter().find(|it| it.address != own.address && !it.is_leaving)?;
        let lags = other.weight == 0 || self.missing.load(Ordering::Relaxed) > 0;
        lags.then(|| other.address.clone())
    }

    /// Whether a store that is up may not have registered with this leader yet.
    pub(super) fn is_starting(&self) -> bool {
        self.connection.get().is_none_or(|it| self.now().since(it.since) < REGISTRATION_TIME)
    }

    /// The replicas without which a write fails.
    pub(crate) fn write_quorum(&self) -> usize {
        self.plan.min_write_replicas.unwrap_or_else(|| {
            let stores = self.staying_count();
            let may_be_registering = self.is_starting() && self.registry().count() < stores;
            stores::write_quorum(self.plan.replicas, stores, may_be_registering)
        })
    }

    pub(super) fn key(&self, name: ObjectName) -> stores::Key {
        key_of(name, self.plan.stripes.width)
    }

    /// The stores that hold an object, followed by those that are still listing and so may hold it.
    /// Fails with `Grace` if no holder is known and some stores have yet to register.
    pub fn find(&self, name: ObjectName) -> Result<Vec<String>> {
        // First: a listing may end during the lookup.
        let mut listing = Vec::from_iter(self.registry().listing().cloned());
        let mut holders = self.holders(&ObjectStore::text(name))?;
        if holders.is_empty() {
            self.is_ready()?;
        }
        listing.retain(|store| !holders.contains(store));
        holders.extend(listing);
        Ok(holders)
    }

    pub(super) fn holders(&self, name: &str) -> Result<Vec<String>> {
        let holders = self.table.holders(name)?;
        let live = holders.into_iter().filter(|(_, copy)| !copy.tombstone);
        Ok(live.map(|(store, _)| store).collect())
    }
}
