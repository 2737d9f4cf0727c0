//! Maintenance of file stores: planned downtime that starts no re-replication.
//! `dfs_core::stores::Maintenance` has the rules. The windows are stored like the list of draining
//! stores, with wall clock times, so that they outlast this leader.

use super::Cluster;
use crate::coordination::Key;
use dfs_core::stores::{MAINTENANCE_MAX, Maintenance};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::MaintenanceWindow;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Cluster {
    /// Puts a store into maintenance for `duration` from now, or with `None` ends its maintenance.
    /// Fails with `NotFound` for an unknown store, and with `Busy` while repair is unfinished.
    pub async fn set_maintenance(&self, store: &str, duration: Option<Duration>) -> Result<()> {
        if duration.is_some_and(|duration| duration.is_zero() || duration > MAINTENANCE_MAX) {
            let text = "the duration of a maintenance must be between 1 s and 24 h";
            return Err(FsError::new(Code::Invalid, text));
        }
        let _alone = self.noted.lock().await;
        let mut windows = self.registry().maintenance.clone();
        let is_new = windows.0.remove(store).is_none();
        if is_new && !(self.is_shared() && self.knows(store)) {
            return Err(FsError::new(Code::NotFound, format!("there is no file store {store}")));
        }
        if let Some(duration) = duration {
            // Stopping this store too could take the last replica of some data offline.
            let missing = self.missing.load(Ordering::Relaxed);
            if is_new && missing > 0 && !self.registry().absent().contains(store) {
                let text =
                    format!("{missing} replicas are missing; wait until `dfs health` passes");
                return Err(FsError::new(Code::Busy, text));
            }
            let seconds = duration.as_millis().div_ceil(1000) as i64;
            windows.0.insert(store.to_owned(), self.server.clock.wall().seconds + seconds);
        }
        self.store_windows(windows).await?;
        tracing::info!(store, ?duration, "the maintenance of a file store was set");
        Ok(())
    }

    /// Ends the windows whose time is over, and forgets a failure that has been repaired.
    pub(super) async fn expire_maintenance(&self) -> Result<()> {
        if self.missing.load(Ordering::Relaxed) == 0 {
            self.registry().forget_failure();
        }
        if self.registry().maintenance.0.is_empty() {
            return Ok(());
        }
        let _alone = self.noted.lock().await;
        let mut windows = self.registry().maintenance.clone();
        let ended = windows.expire(self.server.clock.wall().seconds);
        if !ended.is_empty() {
            self.store_windows(windows).await?;
            tracing::info!(stores = ?ended, "the maintenance of file stores has expired");
        }
        Ok(())
    }

    async fn store_windows(&self, windows: Maintenance) -> Result<()> {
        self.oracle.write(Key::Maintenance, &windows.text()).await?;
        let mut registry = self.registry();
        let was_deferring = registry.defers_repair();
        registry.maintenance = windows;
        if was_deferring && !registry.defers_repair() {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// The stores that are in maintenance.
    pub(super) fn maintenance_windows(&self) -> Vec<MaintenanceWindow> {
        let windows = self.registry().maintenance.clone().0.into_iter();
        windows.map(|(store, until_s)| MaintenanceWindow { store, until_s }).collect()
    }

    /// Whether a failure makes repair ignore the maintenance. After a failover, stores that have
    /// yet to register have not failed.
    pub(super) fn is_maintenance_overridden(&self) -> bool {
        self.is_ready().is_ok() && self.registry().is_maintenance_overridden()
    }
}
