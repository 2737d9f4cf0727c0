//! The process roles of a cluster: file store, standby name server and leader.

use super::connections::{WorkerPool, bind};
use super::{Signals, Standby, address, advertise, announce, ballast, drain, until_stopped};
use crate::api::grpc::{ClusterState, StoreService};
use crate::api::http;
use crate::app::cli::{Options, Role};
use crate::auth::{
    Acceptor, Audit, Authenticator, Security, StandbyMembers, StoreIdentity, machine, requirement,
};
use crate::clock::{Clock, SystemClock};
use crate::cluster::{Cluster, Replicas};
use crate::coordination::{LeaderLease, Oracle};
use crate::metrics;
use crate::nameserver::NameServer;
use crate::storage::datadir::DataDir;
use crate::storage::objects::ObjectStore;
use crate::storeserver::{FileStore, LeaderDiscovery, Peers, ReplicaIndex, Reporter};
use anyhow::Result;
use dfs_core::{Code, FsError};
use dfs_oracle::{Access, LeaderLookup, ZooKeeper};
use dfs_proto::v1::StoreInfo;
use dfs_threads::Threads;
use futures_util::FutureExt;
use std::convert::Infallible;
use std::future::pending;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The delay between attempts to reach ZooKeeper.
const PAUSE: Duration = Duration::from_secs(1);
/// The interval between a file store's certificate renewal checks. The first finds no name server
/// yet.
const LOOK: Duration = Duration::from_secs(60);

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
fn keeper(
    options: &Options,
    data: &DataDir,
    objects: ObjectStore,
    leaders: LeaderDiscovery,
    peers: Peers,
) -> Result<Arc<FileStore>> {
    let address = address(options);
    let (group, copies) = (options.cluster.group.clone(), ReplicaIndex::open(&data.copies())?);
    let store = StoreInfo { address: address.clone(), group, ..StoreInfo::default() };
    let reporter = Reporter::new(leaders, store, peers);
    let keeper = FileStore::new(address, objects, copies, reporter, Threads::Many);
    keeper.allow_abandon(options.abandon);
    if options.cluster.role == Role::Store || options.cluster.plan.is_shared {
        keeper.load_index()?;
        keeper.load_store_id(data.path())?;
    }
    Ok(keeper)
}

/// Runs a dedicated file store until a stop signal arrives.
pub async fn store(
    options: &Options,
    crew: &WorkerPool,
    data: &DataDir,
    objects: ObjectStore,
    signals: &mut Signals,
) -> Result<()> {
    anyhow::ensure!(!address(options).is_empty(), "a file store must listen on HOST:PORT");
    let leaders = match &options.cluster.oracle {
        Some(cluster) => LeaderDiscovery::Asked(LeaderLookup::new(cluster)),
        None => LeaderDiscovery::Listed(options.cluster.names.clone()),
    };
    let joined = match data.is_secured()? {
        true => Some(StoreIdentity::open(data, Audit::open(options.audit.clone())?)?),
        false => None,
    };
    let encrypted = joined.as_ref().map(|joined| joined.encrypted()).transpose()?;
    let keeper = keeper(options, data, objects, leaders, Peers::new(encrypted))?;
    let (mut tasks, (stop, stopped)) = (JoinSet::new(), watch::channel(false));
    let service = StoreService(keeper.clone());
    let routes = if joined.is_some() { service.guarded() } else { service.routes() };
    let acceptor = Acceptor::new(joined.clone().map(|joined| joined as Arc<dyn Authenticator>));
    if let Some(address) = options.metrics {
        let keeper = keeper.clone();
        let router = http::metrics_router(move || store_metrics(keeper.clone()));
        tasks.spawn(http::serve(bind(address).await?, router, None, stopped.clone()).map(Ok));
    }
    for listen in &options.listen {
        crew.listen(&mut tasks, listen, (&acceptor, &routes), &stopped).await?;
    }
    if let Some(joined) = &joined {
        tokio::spawn(keep_certified(joined.clone(), keeper.clone()));
    }
    tokio::spawn(keeper.keep_reporting());
    ballast::adjust(&options.data);
    announce(options, joined.is_some());
    until_stopped(&mut tasks, signals).await?;
    drain(stop, tasks).await;
    Ok(())
}

async fn store_metrics(keeper: Arc<FileStore>) -> dfs_core::Result<String> {
    let (store, is_registered) = keeper.status().await?;
    Ok(metrics::store_text(&store, is_registered))
}

/// Renews the certificate of a file store whenever it is due.
async fn keep_certified(joined: Arc<StoreIdentity>, keeper: Arc<FileStore>) {
    loop {
        if let Some(names) = keeper.leader() {
            match joined.renew(&names).await {
                Ok(true) => tracing::info!("the certificate was renewed"),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "cannot renew the certificate"),
            }
        }
        sleep(LOOK).await;
    }
}

/// Opens a session as soon as ZooKeeper is available.
pub async fn zookeeper(cluster: &str) -> ZooKeeper {
    let mut last = None;
    loop {
        match Box::pin(ZooKeeper::connect(cluster)).await {
            Ok(zookeeper) => return zookeeper,
            Err(error) if last.as_ref() != Some(&error) => {
                tracing::warn!(%error, "waiting for ZooKeeper at {cluster}");
                last = Some(error);
            }
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

/// The leader's coordination service and leadership lease.
pub struct Leadership {
    oracle: Oracle,
    lead: Option<Arc<LeaderLease>>,
}

/// Waits until this name server is the leader. Returns immediately without `--oracle`.
pub async fn lead(options: &Options, data: &DataDir, standby: &Standby) -> Result<Leadership> {
    let Some(cluster) = &options.cluster.oracle else {
        return Ok(Leadership { oracle: Oracle::Alone(data.path().into()), lead: None });
    };
    let (service, clock) = (address(options), Arc::new(SystemClock));
    anyhow::ensure!(!service.is_empty(), "a name server must listen on HOST:PORT");
    let (following, host) = (StandbyMembers::of(data)?, machine::host());
    let stands_by = |leader: &str| {
        println!("dfs-server stands by on {service}, {leader} leads");
        tracing::info!(leader, "standing by for the leader");
        standby.follows(Some(leader));
        super::ready();
    };
    loop {
        let zookeeper = Arc::new(zookeeper(cluster).await);
        let led = tokio::select! {
            led = zookeeper.lead(&service, &host, stands_by) => led,
            never = follow(&zookeeper, &service, following.as_ref()) => match never {},
            leader = authenticating_leader(&zookeeper, &service), if following.is_none() => {
                let subject = format!("the leader {leader}");
                return Err(requirement::refusal(&subject, data.path()).into());
            }
        };
        standby.follows(None);
        let asked = clock.now();
        match led {
            Ok(()) if zookeeper.leads().await.unwrap_or(false) => {
                let lead = Arc::new(LeaderLease::new(zookeeper.clone(), clock, asked));
                let watched = lead.clone();
                tokio::spawn(async move {
                    watched.lost().await;
                    step_down();
                });
                return Ok(Leadership { oracle: Oracle::Shared(zookeeper), lead: Some(lead) });
            }
            Ok(()) => {}
            Err(error) => tracing::warn!(%error, "restarting the election with a new session"),
        }
        sleep(PAUSE).await;
    }
}

/// Keeps a copy of the leader's member list.
async fn follow(
    zookeeper: &ZooKeeper,
    own: &str,
    following: Option<&StandbyMembers>,
) -> Infallible {
    let Some(following) = following else { return pending().await };
    loop {
        if let Ok(Some(leader)) = zookeeper.leader().await
            && leader != own
            && let Err(error) = following.follow(&leader).await
        {
            tracing::warn!(%error, leader, "cannot fetch the member list from the leader");
        }
        sleep(PAUSE).await;
    }
}

/// Returns the address of the leader as soon as it is one that requires authentication.
async fn authenticating_leader(zookeeper: &ZooKeeper, own: &str) -> String {
    let mut open_leader = None;
    loop {
        if let Ok(Some(leader)) = zookeeper.leader().await
            && leader != own
            && open_leader.as_ref() != Some(&leader)
        {
            match Box::pin(requirement::is_enforced_by(&leader)).await {
                Some(true) => return leader,
                Some(false) => open_leader = Some(leader),
                None => {}
            }
        }
        sleep(PAUSE).await;
    }
}

/// Restarts this process as a standby. Requests in flight get no reply.
fn step_down() {
    tracing::error!("this name server lost the leadership and restarts as a standby");
    restart();
}

/// Replaces this process with a new one that has the same arguments.
pub fn restart() -> ! {
    let program = std::env::current_exe().unwrap_or_else(|_| "dfs-server".into());
    // Linux adds this to the path of a program that an upgrade has replaced.
    let replaced = program.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    let program = replaced.map_or(program.as_path(), Path::new);
    let error = Command::new(program).args(std::env::args_os().skip(1)).exec();
    tracing::error!(%error, "cannot restart {}", program.display());
    std::process::exit(1);
}

/// Restarts as a standby if a new leader could not start because a dependency went away.
pub fn restart_after_outage(options: &Options, error: &anyhow::Error) {
    let code = error.downcast_ref::<FsError>().map(|error| error.code);
    if options.cluster.oracle.is_some() && code == Some(Code::Unavailable) {
        tracing::warn!(%error, "cannot start as the leader");
        std::thread::park_timeout(PAUSE);
        step_down();
    }
}

/// The replica map that a leader starts with.
pub async fn replicas(options: &Options, leading: &Leadership) -> Result<Arc<Replicas>> {
    let (plan, has_own_store) = (options.cluster.plan, options.cluster.role == Role::All);
    Ok(Replicas::open(plan, has_own_store, leading.oracle.clone(), Arc::new(SystemClock)).await?)
}

/// Starts the name server's cluster tasks; `None` if it does not listen on TCP.
pub async fn sharing(
    options: &Options,
    server: &Arc<NameServer>,
    data: &DataDir,
    security: Option<&Security>,
    Leadership { lead, .. }: Leadership,
    replicas: Arc<Replicas>,
) -> Result<Option<ClusterState>> {
    let address = address(options);
    if address.is_empty() {
        anyhow::ensure!(
            !options.cluster.plan.is_shared,
            "file stores need a name server at HOST:PORT"
        );
        return Ok(None);
    }
    let peers = Peers::new(security.map(Security::encrypted).transpose()?);
    let cluster = Cluster::lead(server.clone(), replicas, address.clone(), peers.clone()).await?;
    let mut own = None;
    if options.cluster.role == Role::All {
        let leaders = LeaderDiscovery::Listed(vec![address]);
        let objects = server.objects.local().clone();
        let keeper = keeper(options, data, objects, leaders, peers)?;
        cluster.has(keeper.clone());
        tokio::spawn(keeper.clone().keep_reporting());
        own = Some(keeper);
    }
    tokio::spawn(cluster.clone().keep_naming());
    if cluster.is_shared() {
        tokio::spawn(cluster.clone().keep());
        tokio::spawn(cluster.clone().keep_records());
        tokio::spawn(cluster.clone().keep_balanced());
    }
    Ok(Some(ClusterState { cluster, keeper: own, lead }))
}
