//! The server process: opens the data directory, starts the name server with its embedded file
//! store, listens, and drains on shutdown. `roles` has what differs between cluster roles.

mod admission;
mod advertise;
mod ballast;
mod bucket;
mod connections;
mod database;
mod election;
mod fitness;
mod joining;
mod ports;
mod preflight;
mod roles;
mod signals;
mod standby;

use crate::tasks::Tasks;
use admission::Admission;
pub use connections::grpc;
use sd_notify::NotifyState;

use advertise::{address, reached};
use bucket::Connection;
use connections::{Listeners, WorkerPool};
use election::{Candidacy, Term};
use fitness::Fitness;
use ports::{Ports, RpcPort};
use signals::Signals;
use standby::Standby;

use crate::api::grpc::{ClusterState, Services};
use crate::api::http::{self, Encrypted, Http};
use crate::app::cli::{Listen, Options, Role};
use crate::auth::{
    Acceptor, Authentication, Authenticator, Security, check_directory, credentials, enrollment,
    failover, listen_locally, requirement,
};
use crate::bucket::{Mirror, binding};
use crate::clock::SystemClock;
use crate::cluster::{other_stores, rebuild};
use crate::gc::Collector;
use crate::maintenance::{import, moving};
use crate::metrics::Metrics;
use crate::nameserver::{NameServer, Settings};
use crate::storage::datadir::DataDir;
use crate::storage::metadata::number_names::AUTHENTICATION_REQUIRED;
use crate::storage::metadata::{self, Batch, CachedStore, Durability, MetaStore};
use crate::storage::objects::{self, ObjectStore, Objects};
use anyhow::Result;
use dfs_threads::Threads;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Handle, Runtime};
use tokio::time::Instant;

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
/// The wait for cancelled background tasks. Only one that blocks its thread takes this long.
const CANCEL_WAIT: Duration = Duration::from_secs(1);

/// A name server that is ready to serve.
struct StartedServer {
    server: Arc<NameServer>,
    security: Option<Arc<Security>>,
    sharing: Option<ClusterState>,
    collector: Arc<Collector>,
    term: Option<Term>,
    ports: Ports,
}

/// Serves until a stop signal arrives.
pub fn run(options: &Options) -> Result<()> {
    let options = &joining::joined(options)?;
    let (runtime, threads) = database::runtime(options)?;
    let tasks = &Tasks::default();
    let mut signals = runtime.block_on(async { Signals::install(tasks) })?;
    roles::check(options)?;
    let bucket =
        runtime.block_on(unless_stopped(Box::pin(Connection::open(options)), &mut signals));
    let Some(bucket) = bucket.transpose()? else { return Ok(()) };
    ballast::make_room_to_start(&options.data);
    let data = Arc::new(DataDir::open(&options.data)?);
    let (objects, reserve) = open_objects(&data)?;
    let entered = runtime.enter();
    tasks.spawn("ballast", ballast::keep_adjusting(options.data.clone()));
    drop(entered);
    let workers = WorkerPool::start(runtime.handle(), threads)?;
    if options.cluster.role == Role::Store {
        let store = roles::run_store(options, &workers, &data, objects, &mut signals, tasks);
        runtime.block_on(store)?;
        end_runtime(runtime, workers, tasks);
        tracing::info!("stopped");
        return Ok(());
    }
    let options = &runtime.block_on(preflight::with_recorded_stores(options, &data))?;
    let candidacy = &Candidacy::default();
    let mut starting = Box::pin(start(options, &data, objects, reserve, bucket, candidacy, tasks));
    let started = runtime.block_on(unless_stopped(&mut starting, &mut signals));
    if started.is_none() {
        runtime.block_on(candidacy.withdraw());
    }
    drop(starting);
    let Some(started) = started else {
        // The start may be waiting for the database. Ending it here is as safe as a crash.
        runtime.shutdown_background();
        tracing::info!("stopped");
        return Ok(());
    };
    let started = started.inspect_err(|error| election::restart_after_outage(options, error))?;
    let server = started.server.clone();
    let copied = runtime.block_on(serve(options, &workers, started, &mut signals, tasks))?;
    end_runtime(runtime, workers, tasks);
    // Tasks that hold the server end with the runtime; the last batch is flushed here.
    server.finish();
    drop(data);
    if !signals::is_stopping() {
        election::restart();
    }
    tracing::info!("stopped");
    copied.map_err(|error| anyhow::anyhow!(error.message))
}

async fn unless_stopped<T>(step: impl Future<Output = T>, signals: &mut Signals) -> Option<T> {
    tokio::select! {
        done = step => Some(done),
        () = signals.stop() => None,
    }
}

/// Ends the workers, then the background tasks, then the rest. The last two share one `DRAIN`.
fn end_runtime(runtime: Runtime, workers: WorkerPool, tasks: &Tasks) {
    workers.end();
    let began = Instant::now();
    runtime.block_on(tasks.shut_down(began + CANCEL_WAIT));
    runtime.shutdown_timeout(DRAIN.saturating_sub(began.elapsed()));
}

/// Waits for the leadership and the metadata, and starts the name server.
async fn start(
    options: &Options,
    data: &Arc<DataDir>,
    objects: ObjectStore,
    reserve: u64,
    mut bucket: Option<Connection>,
    candidacy: &Candidacy,
    tasks: &Tasks,
) -> Result<StartedServer> {
    let ports = Ports::reserve(options)?;
    preflight::check(options, data)?;
    let standby = Standby::start(options, &ports, tasks)?;
    let mut fitness = database::wait_until_available(options, &objects, &mut bucket).await?;
    // Only now: a name server that has lost its keys must not replace the CA of its cluster.
    if options.authentication == Authentication::Enabled && !data.is_secured()? {
        enrollment::secure(data)?;
    }
    if options.cluster.oracle.is_some() {
        fitness.check_disk(&objects, tasks);
    }
    let election = Box::pin(election::lead(options, data, &standby, &fitness, candidacy, tasks));
    let leading = Box::pin(Connection::follow_until(election, &mut bucket, &fitness, data)).await?;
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
    let mut objects = Objects::new(objects, replicated, settings.threads);
    if options.cluster.metadata.is_some() {
        Box::pin(Connection::refresh(&mut bucket)).await?;
    }
    if let Some(bucket) = &bucket {
        objects = objects.clone().in_bucket(bucket.objects(data, objects.local())?);
    }
    let (all, dir) = (options.clone(), data.clone());
    let (checks, background) = ((admission.clone(), bucket.clone()), tasks.clone());
    // This can take long, and the ZooKeeper session ends unless the runtime keeps running.
    let opened = dfs_threads::spawn_blocking(move || {
        open(&all, &fitness, &dir, checks, objects, settings, &background)
    });
    let server = extend_start(opened).await??;
    tasks.spawn("timers", server.clone().run_timers());
    admission.apply(&server).await?;
    Admission::check_home(options, data, &server).await?;
    record_authentication(&server, data).await?;
    Box::pin(election::protect_path(&leading, &server, data)).await?;
    server.activity.copy.set_policy(roles::copy_policy(options));
    let mirror = match &bucket {
        Some(bucket) => Some(Box::pin(bucket.attach(options, &server, data)).await?),
        None => None,
    };
    if let Some(mirror) = &mirror {
        tasks.spawn("bucket", mirror.clone().run());
    }
    if options.history {
        server.timeline.enable_if_new().await?;
        extend_start(Box::pin(rebuild::enable_history(&server))).await?;
    }
    extend_start(Box::pin(import::run(&server, data, options.import.as_deref()))).await?;
    let security = security(options, &server, data).await?;
    let auth = security.as_deref();
    let sharing =
        roles::start_cluster(options, &server, data, auth, &leading, replicas, tasks).await?;
    let cluster = sharing.as_ref().map(|sharing| &sharing.cluster);
    let collector = admission.collector(options, &server, cluster, mirror).await?;
    standby.end().await;
    Ok(StartedServer { server, security, sharing, collector, term: leading.term, ports })
}

/// Opens the metadata, in PostgreSQL or in the data directory, and starts the name server on it.
fn open(
    options: &Options,
    fitness: &Fitness,
    data: &DataDir,
    (admission, bucket): (Arc<Admission>, Option<Connection>),
    objects: Objects,
    settings: Settings,
    tasks: &Tasks,
) -> Result<Arc<NameServer>> {
    let cluster = &options.cluster;
    let store: Arc<dyn MetaStore> = match &cluster.metadata {
        None => Arc::new(metadata::open(&data.meta_db())?),
        Some(url) => Arc::new(CachedStore::new(database::open(
            database::url_of(url, options)?,
            cluster.oracle.is_some(),
            fitness,
            tasks,
        )?)),
    };
    moving::check_not_moved(&*store)?;
    requirement::check(&*store, data.path(), options.authentication)?;
    admission.verify(&*store, &objects)?;
    Connection::check(bucket.as_ref(), &*store)?;
    if let Some(objects) =
        objects.bucket().filter(|_| bucket::may_have_remote_objects(options, data))
    {
        binding::check_objects_are_local(&*store, objects)?;
    }
    import::check(&*store, data, options.import.as_deref())?;
    // After all checks, so that a refused start leaves the choice open; and before the file system
    // exists, so that it is not open after a crash.
    if options.authentication == Authentication::Default && !data.is_secured()? {
        failover::record_oracle(data.path(), cluster.oracle.as_deref())?;
        enrollment::secure(data)?;
    }
    let server =
        NameServer::start_in(tasks.clone(), store, objects, Arc::new(SystemClock), settings)?;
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

/// Awaits a step of the start that can take longer than a service manager would wait.
async fn extend_start<T>(step: impl Future<Output = T>) -> T {
    let mut step = pin!(step);
    loop {
        match tokio::time::timeout(START_TERM / 2, step.as_mut()).await {
            Ok(done) => return done,
            // Keep the service manager from assuming a hang.
            Err(_) => notify(NotifyState::ExtendTimeoutUsec(START_TERM.as_micros() as u32)),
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
    if !data.is_secured()? {
        return Ok(None);
    }
    if let Some(warning) = credentials::expiry_warning(&options.given) {
        tracing::warn!("{warning}");
    }
    let dir = check_directory(data)?;
    let (address, audit) = (address(options), options.audit.clone());
    let security = Security::open(server.clone(), &dir, &address, &options.given, audit)?;
    let (merging, rows, runtime) = (security.clone(), server.clone(), Handle::current());
    let is_in_directory = options.cluster.metadata.is_none();
    let merge = move || crate::auth::store_members_in(&merging, rows, is_in_directory, &runtime);
    dfs_threads::spawn_blocking(merge).await??;
    Ok(Some(security))
}

/// Serves until the process must stop or restart. The inner result is that of [`shut_down`].
async fn serve(
    options: &Options,
    workers: &WorkerPool,
    StartedServer { server, security, sharing, collector, term, ports }: StartedServer,
    signals: &mut Signals,
    tasks: &Tasks,
) -> Result<dfs_core::Result<()>> {
    let metrics = Arc::new(Metrics::new().with_collector(collector.clone()));
    let mut listeners = Listeners::default();
    let mut services =
        Services::new(server.clone(), metrics.clone(), collector.clone(), listeners.stopped());
    services.monitor.persist_in(&options.data);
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
    let paths = services.paths().clone();
    let http = Http::new(paths, metrics, options.http_user.clone(), listeners.stopped());
    let http = http
        .secured(security.clone())
        .of_cluster(cluster.clone())
        .with_monitor(services.monitor.clone());
    let http = http.with_collector(collector.clone()).behind(options.http_public_url.clone());
    if let Some(port) = ports.metrics {
        let (listener, router) = (port.listen()?, http.clone().counters());
        listeners.spawn(http::serve(listener, router, None, listeners.stopped()));
    }
    if let Some(port) = ports.http {
        let address = port.local_addr()?;
        let encrypted = console_tls(options, address, security.as_ref(), &acceptor)?;
        // Only now, because a script may run `dfs-server token` as soon as it can connect.
        let listener = port.listen()?;
        let served = http::serve(listener, http.router(address), encrypted, listeners.stopped());
        listeners.spawn(served);
    }
    // Last, so that everything else is up once a client is served.
    for port in ports.rpc {
        if let (Some(security), RpcPort::Tcp(port)) = (&security, &port)
            && let Some(local) = listen_locally(security, tasks, port.address)
        {
            workers.listen_announced(&mut listeners, local, &acceptor, &routes);
        }
        workers.listen(&mut listeners, port, &acceptor, &routes)?;
    }
    tasks.spawn("compaction", server.clone().run_compaction());
    tasks.spawn("history", server.timeline.clone().run());
    tasks.spawn("garbage collection", collector.clone().run());
    ballast::adjust(&options.data);
    announce(options, security.is_some());
    tokio::select! {
        stopped = listeners.until_stopped(signals) => stopped.map(|()| signals::note_stop())?,
        () = Box::pin(other_stores::until_first_is_recorded(cluster.as_deref())) => {
            tracing::info!("a file store has registered: this server restarts in order to use it");
        }
    }
    Ok(shut_down(&server, collector.mirror(), term, listeners).await)
}

/// Ends the service of a name server, and hands the leadership over. Fails as [`Mirror::finish`].
async fn shut_down(
    server: &NameServer,
    mirror: Option<&Arc<Mirror>>,
    term: Option<Term>,
    listeners: Listeners,
) -> dfs_core::Result<()> {
    let has_successor = match &term {
        Some(term) => term.has_successor().await,
        None => false,
    };
    server.sessions.close_streams();
    listeners.drain(if has_successor { HANDOVER_DRAIN } else { DRAIN }).await;
    // A successor copies the metadata itself, and must not wait for the bucket.
    let copied = match mirror.filter(|_| !has_successor) {
        Some(mirror) => mirror.finish().await,
        None => Ok(()),
    };
    if let Some(term) = term {
        Box::pin(term.end(server)).await;
    }
    copied
}

/// Records and logs the console's address, and returns the TLS settings for a non-loopback one.
fn console_tls(
    options: &Options,
    address: SocketAddr,
    security: Option<&Arc<Security>>,
    acceptor: &Acceptor,
) -> Result<Option<Encrypted>> {
    let Some(security) = security else {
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
    security.note_page(&place)?;
    tracing::info!("`dfs-server token --admin` prints a link to the console at {place}/");
    Ok(encrypted)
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
                 (--secure enables authentication)"
            );
        }
    }
    println!("dfs-server ready on {}, data in {}", places.join(", "), options.data.display());
    notify(NotifyState::Ready);
}

/// Tells the service manager about a new state. Without one, this does nothing.
fn notify(state: NotifyState<'_>) {
    let _ = sd_notify::notify(&[state]);
}

fn place(listen: &Listen) -> String {
    match listen {
        Listen::Tcp(address) => address.to_string(),
        Listen::Unix(path) => format!("unix:{}", path.display()),
    }
}
