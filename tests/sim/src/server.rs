//! The server's machine: its disk and its server process.

use crate::invariants::LiveProcesses;
use crate::storage::OBJECTS;
use crate::{bucket, disk, machine, network};
use dfs_bucket::memory::Memory;
use dfs_core::BootTime;
use dfs_core::limits::CLOCK_RATE_ERROR_PER_MILLE;
use dfs_core::time::Timestamp;
use dfs_server::api::grpc::{ClusterState, Services};
use dfs_server::clock::{self, SystemClock};
use dfs_server::gc::Collector;
use dfs_server::metrics::Metrics;
use dfs_server::nameserver::{NameServer, Settings};
use dfs_server::storage::metadata::{Durability, MemoryStore};
use dfs_server::storage::objects::{ObjectStore, Objects, Options};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;

/// The name of the machine.
pub const SERVER: &str = "server";

/// The maximum clock rate error, in thousandths.
pub const DRIFT_MAX: i32 = CLOCK_RATE_ERROR_PER_MILLE as i32;

/// The state that survives the process.
pub struct Disk {
    /// Metadata.
    pub metadata: Arc<MemoryStore>,
    /// The directory with the objects.
    pub work_dir: PathBuf,
    /// The rate error of its clock, in thousandths.
    pub drift: i32,
    /// The bucket, if the objects are in one.
    pub bucket: Option<Arc<Memory>>,
}

/// A clock with a rate error within the allowed bound.
struct Clock(i32);

impl clock::Clock for Clock {
    fn now(&self) -> BootTime {
        BootTime(SystemClock.now().0.mul_f64(1.0 + f64::from(self.0) / 1000.0))
    }

    fn wall(&self) -> Timestamp {
        SystemClock.wall()
    }
}

/// Serves the disk until the machine dies.
pub async fn run(disk: Arc<Disk>, running: Rc<LiveProcesses>) -> turmoil::Result {
    let local = open_objects(&disk.work_dir)?;
    let objects = match disk.bucket {
        Some(_) => bucket::objects(local, &disk.work_dir)?,
        None => Objects::new(local, None, machine::THREADS),
    };
    let (store, clock) = (disk.metadata.clone(), Arc::new(Clock(disk.drift)));
    let server = NameServer::start_with(store, objects, clock, settings())?;
    running.serves(&server);
    dfs_threads::spawn(server.clone().run_timers());
    let collector = match &disk.bucket {
        Some(memory) => Box::pin(bucket::attach(&server, memory)).await?,
        None => Collector::local(server.clone()),
    };
    serve(server, collector, None).await
}

/// Boots a machine and opens its object directory.
pub fn open_objects(disk: &Path) -> turmoil::Result<ObjectStore> {
    disk::boot(disk)?;
    std::fs::create_dir_all(disk.join(OBJECTS))?;
    File::open(disk.join("data"))?.sync_all()?;
    let options = Options { durability: Durability::Strict, reserve: 0 };
    Ok(ObjectStore::open(&disk.join(OBJECTS), options)?.0)
}

pub fn settings() -> Settings {
    Settings {
        durability: Durability::Strict,
        lock_pool: 16,
        root_squash: false,
        reserve_bytes: 0,
        threads: machine::THREADS,
        root: Default::default(),
        followed: false,
    }
}

/// Runs the services and background tasks of a name server.
pub async fn serve(
    server: Arc<NameServer>,
    collector: Arc<Collector>,
    sharing: Option<ClusterState>,
) -> turmoil::Result {
    collector.prepare().await?;
    let metrics = Arc::new(Metrics::new());
    let (_stop, stopped) = watch::channel(false);
    let mut services = Services::new(server.clone(), metrics, collector.clone(), stopped);
    if let Some(sharing) = sharing {
        services = services.with_stores(sharing);
    }
    dfs_threads::spawn(server.timeline.clone().run());
    dfs_threads::spawn(server.run_compaction());
    dfs_threads::spawn(collector.run());
    network::serve(services.routes()).await
}
