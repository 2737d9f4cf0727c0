//! The process roles of a cluster: file store and leading name server.

use super::connections::{Listeners, WorkerPool};
use super::election::{Leadership, announce_name_servers};
use super::ports::Ports;
use super::{DRAIN, Signals, address, advertise, announce, ballast};
use crate::api::grpc::{ClusterState, StoreService};
use crate::api::http;
use crate::app::cli::{Options, Role};
use crate::auth::{Acceptor, Audit, Authenticator, Security, StoreIdentity, requirement};
use crate::clock::SystemClock;
use crate::cluster::{Cluster, Replicas};
use crate::metrics;
use crate::nameserver::NameServer;
use crate::nameserver::committer::CopyPolicy;
use crate::storage::datadir::DataDir;
use crate::storage::objects::ObjectStore;
use crate::storeserver::{FileStore, LeaderDiscovery, Peers, ReplicaIndex, Reporter};
use crate::tasks::Tasks;
use crate::timers::timers;
use anyhow::Result;
use dfs_oracle::{Access, LeaderLookup};
use dfs_proto::v1::StoreInfo;
use dfs_threads::Threads;
use std::sync::Arc;
use tokio::time::sleep;

/// Refuses settings with which this process cannot take part in its cluster.
pub fn check(options: &Options) -> Result<()> {
    let is_store = options.cluster.role == Role::Store;
    if options.cluster.oracle.is_some() {
        dfs_oracle::check_settings(if is_store { Access::Read } else { Access::Write })?;
    }
    if is_store && options.http.is_some() {
        tracing::warn!("--http-listen is ignored: a file store serves only --metrics-listen");
    }
    advertise::check(options)
}

/// Opens the file store of this process, which reports its replicas to the leader.
fn open_store(
    options: &Options,
    data: &DataDir,
    objects: ObjectStore,
    leaders: LeaderDiscovery,
    peers: Peers,
) -> Result<Arc<FileStore>> {
    let address = address(options);
    let (group, copies) = (options.cluster.group.clone(), ReplicaIndex::open(&data.copies())?);
    let info = StoreInfo { address: address.clone(), group, ..StoreInfo::default() };
    let reporter = Reporter::new(leaders, info, peers);
    let store = FileStore::new(address, objects, copies, reporter, Threads::Many);
    store.allow_abandon(options.abandon);
    if options.cluster.role == Role::Store || options.cluster.plan.is_shared {
        store.load_index()?;
        store.load_store_id(data.path())?;
    }
    Ok(store)
}

/// Runs a dedicated file store until a stop signal arrives.
pub async fn run_store(
    options: &Options,
    workers: &WorkerPool,
    data: &DataDir,
    objects: ObjectStore,
    signals: &mut Signals,
    tasks: &Tasks,
) -> Result<()> {
    anyhow::ensure!(!address(options).is_empty(), "a file store must listen on HOST:PORT");
    requirement::check_store(data, options.authentication)?;
    let ports = Ports::reserve(options)?;
    let leaders = match &options.cluster.oracle {
        Some(cluster) => LeaderDiscovery::Asked(LeaderLookup::new(cluster)),
        None => LeaderDiscovery::Listed(options.cluster.names.clone()),
    };
    let joined = match data.is_secured()? {
        true => Some(StoreIdentity::open(data, Audit::open(options.audit.clone())?)?),
        false => None,
    };
    let encrypted = joined.as_ref().map(|joined| joined.encrypted()).transpose()?;
    let store = open_store(options, data, objects, leaders, Peers::new(encrypted))?;
    let mut listeners = Listeners::default();
    let service = StoreService(store.clone());
    let routes = if joined.is_some() { service.guarded() } else { service.routes() };
    let acceptor = Acceptor::new(joined.clone().map(|joined| joined as Arc<dyn Authenticator>));
    if let Some(port) = ports.metrics {
        let store = store.clone();
        let router = http::metrics_router(move || store_metrics(store.clone()));
        listeners.spawn(http::serve(port.listen()?, router, None, listeners.stopped()));
    }
    for port in ports.rpc {
        workers.listen(&mut listeners, port, &acceptor, &routes)?;
    }
    if let Some(joined) = &joined {
        tasks.spawn("certificate renewal", keep_certified(joined.clone(), store.clone()));
    }
    tasks.spawn("file store", store.keep_reporting());
    ballast::adjust(&options.data);
    announce(options, joined.is_some());
    listeners.until_stopped(signals).await?;
    listeners.drain(DRAIN).await;
    Ok(())
}

async fn store_metrics(store: Arc<FileStore>) -> dfs_core::Result<String> {
    let (info, is_registered) = store.status().await?;
    Ok(metrics::store_text(&info, is_registered))
}

/// Renews the certificate of a file store whenever it is due.
async fn keep_certified(joined: Arc<StoreIdentity>, store: Arc<FileStore>) {
    loop {
        if let Some(names) = store.leader() {
            let renewed = joined.renew(&names).await;
            store.note_renewal(renewed.as_ref().err());
            match renewed {
                Ok(true) => tracing::info!("the certificate was renewed"),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "cannot renew the certificate"),
            }
        }
        sleep(timers().certificates()).await;
    }
}

fn has_own_store(options: &Options) -> bool {
    options.cluster.role == Role::All && options.bucket.is_none()
}

/// The operator's choice, for the second place that this deployment has.
pub fn copy_policy(options: &Options) -> CopyPolicy {
    let plan = options.cluster.plan;
    let has_second_place = options.bucket.is_some() || plan.is_shared && plan.replicas > 1;
    CopyPolicy { is_synchronous: options.copy.is_synchronous && has_second_place, ..options.copy }
}

/// The replica map that a leader starts with.
pub async fn replicas(options: &Options, leading: &Leadership) -> Result<Arc<Replicas>> {
    let (plan, has_own_store) = (options.cluster.plan, has_own_store(options));
    Ok(Replicas::open(plan, has_own_store, leading.oracle.clone(), Arc::new(SystemClock)).await?)
}

/// Starts the name server's cluster tasks; `None` if it does not listen on TCP.
pub async fn start_cluster(
    options: &Options,
    server: &Arc<NameServer>,
    data: &DataDir,
    security: Option<&Security>,
    leading: &Leadership,
    replicas: Arc<Replicas>,
    tasks: &Tasks,
) -> Result<Option<ClusterState>> {
    let address = address(options);
    if address.is_empty() {
        return Ok(None);
    }
    let peers = Peers::new(security.map(Security::encrypted).transpose()?);
    let cluster = Cluster::lead(server.clone(), replicas, address.clone(), peers.clone()).await?;
    let mut own = None;
    if has_own_store(options) {
        let leaders = LeaderDiscovery::Listed(vec![address]);
        let objects = server.objects.local().clone();
        let store = open_store(options, data, objects, leaders, peers)?;
        cluster.set_own_store(store.clone());
        tasks.spawn("file store", store.clone().keep_reporting());
        own = Some(store);
    }
    tasks.spawn("naming", cluster.clone().keep_naming());
    if cluster.is_shared() {
        // With a term of office, the disk is being checked already.
        if let Some(own) = own.as_ref().filter(|_| leading.term.is_none()) {
            let checks = own.objects.clone().run_disk_checks(Threads::Many, timers().disk_check());
            tasks.spawn("disk check", checks);
        }
        tasks.spawn("repair", cluster.clone().run_repair());
        tasks.spawn("metadata records", cluster.clone().keep_records());
        tasks.spawn("rebalancing", cluster.clone().keep_balanced());
    }
    if leading.term.is_some() && security.is_some() {
        let announcing = announce_name_servers(leading.oracle.clone(), server.clone());
        tasks.spawn("name server addresses", announcing);
    }
    let lead = leading.term.as_ref().map(|term| term.lease.clone());
    Ok(Some(ClusterState { cluster, keeper: own, lead }))
}
