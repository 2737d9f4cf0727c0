//! The life cycle of one mount.
//!
//! Threads: the main thread runs fuser's loop (which has its own), one drives the client's runtime,
//! two send notifications, one watches waiting requests, one waits for signals.

use crate::cache::holder::Holder;
use crate::cache::location::{self, CacheLocation};
use crate::cache::registry::{CacheLock, TAKE_OVER};
use crate::command::cli::MountArgs;
use crate::driver::{Diagnostics, Driver};
use crate::events::Events;
use crate::exit::{Failure, Result};
use crate::lifecycle::control::{ControlServer, ListenerGuard};
use crate::lifecycle::daemonize::{self, Reporter, Side};
use crate::lifecycle::shutdown::Shutdown;
use crate::lifecycle::{reach, signals, watchdog};
use crate::logs;
use crate::metrics::Endpoint;
use crate::mount::mounting::{self, OwnMount};
use crate::mount::utab;
use crate::notifier::{Device, Notifier};
use dfs_client::config::{Address, Config};
use dfs_client::transport;
use dfs_client::vfs::Vfs;
use dfs_threads::Threads;
use fuser::Session;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Startup timeout once the server accepts the connection; longer than the client's own timeouts.
const START_MAX: Duration = Duration::from_secs(60);

/// Mounts. Without `-f` returns when the mount can be used, else when it has ended.
pub fn mount(args: MountArgs) -> Result<()> {
    if args.options.events && args.options.read_only {
        return Err(Failure::usage(
            "option 'events' needs a writable mount; a read-only bind mount of it gets them too",
        ));
    }
    let mountpoint = mounting::prepare(&args.mountpoint)?;
    mounting::refuse_twice(&args.source, &mountpoint)?;
    if args.fake {
        return Ok(());
    }
    let location = location::choose(&args, &mountpoint)?;
    let lock = CacheLock::take(&location.cache, TAKE_OVER)?;
    match daemonize::split(args.foreground)? {
        Side::Caller(result) => result,
        Side::Daemon(mut reporter) => {
            let result = serve(&args, mountpoint, &location, lock, &mut reporter);
            if let Err(failure) = &result {
                tracing::error!(%failure, "mount failed");
                if reporter.failed(failure) || dfs_logs::is_json_on_stderr() {
                    std::process::exit(failure.status.into()); // The caller or the log has it.
                }
            }
            result
        }
    }
}

/// Serves the mount until it ends.
fn serve(
    args: &MountArgs,
    mountpoint: PathBuf,
    location: &CacheLocation,
    mut lock: CacheLock,
    reporter: &mut Reporter,
) -> Result<()> {
    let (options, source) = (&args.options, args.source_text.as_str());
    start_log(args, location)?;
    let endpoint = options.metrics_listen.as_deref().map(Endpoint::bind).transpose()?;
    signals::block()?;
    configure_process();
    lock.announce(|holder| {
        *holder = Holder {
            pid: std::process::id(),
            source: source.to_owned(),
            read_only: options.read_only,
            options: Some(args.option_text.clone()),
            ..Holder::default()
        };
    });
    if let Err(error) = lock.record(&mountpoint) {
        tracing::warn!(%error, "umount will not wait for this mount");
    }
    if options.background {
        wait_for_server(&args.source.server, reporter)?;
    }
    let runtime =
        start_runtime().map_err(|e| Failure::system(format!("cannot start the runtime: {e}")))?;
    // The client must be dropped inside its runtime.
    let _inside = runtime.enter();
    let notifier = Notifier::new(Threads::Many);
    runtime.block_on(enroll(args))?;
    if options.multiuser {
        runtime.block_on(check_multiuser(&args.source.server))?;
    }
    let vfs = start_client(&runtime, client_config(args, &mountpoint, location), notifier.clone())?;
    let shutdown = Arc::new(Shutdown::for_mount(vfs, notifier, runtime, lock, mountpoint.clone()));

    let (session, insight) = start_session(args, &mountpoint, &location.cache, &shutdown)
        .inspect_err(|_| shutdown.finish())?;
    let connection = session.as_fd().try_clone_to_owned();
    let connection = connection
        .map_err(|e| Failure::system(format!("cannot duplicate the FUSE descriptor: {e}")))?;
    let own = Arc::new(OwnMount::at(&mountpoint, connection));
    mounting::raise_read_ahead(&mountpoint);
    shutdown.announce(|holder| holder.mountpoint = Some(mountpoint.clone()));
    utab::add(source, &mountpoint);
    let for_signals = shutdown.clone();
    signals::watch(own.clone(), move || for_signals.finish())
        .map_err(|e| Failure::system(format!("cannot start a thread: {e}")))?;
    tracing::info!(source, mountpoint = %mountpoint.display(), cache = %location.cache.display(),
        cache_bytes = location.cache_bytes, "mounted");
    let control = ControlServer { vfs: shutdown.vfs.clone(), insight, mountpoint };
    let _listening = listen(control, endpoint);
    report_ready(reporter);

    shutdown.serves(own);
    // The process exits in `Shutdown::end`, unless the session fails to start.
    let ended = session.run();
    shutdown.finish();
    ended.map_err(|e| Failure::system(format!("the kernel connection failed: {e}")))
}

fn start_log(args: &MountArgs, location: &CacheLocation) -> Result<()> {
    let options = &args.options;
    let filter = logs::filter(&options.log)
        .map_err(|why| Failure::usage(format!("option 'log={}' {why}", options.log)))?;
    logs::start_as(options.log_format, filter, (!args.foreground).then_some(&location.log_file))
}

/// Serves the control socket and the metrics. The mount works without them.
fn listen(control: ControlServer, endpoint: Option<Endpoint>) -> Option<ListenerGuard> {
    if let Some(Err(error)) = endpoint.map(|endpoint| endpoint.start(control.vfs.clone())) {
        tracing::error!(%error, "cannot serve metrics");
    }
    let listening = control.listen();
    listening.inspect_err(|error| tracing::warn!(%error, "cannot open the control socket")).ok()
}

/// Tells the caller and the service manager that the mount is usable.
fn report_ready(reporter: &mut Reporter) {
    reporter.ready();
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
fn wait_for_server(server: &Address, reporter: &mut Reporter) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let fail = |e: std::io::Error| Failure::system(format!("cannot wait for the server: {e}"));
    let runtime = runtime.map_err(fail)?;
    signals::may_end(true).map_err(|e| fail(e.into()))?;
    runtime.block_on(reach::wait_for(server, |failure| {
        tracing::warn!(%failure, "waiting for the server to mount");
        reporter.later(&format!("{failure}: mounting in the background"));
    }));
    signals::may_end(false).map_err(|e| fail(e.into()))
}

/// A thread that drives the client's tasks for the rest of the process.
fn start_runtime() -> std::io::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new()
        .name("dfs-client".to_owned())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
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
fn start_client(runtime: &Handle, config: Config, notifier: Arc<Notifier>) -> Result<Arc<Vfs>> {
    let server = config.server.to_string();
    runtime.block_on(async {
        reach::server(&config.server).await?;
        match tokio::time::timeout(START_MAX, Vfs::start(config, notifier, runtime.clone())).await {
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

/// Mounts; requests wait in the kernel until the session runs.
fn start_session(
    args: &MountArgs,
    mountpoint: &Path,
    cache: &Path,
    shutdown: &Arc<Shutdown>,
) -> Result<(Session<Driver>, Diagnostics)> {
    let events = args.options.events.then(|| subscribe(shutdown)).transpose()?;
    let start = || {
        let passthrough = args.options.passthrough.then_some(cache);
        let (vfs, runtime, served) =
            (shutdown.vfs.clone(), shutdown.runtime.clone(), shutdown.clone());
        apply_options(args, &vfs);
        let driver = Driver::new(vfs, runtime, passthrough, move || served.end())?
            .with_events(events.clone());
        let (numbers, recent_inodes) = driver.entry_builder().parts();
        let (busy_poll, diagnostics) = (driver.busy_poll(), driver.diagnostics());
        let session = Session::new(driver, mountpoint, &mounting::config(args))?;
        if let Err(error) = watchdog::start(mountpoint) {
            tracing::debug!(%error, "cannot start the watchdog for the FUSE connection");
        }
        shutdown.follow_cache();
        let device = || session.as_fd().try_clone_to_owned();
        busy_poll.attach(device()?);
        let sink = Device::for_session(
            session.notifier(),
            device()?,
            numbers,
            recent_inodes,
            mountpoint.to_owned(),
        );
        shutdown.notifier.attach(Box::new(sink))?;
        events.iter().try_for_each(|events| events.raise_at(mountpoint.to_owned()))?;
        Ok((session, diagnostics))
    };
    start().map_err(|e: std::io::Error| {
        let why = mounting::explain(&e);
        Failure::mount(format!("cannot mount on {}: {why}", mountpoint.display()))
    })
}

fn subscribe(shutdown: &Shutdown) -> Result<Arc<Events>> {
    shutdown.runtime.block_on(Events::subscribe(shutdown.vfs.clone())).map_err(|error| {
        Failure::mount(format!("option 'events': the server may need an upgrade: {error}"))
    })
}

/// Applies the options that are not part of the client's configuration.
fn apply_options(args: &MountArgs, vfs: &Vfs) {
    let options = &args.options;
    vfs.set_write_back(options.write_back);
    if options.flags.sync || options.flags.dirsync {
        vfs.set_dirsync();
    }
    let is_given = args.option_text.split(',').any(|word| word.trim() == "passthrough=on");
    if !(is_given && options.passthrough) {
        vfs.limit_passthrough_to_history();
    } else if !options.read_only {
        tracing::info!(
            "passthrough=on applies only to snapshots and old trees: the mount is writable"
        );
    }
}

fn client_config(args: &MountArgs, mountpoint: &Path, location: &CacheLocation) -> Config {
    let options = &args.options;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let description =
        format!("{}:{} (process {})", host.trim(), mountpoint.display(), std::process::id());
    Config {
        server: args.source.server.clone(),
        subtree: args.source.subtree.clone(),
        cache_dir: location.cache.clone(),
        cache_bytes: location.cache_bytes,
        read_only: options.read_only,
        multiuser: options.multiuser,
        patience: options.patience,
        strict: options.strict,
        reads: options.reads,
        rdwr_lease: options.rdwr_lease,
        rwlock: options.rwlock,
        threads: Threads::Many,
        passthrough: options.passthrough,
        lease_wait: options.lease_wait,
        description,
    }
}
