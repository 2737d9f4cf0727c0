//! Whether a name server is able to lead: it needs the database and its own disk.

use crate::storage::metadata::{PostgresControl, PostgresStore};
use crate::storage::objects::ObjectStore;
use crate::tasks::Tasks;
use dfs_threads::Threads;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between checks of the disk. It is well below the delay of a handover, so that a
/// standby on the same disk withdraws first.
const DISK_CHECK: Duration = Duration::from_secs(2);
/// The interval at which [`Fitness::until`] looks at the state.
const POLL: Duration = Duration::from_millis(250);

/// The state of what this process needs in order to lead. Clones share it.
#[derive(Clone, Default)]
pub struct Fitness {
    database: Arc<Mutex<Option<DatabaseProbe>>>,
    disk: Option<ObjectStore>,
}

enum DatabaseProbe {
    /// A connection for this purpose.
    Standby(Arc<PostgresStore>),
    /// The store that the leader serves from.
    Leader(PostgresControl),
}

impl Fitness {
    /// Watches the database through a store that serves nothing.
    pub fn of(store: PostgresStore) -> Fitness {
        let database = Arc::new(Mutex::new(Some(DatabaseProbe::Standby(store.into()))));
        Fitness { database, ..Fitness::default() }
    }

    /// That store, until this server leads.
    pub(super) fn standby_store(&self) -> Option<Arc<PostgresStore>> {
        match self.database.lock().as_ref()? {
            DatabaseProbe::Standby(store) => Some(store.clone()),
            DatabaseProbe::Leader(_) => None,
        }
    }

    /// Watches the leader's store from now on.
    pub fn follow(&self, control: PostgresControl) {
        *self.database.lock() = Some(DatabaseProbe::Leader(control));
    }

    /// Checks the disk of the data directory until the process ends. Call it before any `clone`.
    pub fn check_disk(&mut self, objects: &ObjectStore, tasks: &Tasks) {
        tasks.spawn("disk check", objects.clone().run_disk_checks(Threads::Many, DISK_CHECK));
        self.disk = Some(objects.clone());
    }

    /// Why this process cannot lead now, if so.
    pub fn obstacle(&self) -> Option<&'static str> {
        let is_reachable = match &*self.database.lock() {
            None => true,
            Some(DatabaseProbe::Standby(store)) => store.control().is_reachable(),
            Some(DatabaseProbe::Leader(control)) => control.is_reachable(),
        };
        match is_reachable {
            true => self.disk.as_ref()?.disk_fault().map(|_| "its disk has failed"),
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
