//! Whether a name server is able to lead: it needs the database and its own disk.

use crate::storage::metadata::{PostgresControl, PostgresStore};
use crate::storage::objects::{HUNG_AFTER, ObjectStore};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The interval between checks of the disk. It is well below the delay of a handover, so that a
/// standby on the same disk withdraws first.
const DISK_CHECK: Duration = Duration::from_secs(2);
/// The interval at which [`Fitness::until`] looks at the state.
const POLL: Duration = Duration::from_millis(250);

/// The state of what this process needs in order to lead. Clones share it.
#[derive(Clone, Default)]
pub struct Fitness {
    database: Arc<Mutex<Option<Witness>>>,
    has_disk_failed: Arc<AtomicBool>,
}

enum Witness {
    /// A connection for this purpose.
    Standby(PostgresStore),
    /// The store that the leader serves from.
    Leader(PostgresControl),
}

impl Fitness {
    /// Watches the database through a store that serves nothing.
    pub fn of(store: PostgresStore) -> Fitness {
        let database = Arc::new(Mutex::new(Some(Witness::Standby(store))));
        Fitness { database, ..Fitness::default() }
    }

    /// Watches the leader's store from now on.
    pub fn follow(&self, control: PostgresControl) {
        *self.witness() = Some(Witness::Leader(control));
    }

    /// Checks the disk of the data directory until the process ends.
    pub async fn keep_checking_disk(self, objects: ObjectStore) {
        loop {
            let objects = objects.clone();
            let mut check = spawn_blocking(move || objects.probe_writing());
            match timeout(HUNG_AFTER, &mut check).await {
                Ok(Ok(checked)) => self.set_disk_fault(checked.err().map(|error| error.message)),
                // The process is stopping.
                Ok(Err(_)) => return,
                Err(_) => {
                    self.set_disk_fault(Some("it hangs".into()));
                    drop(check.await);
                }
            }
            sleep(DISK_CHECK).await;
        }
    }

    fn set_disk_fault(&self, fault: Option<String>) {
        match (self.has_disk_failed.swap(fault.is_some(), Ordering::Relaxed), fault) {
            (false, Some(cause)) => {
                tracing::error!(cause, "the disk of this name server has failed")
            }
            (true, None) => tracing::info!("the disk works again"),
            _ => {}
        }
    }

    fn witness(&self) -> MutexGuard<'_, Option<Witness>> {
        self.database.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why this process cannot lead now, if so.
    pub fn obstacle(&self) -> Option<&'static str> {
        let is_reachable = match &*self.witness() {
            None => true,
            Some(Witness::Standby(store)) => store.control().is_reachable(),
            Some(Witness::Leader(control)) => control.is_reachable(),
        };
        match is_reachable {
            true => self.has_disk_failed.load(Ordering::Relaxed).then_some("its disk has failed"),
            false => Some("it does not reach the database"),
        }
    }

    /// Waits until this process is able to lead, or until it is not.
    pub async fn until(&self, is_fit: bool) {
        while self.obstacle().is_none() != is_fit {
            sleep(POLL).await;
        }
    }
}
