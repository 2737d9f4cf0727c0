//! The processes of a cluster, assembled as `dfs-server` does for `--role name` and `--role store`.

use super::Orders;
use super::election::{Coordinator, Term};
use crate::invariants::LiveProcesses;
use crate::network::{self, Endpoint, address};
use crate::{machine, server};
use dfs_client::config::Dialer;
use dfs_core::Code;
use dfs_proto::call::answer;
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_proto::v1::{DrainReq, StoreInfo};
use dfs_server::api::grpc::{ClusterState, StoreService};
use dfs_server::clock::{Clock, SystemClock};
use dfs_server::cluster::{Cluster, Plan, Replicas, storage};
use dfs_server::coordination::{LeaderLease, Oracle};
use dfs_server::gc::{Collector, QUARANTINE_RETENTION};
use dfs_server::identity::IdentityRecords;
use dfs_server::nameserver::committer::CopyPolicy;
use dfs_server::nameserver::{NameServer, Settings};
use dfs_server::storage::metadata::MemoryStore;
use dfs_server::storage::objects::Objects;
use dfs_server::storeserver::{FileStore, LeaderDiscovery, Peers, ReplicaIndex, Reporter};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub const NAME_SERVERS: [&str; 2] = ["name1", "name2"];
/// Interval between the attempts of a standby to take over.
const CAMPAIGN: Duration = Duration::from_millis(200);

/// The operator repeats a command that has no reply after this time.
const REPLY: Duration = Duration::from_secs(2);

/// What the processes share, and what outlives them.
pub struct Site {
    /// Has one directory per machine.
    pub work_dir: PathBuf,
    pub plan: Plan,
    pub coordinator: Coordinator,
    pub database: RefCell<Arc<MemoryStore>>,
    pub running: Rc<LiveProcesses>,
    /// Name servers that lost the leadership, and restart as standbys.
    pub deposed: RefCell<BTreeSet<String>>,
}

fn peers() -> Peers {
    Peers::over(|endpoint, address| {
        let address = address.to_owned();
        network::channel(endpoint, move || network::dial(&address))
    })
}

/// A name server: a standby until it wins the election.
pub async fn name_server(site: Rc<Site>, name: String) -> turmoil::Result {
    let term = loop {
        match site.coordinator.campaign(&name) {
            Some(term) => break term,
            None => tokio::time::sleep(CAMPAIGN).await,
        }
    };
    lead(site, name, term).await
}

async fn lead(site: Rc<Site>, name: String, term: Term) -> turmoil::Result {
    let clock = Arc::new(SystemClock);
    let leads = move || Box::pin(std::future::ready(term.renew())) as _;
    let lead = Arc::new(LeaderLease::checked_by(Box::new(leads), clock.clone(), clock.now()));
    let (watched, its_site, its_name) = (lead.clone(), site.clone(), name.clone());
    tokio::task::spawn_local(async move {
        watched.lost().await;
        its_site.deposed.borrow_mut().insert(its_name);
    });
    let (disk, oracle) = (site.work_dir.join(&name), site.work_dir.join("coordinator"));
    std::fs::create_dir_all(&oracle)?;
    let replicas = Replicas::open(site.plan, false, Oracle::Alone(oracle), clock.clone()).await?;
    let local = server::open_objects(&disk)?;
    let witnesses = IdentityRecords::new(local.clone(), replicas.oracle().clone());
    let recorded = witnesses.read().await?;
    let database = site.database.borrow().clone();
    let rolled_back = recorded.verify(&*database, None)?;
    let objects = Objects::new(local, Some(replicas.clone()), machine::THREADS);
    let settings = Settings { followed: true, ..server::settings() };
    let server = NameServer::start_with(database, objects, clock, settings)?;
    site.running.serves(&server);
    server.activity.copy.set_policy(CopyPolicy { is_synchronous: true, ..CopyPolicy::default() });
    dfs_threads::spawn(server.clone().run_timers());
    if let Some(reason) = rolled_back {
        server.history.suspend_deletion(&reason).await?;
    }
    let cluster = Cluster::lead(server.clone(), replicas, address(&name), peers()).await?;
    dfs_threads::spawn(cluster.clone().run_repair());
    dfs_threads::spawn(cluster.clone().keep_records());
    dfs_threads::spawn(cluster.clone().keep_balanced());
    let storage = storage(&server, Some(&cluster));
    let collector = Collector::new(server.clone(), storage, Some(witnesses), QUARANTINE_RETENTION);
    server::serve(server, collector, Some(ClusterState { cluster, keeper: None, lead: Some(lead) }))
        .await
}

/// A file store.
pub async fn file_store(site: Rc<Site>, name: String) -> turmoil::Result {
    let disk = site.work_dir.join(&name);
    let objects = server::open_objects(&disk)?;
    let copies = ReplicaIndex::open(&disk.join("data/copies.db"))?;
    let leaders = LeaderDiscovery::Listed(NAME_SERVERS.map(address).into());
    let info = StoreInfo { address: address(&name), ..StoreInfo::default() };
    let reporter = Reporter::new(leaders, info, peers());
    // Faults then also strike while a store serves and its list is incomplete.
    reporter.set_part_len(std::num::NonZeroUsize::MIN);
    let keeper = FileStore::new(address(&name), objects, copies, reporter, machine::THREADS);
    keeper.load_index()?;
    dfs_threads::spawn(keeper.clone().keep_reporting());
    network::serve(StoreService(keeper).routes()).await
}

/// Sends each order until a leader accepts or refuses it.
pub async fn operator(leader: Dialer, orders: Orders) -> turmoil::Result {
    loop {
        tokio::time::sleep(CAMPAIGN).await;
        let Some((store, undo)) = orders.borrow().front().cloned() else { continue };
        let leader = leader.clone();
        let channel = network::channel(Endpoint::from_static("http://dfs"), move || (leader.0)());
        let reply =
            answer(REPLY, NameServerClient::new(channel).drain(DrainReq { store, undo })).await;
        let is_transient =
            |code| matches!(code, Code::Unavailable | Code::StaleLeader | Code::Grace(_));
        if !reply.is_err_and(|error| is_transient(error.code)) {
            orders.borrow_mut().pop_front();
        }
    }
}
