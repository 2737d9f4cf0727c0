//! Whether a name server is able to lead: it needs the database and its own disk. A standby also
//! repeats the checks of its start, because a takeover reads its files and logs in again.

use super::preflight;
use crate::app::cli::Options;
use crate::auth::credentials;
use crate::storage::datadir::DataDir;
use crate::storage::metadata::{PostgresControl, PostgresStore};
use crate::storage::objects::ObjectStore;
use crate::tasks::Tasks;
use dfs_threads::{Threads, spawn_blocking};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval between checks of the disk. It is well below the delay of a handover, so that a
/// standby on the same disk withdraws first.
const DISK_CHECK: Duration = Duration::from_secs(2);
/// The interval between the checks of a standby, and the interval while one fails.
const STANDBY_CHECK: Duration = Duration::from_secs(5);
const STANDBY_RECHECK: Duration = Duration::from_secs(1);
/// A check that takes longer counts as failed until it ends.
const STANDBY_CHECK_MAX: Duration = Duration::from_secs(15);
/// The interval at which [`Fitness::until`] looks at the state.
const POLL: Duration = Duration::from_millis(250);

/// The state of what this process needs in order to lead. Clones share it.
#[derive(Clone, Default)]
pub struct Fitness {
    database: Arc<Mutex<Option<DatabaseProbe>>>,
    disk: Option<ObjectStore>,
    standby: Arc<Mutex<StandbyCheck>>,
}

/// The result of a standby's last check.
#[derive(Clone, Default, PartialEq, Eq)]
enum StandbyCheck {
    #[default]
    Passed,
    /// It would serve only some clients. It is not called ready, but is better than no leader.
    Impaired(String),
    Failed(String),
}

impl StandbyCheck {
    fn of_certificate(options: &Options) -> StandbyCheck {
        credentials::expiry_warning(&options.given).map_or(Self::Passed, Self::Impaired)
    }

    /// Blocks.
    fn run(options: &Options, data: &DataDir, store: &PostgresStore) -> StandbyCheck {
        match preflight::check(options, data).and_then(|()| Ok(store.check_can_lead()?)) {
            Ok(()) => StandbyCheck::of_certificate(options),
            Err(error) => StandbyCheck::Failed(format!("{error:#}")),
        }
    }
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

    /// Repeats the checks that the start has just passed, until the result is dropped.
    pub(super) async fn keep_checking(&self, options: &Options, data: &Arc<DataDir>) -> Infallible {
        self.record(StandbyCheck::of_certificate(options));
        let options = Arc::new(options.clone());
        while let Some(store) = self.standby_store() {
            sleep(if self.has_passed() { STANDBY_CHECK } else { STANDBY_RECHECK }).await;
            let (options, data) = (options.clone(), data.clone());
            let mut check = spawn_blocking(move || StandbyCheck::run(&options, &data, &store));
            let result = loop {
                match timeout(STANDBY_CHECK_MAX, &mut check).await {
                    Ok(result) => break result,
                    Err(_) => self.record(StandbyCheck::Failed("its check hangs".into())),
                }
            };
            self.record(result.unwrap_or_else(|error| StandbyCheck::Failed(error.to_string())));
        }
        std::future::pending().await
    }

    fn record(&self, result: StandbyCheck) {
        if std::mem::replace(&mut *self.standby.lock(), result.clone()) == result {
            return;
        }
        match result {
            StandbyCheck::Passed => tracing::info!("this standby passes its checks again"),
            StandbyCheck::Impaired(cause) => tracing::warn!(cause, "this standby is not ready"),
            StandbyCheck::Failed(cause) => tracing::error!(cause, "this standby cannot take over"),
        }
    }

    /// Whether the last check of this standby has found nothing.
    pub(super) fn has_passed(&self) -> bool {
        *self.standby.lock() == StandbyCheck::Passed
    }

    /// Why this process cannot lead now, if so.
    pub fn obstacle(&self) -> Option<&'static str> {
        let is_reachable = match &*self.database.lock() {
            None => true,
            Some(DatabaseProbe::Standby(_))
                if matches!(*self.standby.lock(), StandbyCheck::Failed(_)) =>
            {
                return Some("it fails the checks of a start");
            }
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
