//! The life of a name server with `--oracle`: standing by, leading, and handing over.

use super::fitness::Fitness;
use super::{Standby, address, signals};
use crate::app::cli::Options;
use crate::auth::{StandbyMembers, failover, machine, requirement};
use crate::clock::{Clock, SystemClock};
use crate::coordination::{Key, LeaderLease, Oracle};
use crate::nameserver::NameServer;
use crate::storage::datadir::DataDir;
use crate::tasks::Tasks;
use anyhow::Result;
use dfs_core::{Code, FsError};
use dfs_oracle::ZooKeeper;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::future::pending;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The interval between attempts to reach ZooKeeper, and between checks for a handover.
const PAUSE: Duration = Duration::from_secs(1);
/// The interval at which a standby refreshes its copy of a member list that is in the metadata.
const REFRESH: Duration = Duration::from_secs(5);
/// A leader hands over after so many checks in a row at which only a standby was able to lead.
/// By then a standby has noticed an outage that concerns both.
const HANDOVER_CHECKS: usize = 5;
/// A stopping leader waits this long for its last flush, and otherwise lets its session expire.
const LAST_FLUSH: Duration = Duration::from_secs(2);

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

/// The leader's coordination service, and with ZooKeeper its term of office.
pub struct Leadership {
    pub oracle: Oracle,
    pub term: Option<Term>,
}

/// The leadership in ZooKeeper. The process restarts when it is lost.
pub struct Term {
    pub lease: Arc<LeaderLease>,
    zookeeper: Arc<ZooKeeper>,
    renewal: JoinHandle<()>,
}

impl Term {
    fn begin(
        zookeeper: Arc<ZooKeeper>,
        lease: LeaderLease,
        fitness: Fitness,
        tasks: &Tasks,
    ) -> Term {
        let lease = Arc::new(lease);
        let (held, session) = (lease.clone(), zookeeper.clone());
        let renewal = tasks.spawn("leadership", async move {
            tokio::select! {
                () = held.lost() => {}
                cause = Box::pin(until_handover_due(&session, &fitness)) => {
                    tracing::error!(cause, "this name server hands over to a standby");
                    resign(&held, &session).await;
                }
            }
            step_down();
        });
        Term { lease, zookeeper, renewal }
    }

    /// Whether a standby can take over now.
    pub async fn has_successor(&self) -> bool {
        self.zookeeper.has_ready_standby().await.unwrap_or(false)
    }

    /// Makes the last commits durable and gives up the leadership, before the process exits.
    pub async fn end(self, server: &NameServer) {
        self.renewal.abort();
        self.lease.end();
        if timeout(LAST_FLUSH, server.flush()).await == Ok(Ok(())) {
            resign(&self.lease, &self.zookeeper).await;
        }
    }
}

async fn resign(lease: &LeaderLease, zookeeper: &ZooKeeper) {
    lease.end();
    if let Err(error) = Box::pin(zookeeper.resign()).await {
        tracing::warn!(%error, "a standby takes over only when this server's session expires");
    }
}

/// Returns the cause once this server is unable to lead and a standby is able to.
async fn until_handover_due(zookeeper: &ZooKeeper, fitness: &Fitness) -> &'static str {
    let mut checks = 0;
    loop {
        sleep(PAUSE).await;
        match fitness.obstacle() {
            Some(cause) if zookeeper.has_ready_standby().await == Ok(true) => {
                checks += 1;
                if checks == HANDOVER_CHECKS {
                    return cause;
                }
            }
            _ => checks = 0,
        }
    }
}

/// The ZooKeeper session in which this server stands for election.
#[derive(Default)]
pub struct Candidacy(Mutex<Weak<ZooKeeper>>);

impl Candidacy {
    /// Stops counting as a standby now. The session of a stopped process lasts some seconds more.
    pub async fn withdraw(&self) {
        let Some(zookeeper) = self.0.lock().upgrade() else { return };
        if timeout(PAUSE, Box::pin(zookeeper.withdraw_standby())).await != Ok(Ok(())) {
            tracing::warn!("this server counts as a standby until its ZooKeeper session expires");
        }
    }
}

/// Waits until this name server is the leader. Returns immediately without `--oracle`.
pub async fn lead(
    options: &Options,
    data: &Arc<DataDir>,
    standby: &Standby,
    fitness: &Fitness,
    candidacy: &Candidacy,
    tasks: &Tasks,
) -> Result<Leadership> {
    let checks = Box::pin(fitness.keep_checking(options, data));
    tokio::select! {
        biased;
        never = checks, if options.cluster.oracle.is_some() => match never {},
        led = Box::pin(win_election(options, data, standby, fitness, candidacy, tasks)) => led,
    }
}

async fn win_election(
    options: &Options,
    data: &DataDir,
    standby: &Standby,
    fitness: &Fitness,
    candidacy: &Candidacy,
    tasks: &Tasks,
) -> Result<Leadership> {
    if data.security().is_dir() {
        failover::record_oracle(data.path(), options.cluster.oracle.as_deref())?;
    }
    let Some(cluster) = &options.cluster.oracle else {
        return Ok(Leadership { oracle: Oracle::Alone(data.path().into()), term: None });
    };
    let (service, clock) = (address(options), Arc::new(SystemClock));
    anyhow::ensure!(!service.is_empty(), "a name server must listen on HOST:PORT");
    let (following, host) = (StandbyMembers::of(data)?, machine::host());
    let stands_by = |leader: &str| {
        // The node of a killed process lasts until its session expires.
        if leader == service {
            println!("dfs-server stands by on {service} until its previous session expires");
            tracing::info!("waiting for the ZooKeeper session of the previous process to expire");
        } else {
            println!("dfs-server stands by on {service}, {leader} leads");
            tracing::info!(leader, "standing by for the leader");
        }
        standby.follows(Some(leader).filter(|leader| *leader != service));
        super::notify(super::NotifyState::Ready);
    };
    loop {
        Box::pin(listed_while(options, fitness.until(true))).await;
        let zookeeper = Arc::new(zookeeper(cluster).await);
        *candidacy.0.lock() = Arc::downgrade(&zookeeper);
        let key = fitness.standby_store().and_then(|store| store.cookie_key());
        if let Err(error) = Box::pin(authenticate(&zookeeper, data.path(), key)).await {
            tracing::warn!(%error, "cannot log in to ZooKeeper");
            sleep(PAUSE).await;
            continue;
        }
        Box::pin(record_address(&zookeeper, &service)).await;
        let led = tokio::select! {
            led = zookeeper.lead(&service, &host, stands_by) => led,
            // Ending the session withdraws the candidacy and the announcement.
            () = fitness.until(false) => Err(FsError::new(Code::Unavailable, "unable to lead")),
            never = Box::pin(announce(&zookeeper, &service, standby, fitness)) => match never {},
            leader = Box::pin(follow(&zookeeper, &service, following.as_ref())) => anyhow::bail!(
                "the leader {leader} has another CA than {}, so no client would trust this name \
                 server: invite it with `dfs-server invite NAME --name-server` and an empty \
                 directory, or stop the leader to replace the CA",
                data.security().display()
            ),
            leader = authenticating_leader(&zookeeper, &service), if following.is_none() => {
                let subject = format!("the leader {leader}");
                return Err(requirement::refusal(&subject, data.path()).into());
            }
        };
        standby.follows(None);
        standby.set_ready(false);
        let asked = clock.now();
        let confirmed = async {
            led?;
            zookeeper.withdraw_standby().await?;
            zookeeper.leads().await
        };
        match Box::pin(confirmed).await {
            Ok(true) => {
                let lease = LeaderLease::new(zookeeper.clone(), clock, asked);
                let term = Some(Term::begin(zookeeper.clone(), lease, fitness.clone(), tasks));
                return Ok(Leadership { oracle: Oracle::Shared(zookeeper), term });
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "restarting the election with a new session"),
        }
        drop(zookeeper);
        sleep(PAUSE).await;
    }
}

/// With authentication, logs in to ZooKeeper with two secrets: the key of the CA, and that of the
/// file system if there is one. Either is enough, so the path outlives the loss of the other.
async fn authenticate(
    zookeeper: &ZooKeeper,
    data: &Path,
    key: Option<[u8; 16]>,
) -> dfs_core::Result<()> {
    let Some(authority) = failover::authority_key(data) else { return Ok(()) };
    for secret in [Some(authority), key.map(Vec::from)].into_iter().flatten() {
        Box::pin(zookeeper.authenticate(&secret)).await?;
    }
    Ok(())
}

/// With authentication, closes the path to all who have neither secret of this leader.
pub async fn protect_path(leading: &Leadership, server: &NameServer, data: &DataDir) -> Result<()> {
    if let Oracle::Shared(zookeeper) = &leading.oracle
        && data.is_secured()?
    {
        authenticate(zookeeper, data.path(), Some(server.cookie_key())).await?;
        zookeeper.restrict().await?;
    }
    Ok(())
}

/// Adds this server to the name servers that a login covers and that health names. A standby
/// repeats this, because another one may overwrite the list.
async fn record_address(zookeeper: &Arc<ZooKeeper>, own: &str) {
    let oracle = Oracle::Shared(zookeeper.clone());
    let recorded = async {
        let mut servers = oracle.stores(Key::NameServers).await?;
        match servers.insert(own.to_owned()) {
            true => oracle.set_stores(Key::NameServers, &servers).await,
            false => Ok(()),
        }
    };
    if let Err(error) = recorded.await {
        tracing::debug!(%error, "cannot record the address of this name server");
    }
}

/// Keeps the clients informed of all name servers, so that they can follow a failover.
pub(super) async fn announce_name_servers(oracle: Oracle, server: Arc<NameServer>) {
    loop {
        match Box::pin(oracle.stores(Key::NameServers)).await {
            Ok(all) if all.len() > 1 => server.sessions.announce_name_servers(Vec::from_iter(all)),
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "cannot read the addresses of the name servers"),
        }
        sleep(PAUSE).await;
    }
}

/// Awaits `wait`. If that takes long, this server is listed meanwhile, so that health names it as a
/// standby that is not ready.
pub(super) async fn listed_while<T>(options: &Options, wait: impl Future<Output = T>) -> T {
    let list = async {
        if let Some(cluster) = &options.cluster.oracle {
            sleep(REFRESH).await;
            let zookeeper = Arc::new(zookeeper(cluster).await);
            match authenticate(&zookeeper, &options.data, None).await {
                Ok(()) => record_address(&zookeeper, &address(options)).await,
                Err(error) => tracing::warn!(%error, "cannot log in to ZooKeeper"),
            }
        }
        pending::<Infallible>().await
    };
    tokio::select! {
        done = wait => done,
        never = Box::pin(list) => match never {},
    }
}

/// Announces that this standby can take over, also after another one that did so has gone.
async fn announce(
    zookeeper: &Arc<ZooKeeper>,
    own: &str,
    standby: &Standby,
    fitness: &Fitness,
) -> Infallible {
    loop {
        let mut is_ready = false;
        if zookeeper.leader().await.is_ok_and(|leader| leader.is_some_and(|it| it != own)) {
            let announced = match fitness.has_passed() {
                true => zookeeper.announce_standby().await.map(|()| true),
                false => zookeeper.withdraw_standby().await.map(|()| false),
            };
            match announced {
                Ok(announced) => is_ready = announced,
                Err(error) => tracing::debug!(%error, "cannot announce this standby"),
            }
            record_address(zookeeper, own).await;
        }
        standby.set_ready(is_ready);
        sleep(PAUSE).await;
    }
}

/// Keeps the copy of the member list current. A takeover depends on it only while the leader is of
/// an earlier release. Returns the address of a leader that has another CA.
async fn follow(zookeeper: &ZooKeeper, own: &str, following: Option<&StandbyMembers>) -> String {
    let Some(following) = following else { return pending().await };
    loop {
        let mut pause = PAUSE;
        if let Ok(Some(leader)) = zookeeper.leader().await
            && leader != own
        {
            match following.refresh(&leader).await {
                Ok(true) => pause = REFRESH,
                Ok(false) => {}
                Err(error) => {
                    if following.distrusts(&leader).await
                        && Box::pin(requirement::is_enforced_by(&leader)).await == Some(true)
                    {
                        return leader;
                    }
                    tracing::warn!(%error, leader, "cannot fetch the member list from the leader");
                }
            }
        }
        sleep(pause).await;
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
    signals::exit_on_stop();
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
