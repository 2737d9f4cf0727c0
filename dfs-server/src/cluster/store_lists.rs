//! The lists of file stores that outlast a leader: members, absent stores, draining stores, and
//! maintenance windows.
//!
//! Maintenance is planned downtime that starts no re-replication. `dfs_core::stores::Maintenance`
//! has the rules. The windows are stored with wall clock times.

use super::Replicas;
use crate::clock::Clock;
use crate::coordination::Key;
use dfs_core::stores::{MAINTENANCE_MAX, Maintenance};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::MaintenanceWindow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval between checks for maintenance windows that have ended.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Changes the lists, in the coordination service and in the registry.
pub(super) struct StoreLists {
    pub(super) replicas: Arc<Replicas>,
    pub(super) time: Arc<dyn Clock>,
    /// The absent and the listed stores as last written. Held while any list of stores is written.
    pub(super) written: tokio::sync::Mutex<[Option<BTreeSet<String>>; 2]>,
}

impl StoreLists {
    /// Persists a changed membership for the next leader. A failure is retried at the next check.
    pub(super) async fn record_membership(&self) {
        let mut written = self.written.lock().await;
        let (stores, absent) = {
            let registry = self.replicas.registry();
            (registry.addresses(), registry.absent().clone())
        };
        // In this order, a store that is leaving the membership is always in one of the lists.
        for ((key, stores), written) in
            [(Key::Absent, absent), (Key::StoreRegistry, stores)].into_iter().zip(&mut *written)
        {
            if !self.replicas.is_shared() || written.as_ref() == Some(&stores) {
                continue;
            }
            match self.replicas.oracle.set_stores(key, &stores).await {
                Ok(()) => *written = Some(stores),
                Err(error) => {
                    return tracing::warn!(%error, "cannot record the list of file stores");
                }
            }
        }
    }

    fn knows(&self, store: &str) -> bool {
        let registry = self.replicas.registry();
        registry.addresses().contains(store) || registry.absent().contains(store)
    }

    /// The error for an unknown address. It names the known stores, including those that are down.
    fn unknown(&self, store: &str) -> FsError {
        let registry = self.replicas.registry();
        let mut known = BTreeSet::from_iter(registry.addresses().iter().cloned());
        known.extend(registry.absent().iter().cloned());
        let list = match known.is_empty() || known.contains(store) {
            true => String::new(),
            false => format!("; the stores are {}", Vec::from_iter(known).join(", ")),
        };
        FsError::new(Code::NotFound, format!("there is no file store {store}{list}"))
    }

    pub(super) async fn drain(&self, store: &str, undo: bool) -> Result<()> {
        let _alone = self.written.lock().await;
        let mut draining = self.replicas.registry().draining.clone();
        if !draining.remove(store) && !self.knows(store) {
            return Err(self.unknown(store));
        }
        draining.extend((!undo).then(|| store.to_owned()));
        self.replicas.oracle.set_stores(Key::Draining, &draining).await?;
        self.replicas.registry().draining = draining;
        if !undo {
            self.replicas.registry().abandon(store);
        }
        self.replicas.changed.notify_one();
        Ok(())
    }

    /// Starts or ends the maintenance of a store.
    pub(super) async fn set_maintenance(
        &self,
        store: &str,
        duration: Option<Duration>,
    ) -> Result<()> {
        if duration.is_some_and(|duration| duration.is_zero() || duration > MAINTENANCE_MAX) {
            fail!(Invalid, "the duration of a maintenance must be between 1 s and 24 h");
        }
        let _alone = self.written.lock().await;
        let mut windows = self.replicas.registry().maintenance.clone();
        let is_new = windows.0.remove(store).is_none();
        if is_new && !(self.replicas.is_shared() && self.knows(store)) {
            return Err(self.unknown(store));
        }
        if let Some(duration) = duration {
            // Stopping this store too could take the last replica of some data offline.
            let missing = self.replicas.missing.load(Ordering::Relaxed);
            if is_new && missing > 0 && !self.replicas.registry().absent().contains(store) {
                fail!(Busy, "{missing} replicas are missing; wait until `dfs health` passes");
            }
            let listing = self.replicas.registry().listing().find(|it| *it != store).cloned();
            if let Some(other) = listing.filter(|_| is_new) {
                fail!(
                    Busy,
                    "{other} is still listing its replicas; wait until `dfs health` passes"
                );
            }
            let seconds = duration.as_millis().div_ceil(1000) as i64;
            windows.0.insert(store.to_owned(), self.time.wall().seconds + seconds);
        }
        self.store_windows(windows).await?;
        tracing::info!(store, ?duration, "the maintenance of a file store was set");
        Ok(())
    }

    /// Ends maintenance windows until the process ends.
    pub(super) async fn keep_expiring(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            if let Err(error) = self.expire_maintenance().await {
                tracing::warn!(%error, "cannot end the maintenance of a file store");
            }
        }
    }

    /// Ends the windows whose time is over, and forgets a failure that has been repaired.
    async fn expire_maintenance(&self) -> Result<()> {
        if self.replicas.missing.load(Ordering::Relaxed) == 0 {
            self.replicas.registry().forget_failure();
        }
        if self.replicas.registry().maintenance.0.is_empty() {
            return Ok(());
        }
        let _alone = self.written.lock().await;
        let mut windows = self.replicas.registry().maintenance.clone();
        let ended = windows.expire(self.time.wall().seconds);
        if !ended.is_empty() {
            self.store_windows(windows).await?;
            tracing::info!(stores = ?ended, "the maintenance of file stores has expired");
        }
        Ok(())
    }

    async fn store_windows(&self, windows: Maintenance) -> Result<()> {
        self.replicas.oracle.write(Key::Maintenance, &windows.text()).await?;
        let mut registry = self.replicas.registry();
        let was_deferring = registry.defers_repair();
        registry.maintenance = windows;
        if was_deferring && !registry.defers_repair() {
            self.replicas.changed.notify_one();
        }
        Ok(())
    }

    /// The stores that are in maintenance.
    pub(super) fn maintenance_windows(&self) -> Vec<MaintenanceWindow> {
        let windows = self.replicas.registry().maintenance.clone().0.into_iter();
        windows.map(|(store, until_s)| MaintenanceWindow { store, until_s }).collect()
    }

    /// Whether a failure makes repair ignore the maintenance. After a failover, stores that have
    /// yet to register have not failed.
    pub(super) fn is_maintenance_overridden(&self) -> bool {
        self.replicas.is_ready().is_ok() && self.replicas.registry().is_maintenance_overridden()
    }
}
