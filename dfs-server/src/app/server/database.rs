//! The parts of a name server process that exist only when its metadata is in PostgreSQL.

use super::bucket::Connection;
use super::fitness::Fitness;
use super::{DRAIN, election, extend_start};
use crate::app::cli::Options;
use crate::auth::{Authentication, requirement};
use crate::coordination::Oracle;
use crate::identity::{IdentityRecords, RecordedIdentities};
use crate::maintenance::moving;
use crate::storage::datadir;
use crate::storage::metadata::{
    Divergence, MetaStore, PostgresControl, PostgresStore, PostgresUrl, Standbys,
};
use crate::storage::objects::ObjectStore;
use crate::tasks::Tasks;
use anyhow::Result;
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};

/// Threads that may wait for the database. Only calls that began before an outage was noticed do.
const WAITING_MAX: usize = 4096;

/// The runtime of the process, and the number of threads for the worker pool.
///
/// A read of PostgreSQL blocks its thread. Only a multi-threaded runtime can move the other tasks
/// (session renewals, the leadership check) away from that thread, so it serves all connections.
pub fn runtime(options: &Options) -> Result<(Runtime, usize)> {
    if options.cluster.metadata.is_none() {
        return Ok((Builder::new_current_thread().enable_all().build()?, options.threads));
    }
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(options.threads).max_blocking_threads(WAITING_MAX).thread_name("calls");
    Ok((builder.enable_all().build()?, 1))
}

/// With authentication, the database has the member list, and file data that TLS protects elsewhere.
pub fn url_of(text: &str, options: &Options) -> Result<PostgresUrl> {
    let is_confidential =
        options.authentication != Authentication::Disabled || datadir::is_secured(&options.data)?;
    Ok(PostgresUrl { text: text.into(), is_confidential })
}

/// Waits until the database accepts this server. A standby thus reports a wrong password, a
/// wrong database or missing privileges now rather than at a failover, and a server that cannot
/// reach the database does not take the lead.
pub async fn wait_until_available(
    options: &Options,
    objects: &ObjectStore,
    bucket: &mut Option<Connection>,
) -> Result<Fitness> {
    let Some(url) = &options.cluster.metadata else { return Ok(Fitness::default()) };
    let url = url_of(url, options)?;
    // Before the database: a leader records an identity only after it has created the tables.
    let (recorded, abandon) = (recorded(options, objects).await, options.abandon);
    let (data, authentication) = (options.data.clone(), options.authentication);
    let open = move || {
        let store = PostgresStore::open_to_lead(url)?;
        moving::check_not_moved(&store)?;
        requirement::check(&store, &data, authentication)?;
        recorded.verify(&store, abandon).map(|_| store)
    };
    let opened = extend_start(dfs_threads::spawn_blocking(open));
    let store = Box::pin(election::listed_while(options, opened)).await??;
    anyhow::ensure!(
        store.standbys() != Standbys::Asynchronous || options.copy.allows_asynchronous_standby,
        "PostgreSQL has a standby for which commits do not wait, so its promotion would lose \
         fsynced changes\nhint: set synchronous_standby_names in PostgreSQL, or accept that loss \
         with --allow-asynchronous-standby"
    );
    if Connection::check(bucket.as_ref(), &store).is_err() {
        // The leader may have created the volume since it was read.
        Box::pin(Connection::refresh(bucket)).await?;
        Connection::check(bucket.as_ref(), &store)?;
    }
    Ok(Fitness::of(store))
}

/// What the witnesses of a standby have recorded. A failure only postpones the check until this
/// server leads.
async fn recorded(options: &Options, objects: &ObjectStore) -> RecordedIdentities {
    let Some(cluster) = &options.cluster.oracle else { return RecordedIdentities::default() };
    let oracle = Oracle::Shared(Arc::new(election::zookeeper(cluster).await));
    Box::pin(IdentityRecords::new(objects.clone(), oracle).read()).await.unwrap_or_default()
}

/// Opens the database, and restarts or ends the process if the database ever diverges from it.
pub fn open(
    url: PostgresUrl,
    has_standbys: bool,
    watched: &Fitness,
    tasks: &Tasks,
) -> Result<PostgresStore> {
    let store = PostgresStore::open_to_lead(url)?;
    watched.follow(store.control());
    let supervisor = Supervisor(store.control());
    tasks.spawn("database supervision", async move {
        if supervisor.0.diverged().await == Divergence::Superseded && !has_standbys {
            // After a restart, the two servers would take the database from each other forever.
            tracing::error!("stopping: name servers that share a database need --oracle");
            std::process::exit(1);
        }
        // A new process image keeps no cached row, promise or lease of the old history.
        tracing::error!("this name server restarts to reload the metadata");
        election::restart();
    });
    Ok(store)
}

/// Is dropped when the tasks shut down, and then limits the wait for the last flush.
struct Supervisor(PostgresControl);

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.0.close_after(DRAIN);
    }
}
