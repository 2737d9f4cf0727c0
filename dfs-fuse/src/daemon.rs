//! One mount from beginning to end.
//!
//! Threads: the main thread runs fuser's loop (which has its own), one drives the client's runtime,
//! two send notifications, one watches waiting requests, one waits for signals.

use crate::asked::Asked;
use crate::cli::MountArgs;
use crate::daemonize::{self, Reporter, Side};
use crate::driver::{Driver, Insight};
use crate::ending::Ending;
use crate::exit::{Failure, Result};
use crate::holder::Holder;
use crate::mounting::Own;
use crate::notifier::{Device, Notifier};
use crate::place::Place;
use crate::registry::{CacheLock, TAKE_OVER};
use crate::{logs, mounting, note, place, reach, signals};
use dfs_client::config::{Address, Config};
use dfs_client::transport;
use dfs_client::vfs::Vfs;
use dfs_threads::Threads;
use fuser::Session;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Longest wait for a server that took the connection, longer than the client waits for its parts.
const START_MAX: Duration = Duration::from_secs(60);

/// Mounts. Without `-f` returns when the mount can be used, else when it has ended.
pub fn mount(args: MountArgs) -> Result<()> {
    let mountpoint = mounting::prepare(&args.mountpoint)?;
    mounting::refuse_twice(&args.source, &mountpoint)?;
    if args.fake {
        return Ok(());
    }
    let place = place::choose(&args, &mountpoint)?;
    let lock = CacheLock::take(&place.cache, TAKE_OVER)?;
    match daemonize::split(args.foreground)? {
        Side::Caller(result) => result,
        Side::Daemon(mut reporter) => {
            let result = serve(&args, mountpoint, &place, lock, &mut reporter);
            if let Err(failure) = &result {
                tracing::error!(%failure, "mount ends");
                if reporter.failed(failure) {
                    std::process::exit(failure.status.into()); // The caller prints it.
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
    place: &Place,
    mut lock: CacheLock,
    reporter: &mut Reporter,
) -> Result<()> {
    let (options, source) = (&args.options, args.source_text.as_str());
    let filter = logs::filter(&options.log)
        .map_err(|why| Failure::usage(format!("option 'log={}' {why}", options.log)))?;
    logs::start(filter, (!args.foreground).then_some(&place.log_file))?;
    signals::block()?;
    one_name();
    small_pages();
    many_files();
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
    let runtime = start_runtime().map_err(|e| Failure::system(format!("cannot start: {e}")))?;
    // The client must be dropped inside its runtime.
    let _inside = runtime.enter();
    let notifier = Notifier::new(Threads::Many);
    runtime.block_on(enter(args))?;
    if options.multiuser {
        runtime.block_on(check_multiuser(&args.source.server))?;
    }
    let vfs = start_client(&runtime, client_config(args, &mountpoint, place), notifier.clone())?;
    let ending = Arc::new(Ending::new((vfs, notifier, runtime), lock, mountpoint.clone()));

    let (session, insight) =
        start_session(args, &mountpoint, &place.cache, &ending).inspect_err(|_| ending.finish())?;
    let connection = session.as_fd().try_clone_to_owned();
    let connection = connection.map_err(|e| Failure::system(format!("cannot start: {e}")))?;
    let own = Arc::new(Own::at(&mountpoint, connection));
    mounting::raise_read_ahead(&mountpoint);
    ending.announce(|holder| holder.mountpoint = Some(mountpoint.clone()));
    note::leave(source, &mountpoint);
    let for_signals = ending.clone();
    signals::watch(own.clone(), move || for_signals.finish())
        .map_err(|e| Failure::system(format!("cannot start a thread: {e}")))?;
    tracing::info!(source, mountpoint = %mountpoint.display(), ?place, "mounted");
    let asked = Asked { vfs: ending.vfs.clone(), insight, mountpoint: mountpoint.clone() };
    let listening = asked.listen();
    if let Err(error) = &listening {
        tracing::warn!(%error, "nobody can ask this mount how it is");
    }
    reporter.ready();
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::debug!(%error, "service manager does not listen");
    }

    ending.serves(own);
    // It ends in `Ending::end`, unless it cannot begin.
    let ended = session.run();
    ending.finish();
    ended.map_err(|e| Failure::system(format!("the kernel connection failed: {e}")))
}

/// mount(8) starts this program by other names than people do; the process list shows one.
fn one_name() {
    if let Err(error) = nix::sys::prctl::set_name(c"dfs-fuse") {
        tracing::debug!(%error, "the process keeps the name it was started by");
    }
}

/// The first touch of a huge page clears 2 MiB while a program waits for its answer.
fn small_pages() {
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::debug!(%error, "cannot do without huge pages");
    }
}

/// Each large file in use takes descriptors of this process: all that the system allows may.
fn many_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
}

/// Waits for a server that cannot be reached yet, in the background. A signal ends the process.
fn wait_for_server(server: &Address, reporter: &mut Reporter) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let fail = |e: std::io::Error| Failure::system(format!("cannot start: {e}"));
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

/// Has the server let this machine in, if an option says how: with an invitation, unless that was done before, or
/// with a ticket.
async fn enter(args: &MountArgs) -> Result<()> {
    let Address::Tcp(server) = &args.source.server else { return Ok(()) };
    let (option, entered) = match &args.options.invitation {
        _ if args.options.ticket => ("sec", transport::ticket(server).await.map(Some)),
        Some(invitation) => ("invite", transport::join(server, invitation, true).await),
        None => return Ok(()),
    };
    let name = entered.map_err(|e| Failure::mount(format!("option '{option}': {}", e.message)))?;
    if let Some(name) = name {
        tracing::info!(server, name, "the server has let this machine in");
    }
    Ok(())
}

/// Refuses a mount on which everybody would be nobody.
async fn check_multiuser(server: &Address) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::usage(
            "option 'multiuser' is for root, who can show the tickets of others",
        ));
    }
    reach::server(server).await?;
    let checked = transport::Introducer::new(server).check().await;
    checked.map_err(|e| Failure::mount(format!("option 'multiuser': {}", e.message)))
}

/// Connects to the server.
fn start_client(runtime: &Handle, config: Config, notifier: Arc<Notifier>) -> Result<Arc<Vfs>> {
    let server = config.server.to_string();
    runtime.block_on(async {
        reach::server(&config.server).await?;
        match tokio::time::timeout(START_MAX, Vfs::start(config, notifier, runtime.clone())).await {
            Ok(Ok(vfs)) => {
                vfs.look_from_outside().await;
                Ok(Arc::new(vfs))
            }
            Ok(Err(error)) => Err(Failure::mount(error.to_string())),
            Err(_) => Err(Failure::mount(format!(
                "server {server} took the connection but did not answer within {} s",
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
    ending: &Arc<Ending>,
) -> Result<(Session<Driver>, Insight)> {
    let start = || {
        let passthrough = args.options.passthrough.then_some(cache);
        let (vfs, runtime, served) = (ending.vfs.clone(), ending.runtime.clone(), ending.clone());
        let driver = Driver::new(vfs, runtime, passthrough, move || served.end())?;
        let about = driver.entering().parts();
        let (busy_poll, insight) = (driver.busy_poll(), driver.insight());
        let session = Session::new(driver, mountpoint, &mounting::config(args))?;
        if let Err(error) = crate::watchdog::start(mountpoint) {
            tracing::debug!(%error, "no watchdog aborts the connection if this daemon is killed");
        }
        ending.follow_cache();
        let device = || session.as_fd().try_clone_to_owned();
        busy_poll.attach(device()?);
        let sink = Device::new(session.notifier(), device()?, about, mountpoint.to_owned());
        ending.notifier.attach(Box::new(sink))?;
        Ok((session, insight))
    };
    start().map_err(|e: std::io::Error| {
        let why = mounting::explain(&e);
        Failure::mount(format!("cannot mount on {}: {why}", mountpoint.display()))
    })
}

fn client_config(args: &MountArgs, mountpoint: &Path, place: &Place) -> Config {
    let options = &args.options;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let description =
        format!("{}:{} (process {})", host.trim(), mountpoint.display(), std::process::id());
    Config {
        server: args.source.server.clone(),
        subtree: args.source.subtree.clone(),
        cache_dir: place.cache.clone(),
        cache_bytes: place.cache_bytes,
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
