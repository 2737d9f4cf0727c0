//! The life cycle of one mount.
//!
//! Threads: the main thread runs fuser's loop (which has its own), one drives the client's runtime,
//! two send notifications, one watches waiting requests, one waits for signals.

use crate::cache::holder::Holder;
use crate::cache::location::CacheLocation;
use crate::cache::registry::CacheLock;
use crate::command::cli::MountArgs;
use crate::driver::Driver;
use crate::exit::{Failure, Result};
use crate::lifecycle::connection::Connection;
use crate::lifecycle::daemonize::{self, Reporter, Side};
use crate::lifecycle::plan::Plan;
use crate::lifecycle::shutdown::Shutdown;
use crate::lifecycle::{reach, signals, watchdog};
use crate::logs;
use crate::metrics::Endpoint;
use crate::mount::{mounting, personal, placeholder};
use crate::notifier::Notifier;
use crate::requests::callers;
use dfs_client::config::{Address, Config};
use dfs_client::handover::Table;
use dfs_client::transport;
use dfs_client::vfs::Vfs;
use dfs_threads::Threads;
use fuser::Session;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Startup timeout once the server accepts the connection; longer than the client's own timeouts.
const START_MAX: Duration = Duration::from_secs(60);

/// Mounts. Without `-f` returns when the mount can be used, else when it has ended.
pub fn mount(args: MountArgs) -> Result<()> {
    let Some((plan, lock)) = Plan::check(args)? else { return Ok(()) };
    match daemonize::split(plan.args.foreground)? {
        Side::Caller(result) => result,
        Side::Daemon(mut reporter) => {
            let result = serve(&plan, lock, &mut reporter);
            result.inspect_err(|failure| report_failure(failure, &mut reporter))
        }
    }
}

/// Exits if the caller or the log has received the failure.
pub(crate) fn report_failure(failure: &Failure, reporter: &mut Reporter) {
    tracing::error!(%failure, "mount failed");
    if reporter.failed(failure) || dfs_logs::is_json_on_stderr() {
        std::process::exit(failure.status.into());
    }
}

/// Serves the mount until it ends.
fn serve(plan: &Plan, mut lock: CacheLock, reporter: &mut Reporter) -> Result<()> {
    let endpoint = prepare_process(plan, &mut lock, std::process::id())?;
    let shutdown = connect(plan, lock, Table::default(), reporter)?;
    // The client must be dropped inside its runtime.
    let _inside = shutdown.runtime.enter();
    let mount = |driver| {
        let session = mount_driver(plan, &shutdown.vfs, driver)?;
        if let Err(error) = watchdog::start(&plan.mountpoint) {
            tracing::debug!(%error, "cannot start the watchdog for the FUSE connection");
        }
        Ok(session)
    };
    let connection = Connection::open(plan, &shutdown, mount).inspect_err(|_| shutdown.finish())?;
    let own = connection.announce(plan)?;
    connection.serve(plan, &shutdown, own, endpoint, || {
        reporter.ready();
        notify_service_manager();
    })
}

/// Creates the mount in the kernel.
pub(crate) fn mount_driver(plan: &Plan, vfs: &Vfs, driver: Driver) -> io::Result<Session<Driver>> {
    let (config, staging) = (personal::config(&plan.args, vfs), plan.location.cache.join("mount"));
    mounting::replace_dead(&plan.mountpoint, &staging, |at| Session::new(driver, at, &config))
}

/// Starts the log, binds the metrics port, and names `pid` as the holder of the cache.
pub(crate) fn prepare_process(
    plan: &Plan,
    lock: &mut CacheLock,
    pid: u32,
) -> Result<Option<Endpoint>> {
    let Plan { args, mountpoint, location } = plan;
    start_log(args, location)?;
    let endpoint = args.options.metrics_listen.as_deref().map(Endpoint::bind).transpose()?;
    signals::block()?;
    configure_process();
    lock.announce(|holder| {
        *holder = Holder {
            pid,
            source: args.source_text.clone(),
            read_only: args.options.read_only,
            options: Some(args.option_text.clone()),
            ..Holder::default()
        };
    });
    if let Err(error) = lock.record(mountpoint) {
        tracing::warn!(%error, "umount will not wait for this mount");
    }
    Ok(endpoint)
}

/// Opens a new session at the server.
pub(crate) fn connect(
    plan: &Plan,
    lock: CacheLock,
    table: Table,
    reporter: &mut Reporter,
) -> Result<Arc<Shutdown>> {
    let args = &plan.args;
    if args.options.background && !wait_for_server(plan, reporter)? {
        tracing::info!("unmounted before the server was reached");
        lock.finish(None);
        std::process::exit(0);
    }
    let runtime = start_runtime()?;
    let _inside = runtime.enter();
    let notifier = Notifier::new(Threads::Many);
    runtime.block_on(enroll(args))?;
    if args.options.multiuser {
        runtime.block_on(check_multiuser(&args.source.server))?;
    }
    let vfs = start_client(&runtime, client_config(plan), notifier.clone(), table)?;
    let chosen = personal::choose(args, &vfs);
    let shutdown =
        Shutdown::for_mount(vfs, notifier, runtime.clone(), lock, plan.mountpoint.clone());
    chosen.inspect_err(|_| shutdown.finish())?;
    Ok(Arc::new(shutdown))
}

pub(crate) fn start_log(args: &MountArgs, location: &CacheLocation) -> Result<()> {
    let options = &args.options;
    let filter = logs::filter(&options.log)
        .map_err(|why| Failure::usage(format!("option 'log={}' {why}", options.log)))?;
    logs::start_as(options.log_format, filter, (!args.foreground).then_some(&location.log_file))
}

/// Tells the service manager that the mount is usable.
pub(crate) fn notify_service_manager() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}

fn configure_process() {
    // mount(8) starts this program under other names.
    if let Err(error) = nix::sys::prctl::set_name(c"dfs-fuse") {
        tracing::debug!(%error, "cannot set the process name");
    }
    // The first touch of a huge page clears 2 MiB while a request waits.
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::debug!(%error, "cannot disable huge pages");
    }
    // Each large file in use needs some descriptors.
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

/// Waits for a server that cannot be reached yet, in the background. A signal ends the process.
/// Returns false if the mount point was unmounted meanwhile.
fn wait_for_server(plan: &Plan, reporter: &mut Reporter) -> Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let fail = |e: std::io::Error| Failure::system(format!("cannot wait for the server: {e}"));
    let runtime = runtime.map_err(fail)?;
    signals::may_end(true).map_err(|e| fail(e.into()))?;
    let server = &plan.args.source.server;
    let mut is_reached = true;
    if let Err(failure) = runtime.block_on(reach::server(server)) {
        placeholder::cover(plan.args.listed_source(), &plan.mountpoint)?;
        tracing::warn!(%failure, "waiting for the server to mount");
        reporter.later(&format!("{failure}: mounting in the background"));
        is_reached = runtime.block_on(async {
            tokio::select! {
                // The placeholder may have been unmounted since its last check.
                () = reach::wait_for(server) => mounting::has_dead(&plan.mountpoint),
                () = placeholder::unmounted(&plan.mountpoint) => false,
            }
        });
    }
    signals::may_end(false).map_err(|e| fail(e.into()))?;
    Ok(is_reached)
}

/// A thread that drives the client's tasks for the rest of the process.
pub(crate) fn start_runtime() -> Result<Handle> {
    let failed = |e| Failure::system(format!("cannot start the runtime: {e}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed)?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("dfs-client".to_owned());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>())).map_err(failed)?;
    Ok(handle)
}

/// Enrolls this machine if an option requests it: with a Kerberos ticket, or with an invitation
/// unless it is already enrolled.
async fn enroll(args: &MountArgs) -> Result<()> {
    let Address::Tcp(server) = &args.source.server else { return Ok(()) };
    let (option, enrolled) = match &args.options.invitation {
        _ if args.options.ticket => ("sec", transport::ticket(server).await.map(Some)),
        Some(invitation) => ("invite", transport::join(server, invitation, true).await),
        None => return Ok(()),
    };
    let name = enrolled.map_err(|e| Failure::mount(format!("option '{option}': {}", e.message)))?;
    if let Some(name) = name {
        tracing::info!(server, name, "the server has admitted this machine");
    }
    Ok(())
}

/// Refuses a multiuser mount on which every user would map to `nobody`.
async fn check_multiuser(server: &Address) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::usage(
            "option 'multiuser' requires root, to present the tickets of other users",
        ));
    }
    reach::server(server).await?;
    let checked = transport::TicketAuthenticator::new(server).check().await;
    checked.map_err(|e| Failure::mount(format!("option 'multiuser': {}", e.message)))
}

/// Connects to the server.
fn start_client(
    runtime: &Handle,
    config: Config,
    notifier: Arc<Notifier>,
    table: Table,
) -> Result<Arc<Vfs>> {
    let server = config.server.to_string();
    runtime.block_on(async {
        reach::server(&config.server).await?;
        let start = Vfs::start_sharing(config, notifier, runtime.clone(), table);
        match tokio::time::timeout(START_MAX, start).await {
            Ok(Ok(vfs)) => {
                vfs.refresh_root().await;
                Ok(Arc::new(vfs))
            }
            Ok(Err(error)) => Err(Failure::mount(error.to_string())),
            Err(_) => Err(Failure::mount(format!(
                "server {server} accepted the connection but did not answer within {} s",
                START_MAX.as_secs()
            ))),
        }
    })
}

pub(crate) fn client_config(Plan { args, mountpoint, location }: &Plan) -> Config {
    let options = &args.options;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let description =
        format!("{}:{} (process {})", host.trim(), mountpoint.display(), std::process::id());
    Config {
        server: args.source.server.clone(),
        subtree: args.source.subtree.clone(),
        cache_dir: location.cache.clone(),
        cache_bytes: location.cache_bytes,
        cache_user: Some(callers::own()).filter(|user| user.uid != 0),
        read_only: options.read_only,
        multiuser: options.multiuser,
        patience: options.patience,
        strict: options.strict,
        reads: options.reads,
        rdwr_lease: options.rdwr_lease,
        rwlock: options.rwlock,
        threads: Threads::Many,
        passthrough: options.uses_passthrough(),
        lease_wait: options.lease_wait,
        description,
    }
}
