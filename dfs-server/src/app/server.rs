//! The server process: opens the data directory, starts the name server with its embedded file
//! store, listens, and drains on shutdown. `roles` has what differs between cluster roles.

mod admission;
mod advertise;
mod ballast;
mod connections;
mod database;
mod election;
mod fitness;
mod roles;
mod signals;
mod standby;

use admission::Admission;
pub use connections::grpc;

use advertise::{address, reached};
use connections::{WorkerPool, bind};
use election::Term;
use fitness::Fitness;
use signals::Signals;
use standby::Standby;

use crate::api::grpc::{ClusterState, Services};
use crate::api::http::{self, Encrypted, Http};
use crate::app::cli::{Cluster, Listen, Options, Role};
use crate::auth::{
    Acceptor, Authenticator, Security, TlsFiles, check_directory, enrollment, requirement,
};
use crate::clock::SystemClock;
use crate::gc::Collector;
use crate::maintenance::import;
use crate::maintenance::moving;
use crate::metrics::Metrics;
use crate::nameserver::{NameServer, Settings};
use crate::storage::datadir::DataDir;
use crate::storage::metadata::number_names::AUTHENTICATION_REQUIRED;
use crate::storage::metadata::{self, Batch, Durability, MetaStore, Recent};
use crate::storage::objects::{self, ObjectStore, Objects};
use anyhow::Result;
use dfs_threads::Threads;
use futures_util::FutureExt;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Smallest reserve in bytes, for small disks.
const RESERVE_MIN: u64 = 4 << 20;
/// The reserve is at most the disk size divided by this.
const RESERVE_PART: u64 = 20;
/// The extension of the service manager's start timeout, requested every half of this time.
const START_TERM: Duration = Duration::from_secs(60);
/// A stopping server waits this long for calls to end.
const DRAIN: Duration = Duration::from_secs(5);
/// The same if a standby takes over, which then gets the calls that are left.
const HANDOVER_DRAIN: Duration = Duration::from_millis(100);

/// A name server that is ready to serve.
struct Started {
    server: Arc<NameServer>,
    security: Option<Arc<Security>>,
    sharing: Option<ClusterState>,
    collector: Arc<Collector>,
    term: Option<Term>,
}

/// Serves until a stop signal arrives.
pub fn run(options: &Options) -> Result<()> {
    let options = &roles::joined(options)?;
    let (runtime, threads) = database::runtime(options)?;
    let mut signals = runtime.block_on(async { Signals::install() })?;
    roles::check(options)?;
    ballast::make_room_to_start(&options.data);
    let data = Arc::new(DataDir::open(&options.data)?);
    let (objects, reserve) = open_objects(&data)?;
    runtime.spawn(ballast::keep_adjusting(options.data.clone()));
    let crew = WorkerPool::start(runtime.handle(), threads)?;
    if options.cluster.role == Role::Store {
        runtime.block_on(roles::store(options, &crew, &data, objects, &mut signals))?;
        crew.end();
        runtime.shutdown_timeout(DRAIN);
        tracing::info!("stopped");
        return Ok(());
    }
    let started = runtime.block_on(async {
        tokio::select! {
            started = Box::pin(start(options, &data, objects, reserve)) => Some(started),
            () = signals.stop() => None,
        }
    });
    let Some(started) = started else {
        // The start may be waiting for the database. Ending it here is as safe as a crash.
        runtime.shutdown_background();
        tracing::info!("stopped");
        return Ok(());
    };
    let started = started.inspect_err(|error| election::restart_after_outage(options, error))?;
    let server = started.server.clone();
    runtime.block_on(serve(options, &crew, started, &mut signals))?;
    crew.end();
    runtime.shutdown_timeout(DRAIN);
    // Tasks that hold the server end with the runtime; the last batch is flushed here.
    server.finish();
    drop(data);
    tracing::info!("stopped");
    Ok(())
}

/// Waits for the leadership and the metadata, and starts the name server.
async fn start(
    options: &Options,
    data: &Arc<DataDir>,
    objects: ObjectStore,
    reserve: u64,
) -> Result<Started> {
    let standby = Standby::start(options).await?;
    let mut fitness = database::wait_until_available(options, &objects).await?;
    // Only now: a name server that has lost its keys must not replace the CA of its cluster.
    if options.secure && !data.is_secured()? {
        enrollment::secure(data)?;
    }
    if options.cluster.oracle.is_some() {
        fitness.check_disk(&objects);
    }
    let leading = Box::pin(election::lead(options, data, &standby, &fitness)).await?;
    let settings = Settings {
        durability: options.durability,
        root_squash: options.root_squash,
        // Object writes stop first, so that the metadata changes that free space still fit.
        reserve_bytes: reserve / 2,
        threads: Threads::Many,
        root: options.root,
        lock_pool: options.lock_pool,
        followed: options.cluster.metadata.is_some(),
    };
    let replicas = roles::replicas(options, &leading).await?;
    let admission = Admission::begin(options, data, &objects, &replicas).await?;
    let replicated = replicas.is_shared().then(|| replicas.clone() as _);
    let objects = Objects::new(objects, replicated, settings.threads);
    let (cluster, dir) = (options.cluster.clone(), data.clone());
    let checks = admission.clone();
    // This can take long, and the ZooKeeper session ends unless the runtime keeps running.
    let opened = tokio::task::spawn_blocking(move || {
        open((&cluster, &fitness), &dir, &checks, objects, settings)
    });
    let server = extend_start(opened).await??;
    tokio::spawn(server.clone().run_timers());
    admission.apply(&server).await?;
    record_authentication(&server, data).await?;
    if options.history {
        server.timeline.enable_if_new().await?;
    }
    take_in(options, &server, data).await?;
    let security = security(options, &server, data).await?;
    let sharing =
        roles::sharing(options, &server, data, security.as_deref(), &leading, replicas).await?;
    let cluster = sharing.as_ref().map(|sharing| &sharing.cluster);
    let collector = admission.collector(options, &server, cluster).await?;
    standby.end().await;
    Ok(Started { server, security, sharing, collector, term: leading.term })
}

/// Opens the metadata, in PostgreSQL or in the data directory, and starts the name server on it.
fn open(
    (cluster, fitness): (&Cluster, &Fitness),
    data: &DataDir,
    admission: &Admission,
    objects: Objects,
    settings: Settings,
) -> Result<Arc<NameServer>> {
    let store: Arc<dyn MetaStore> = match &cluster.metadata {
        None => Arc::new(metadata::open(&data.meta_db())?),
        Some(url) => Arc::new(Recent::new(database::open(url, cluster.oracle.is_some(), fitness)?)),
    };
    moving::check_not_moved(&*store)?;
    requirement::check(&*store, data.path())?;
    admission.verify(&*store, &objects)?;
    let server = NameServer::start_with(store, objects, Arc::new(SystemClock), settings)?;
    server.remember_delegations(&data.delegations())?;
    Ok(server)
}

/// Opens the object store, and also returns the bytes that it keeps in reserve.
fn open_objects(data: &DataDir) -> Result<(ObjectStore, u64)> {
    let reserve = (data.space()?.total / RESERVE_PART).clamp(RESERVE_MIN, objects::RESERVE);
    // Objects are flushed in every mode (docs/internals/design/durability.md).
    let durability = Durability::Strict;
    let (objects, repaired) =
        ObjectStore::open(&data.objects(), objects::Options { durability, reserve })?;
    tracing::info!(?repaired, reserve_bytes = reserve, "file store is open");
    Ok((objects, reserve))
}

/// Runs `--import` before serving starts.
async fn take_in(options: &Options, server: &Arc<NameServer>, data: &DataDir) -> Result<()> {
    Ok(extend_start(Box::pin(import::run(server, data, options.import.as_deref()))).await?)
}

/// Awaits a step of the start that can take longer than a service manager would wait.
async fn extend_start<T>(step: impl Future<Output = T>) -> T {
    let mut step = pin!(step);
    loop {
        match tokio::time::timeout(START_TERM / 2, step.as_mut()).await {
            Ok(done) => return done,
            // Keep the service manager from assuming a hang. Without one, this does nothing.
            Err(_) => {
                let term = START_TERM.as_micros() as u32;
                let _ = sd_notify::notify(&[sd_notify::NotifyState::ExtendTimeoutUsec(term)]);
            }
        }
    }
}

/// Records durably in the metadata that authentication is required, if it is.
async fn record_authentication(server: &NameServer, data: &DataDir) -> Result<()> {
    if data.is_secured()? && !requirement::is_recorded(&*server.store)? {
        let numbers = [(AUTHENTICATION_REQUIRED.into(), 1)].into();
        Box::pin(server.commit_rows(Batch { numbers, ..Batch::default() })).await?;
    }
    Ok(())
}

/// Opens the CA and the member list; `None` if authentication is disabled.
async fn security(
    options: &Options,
    server: &Arc<NameServer>,
    data: &DataDir,
) -> Result<Option<Arc<Security>>> {
    let path = data.path().display();
    if !data.is_secured()? {
        anyhow::ensure!(
            options.audit.is_none() && options.given == TlsFiles::default(),
            "--audit, --tls-cert and --client-ca require authentication, which is disabled: \
             enable it with `dfs-server secure --data {path}`"
        );
        return Ok(None);
    }
    let folder = check_directory(data)?;
    let (address, audit) = (address(options), options.audit.clone());
    let security = Security::open(server.clone(), &folder, &address, &options.given, audit)?;
    let (merging, rows, runtime) = (security.clone(), server.clone(), Handle::current());
    tokio::task::spawn_blocking(move || merging.store_members_in(rows, runtime)).await??;
    Ok(Some(security))
}

async fn serve(
    options: &Options,
    crew: &WorkerPool,
    Started { server, security, sharing, collector, term }: Started,
    signals: &mut Signals,
) -> Result<()> {
    let metrics = Arc::new(Metrics::new().with_collector(collector.clone()));
    let (stop, stopped) = watch::channel(false);
    let mut services =
        Services::new(server.clone(), metrics.clone(), collector.clone(), stopped.clone());
    let cluster = sharing.as_ref().map(|sharing| sharing.cluster.clone());
    if let Some(sharing) = sharing {
        services = services.with_stores(sharing);
    }
    let acceptor =
        Acceptor::new(security.clone().map(|security| security as Arc<dyn Authenticator>));
    let routes = match &security {
        Some(security) => {
            security.watch()?;
            services.clone().secured(security.clone()).guarded()
        }
        None => services.routes(),
    };
    let mut tasks = JoinSet::new();
    let paths = services.paths().clone();
    let http = Http::new(paths, metrics, options.http_user.clone(), stopped.clone());
    let http =
        http.secured(security.clone()).of_cluster(cluster).with_monitor(services.monitor.clone());
    let http = http.with_collector(collector.clone()).behind(options.http_public_url.clone());
    if let Some(address) = options.metrics {
        let (listener, router) = (bind(address).await?, http.clone().counters());
        tasks.spawn(http::serve(listener, router, None, stopped.clone()).map(Ok));
    }
    if let Some(address) = options.http {
        let listener = bind(address).await?;
        let address = listener.local_addr()?;
        let encrypted = page(options, address, security.as_ref(), &acceptor)?;
        let served = http::serve(listener, http.router(address), encrypted, stopped.clone());
        tasks.spawn(served.map(Ok));
    }
    // Last, so that everything else is up once a client is served.
    for listen in &options.listen {
        if let (Some(security), Listen::Tcp(address)) = (&security, listen) {
            security.announce_owner(*address);
        }
        crew.listen(&mut tasks, listen, (&acceptor, &routes), &stopped).await?;
    }
    tokio::spawn(server.clone().run_compaction());
    tokio::spawn(server.timeline.clone().run());
    tokio::spawn(collector.run());
    ballast::adjust(&options.data);
    announce(options, security.is_some());
    until_stopped(&mut tasks, signals).await?;
    shut_down(&server, term, stop, tasks).await;
    Ok(())
}

/// Ends the service of a name server, and hands the leadership over.
async fn shut_down(
    server: &NameServer,
    term: Option<Term>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<Result<()>>,
) {
    election::note_stop();
    let has_successor = match &term {
        Some(term) => term.has_successor().await,
        None => false,
    };
    server.sessions.close_streams();
    drain(stop, tasks, if has_successor { HANDOVER_DRAIN } else { DRAIN }).await;
    if let Some(term) = term {
        Box::pin(term.end(server)).await;
    }
}

/// Logs the address of the console, and returns the TLS settings for a non-loopback address.
fn page(
    options: &Options,
    address: SocketAddr,
    security: Option<&Arc<Security>>,
    acceptor: &Acceptor,
) -> Result<Option<Encrypted>> {
    let Some(security) = security else {
        anyhow::ensure!(address.ip().is_loopback(), "remote HTTP requires authentication");
        tracing::info!("files and a page for browsers are at http://{address}/");
        if let Some(url) = &options.http_public_url {
            tracing::warn!(
                "authentication is disabled: anyone who can reach {url}/ acts as --http-user and \
                 may use the operator routes; see `dfs-server secure`"
            );
        }
        return Ok(None);
    };
    let (place, encrypted) = match address.ip().is_loopback() {
        true => (format!("http://{address}"), None),
        false => {
            let tls = security.for_browsers(address, &options.given)?;
            (
                format!("https://{}", reached(address)),
                Some(Encrypted { tls, door: acceptor.clone() }),
            )
        }
    };
    let place = options.http_public_url.as_ref().map_or(place, ToString::to_string);
    tracing::info!("`dfs-server token --admin` prints a link to the console at {place}/");
    security.note_page(&place)?;
    Ok(encrypted)
}

/// Serves until a stop signal arrives or a listener fails.
async fn until_stopped(tasks: &mut JoinSet<Result<()>>, signals: &mut Signals) -> Result<()> {
    tokio::select! {
        () = signals.stop() => {}
        Some(ended) = tasks.join_next() => ended??,
    }
    // Without a service manager, this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    Ok(())
}

/// Stops accepting calls and waits at most `limit` for those in flight.
async fn drain(stop: watch::Sender<bool>, mut tasks: JoinSet<Result<()>>, limit: Duration) {
    // Fails only if every task has already ended.
    let _ = stop.send(true);
    let drained = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(limit, drained).await.is_err() && limit == DRAIN {
        tracing::warn!("timed out waiting for calls in flight");
    }
}

fn announce(options: &Options, secured: bool) {
    let places: Vec<String> = options.listen.iter().map(place).collect();
    for listen in &options.listen {
        if let Listen::Tcp(address) = listen
            && !address.ip().is_loopback()
            && !secured
        {
            tracing::warn!(
                "authentication is disabled on {address}: use it on trusted networks only \
                 (`dfs-server secure` enables authentication)"
            );
        }
    }
    println!("dfs-server ready on {}, data in {}", places.join(", "), options.data.display());
    ready();
}

/// Tells the service manager that startup is complete.
fn ready() {
    // Without a service manager, this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
}

fn place(listen: &Listen) -> String {
    match listen {
        Listen::Tcp(address) => address.to_string(),
        Listen::Unix(path) => format!("unix:{}", path.display()),
    }
}
