//! A daemon that a keeper has started. The first one mounts, and the others take over.

use super::kernel::Kernel;
use super::link::{self, Link, Message, tag};
use super::upgrade;
use crate::cache::registry::CacheLock;
use crate::exit::{Failure, Result};
use crate::lifecycle::connection::Connection;
use crate::lifecycle::daemonize::Reporter;
use crate::lifecycle::plan::Plan;
use crate::lifecycle::shutdown::Shutdown;
use crate::lifecycle::{daemon, watchdog};
use crate::mount::mounting::OwnMount;
use crate::mount::personal;
use crate::notifier::Notifier;
use dfs_client::handover::Table;
use dfs_client::vfs::Takeover;
use dfs_threads::Threads;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Instant;

fn failed(what: &str) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::system(format!("cannot {what}: {error}"))
}

/// Serves the mount until it ends.
pub(super) fn run() -> Result<()> {
    let link = take_link().map_err(failed("reach the keeper"))?;
    let mut received = BTreeMap::<u8, Message>::new();
    while !received.contains_key(&tag::START) {
        let message = link.receive().ok_or(Failure::usage("only a keeper uses this argument"))?;
        received.insert(message.tag, message);
    }
    let plan = link::decode_plan(&received[&tag::START].payload)?;
    let number = received.get(&tag::DEVICE).map(|it| String::from_utf8_lossy(&it.payload).into());
    let mut take = |tag| received.remove(&tag).and_then(|message| message.descriptor);
    let (Some(table), Some(lock)) = (take(tag::TABLE), take(tag::LOCK)) else {
        return Err(Failure::system("the keeper has sent no descriptors"));
    };
    let (mut reporter, _watchdog) = (Reporter::to(take(tag::CALLER)), take(tag::WATCHDOG));
    let own =
        number.zip(take(tag::DEVICE)).map(|(it, fd)| OwnMount::known(&plan.mountpoint, it, fd));
    let lock = CacheLock::shared(&plan.location.cache, lock.into());
    let result = serve(&plan, Arc::new(link), table, lock, own, &mut reporter);
    result.inspect_err(|failure| daemon::report_failure(failure, &mut reporter))
}

/// Moves the socket from the standard input, which child processes would inherit.
fn take_link() -> io::Result<Link> {
    let link = Link(io::stdin().as_fd().try_clone_to_owned()?);
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    Ok(link)
}

fn serve(
    plan: &Plan,
    link: Arc<Link>,
    table: OwnedFd,
    mut lock: CacheLock,
    own: Option<OwnMount>,
    reporter: &mut Reporter,
) -> Result<()> {
    // The keeper's ID is the same for all daemons of the mount.
    let endpoint = daemon::prepare_process(plan, &mut lock, std::os::unix::process::parent_id())?;
    let table = Table::open(table.into()).map_err(failed("read the handover table"))?;
    // Without its keeper, the daemon continues alone.
    let keeper = link.clone();
    let notify = move |tag| drop(keeper.send(tag, &[], None));
    let (shutdown, connection, own, takeover, _watchdog) = match own {
        Some(own) => {
            let (shutdown, connection, takeover) = take_over(plan, lock, &table, &own)?;
            (shutdown, connection, own, Some(takeover), None)
        }
        None => {
            let shutdown = daemon::connect(plan, lock, table, reporter)?;
            let mounted = mount(plan, &shutdown, &link).inspect_err(|_| shutdown.finish())?;
            (shutdown, mounted.0, mounted.1, None, Some(mounted.2))
        }
    };
    // The client must be dropped inside its runtime.
    let _inside = shutdown.runtime.enter();
    let notify_later = notify.clone();
    shutdown.before_finish(move || notify_later(tag::STOPPING));
    connection.serve(plan, &shutdown, own, endpoint, || match takeover {
        Some(takeover) => drop(dfs_threads::spawn(complete(takeover, move || notify(tag::READY)))),
        None => {
            notify(tag::READY);
            reporter.ready();
        }
    })
}

/// Mounts, and gives the keeper its descriptors. Also returns the watchdog's pipe.
fn mount(
    plan: &Plan,
    shutdown: &Arc<Shutdown>,
    link: &Link,
) -> Result<(Connection, OwnMount, io::PipeWriter)> {
    let _inside = shutdown.runtime.enter();
    let open = |driver| daemon::mount_driver(plan, &shutdown.vfs, driver);
    let connection = Connection::open(plan, shutdown, open)?;
    let own = connection.announce(plan)?;
    let hand_over = || {
        let (number, (reader, writer)) =
            (own.device().ok_or(io::ErrorKind::NotFound)?, io::pipe()?);
        if let Err(error) = watchdog::watch(&plan.mountpoint, reader) {
            tracing::debug!(%error, "cannot start the watchdog for the FUSE connection");
        }
        link.send(tag::WATCHDOG, &[], Some(writer.as_fd()))?;
        link.send(tag::DEVICE, number.as_bytes(), Some(own.connection()))?;
        match upgrade::bind(number) {
            Ok(listener) => link.send(tag::LISTENER, &[], Some(listener.as_fd()))?,
            Err(error) => tracing::warn!(%error, "this mount cannot be upgraded"),
        }
        Ok(writer)
    };
    let watchdog = hand_over().map_err(failed("give the mount to its keeper"))?;
    Ok((connection, own, watchdog))
}

/// Continues the mount of a dead daemon, as far as that needs no server.
fn take_over(
    plan: &Plan,
    lock: CacheLock,
    table: &Table,
    own: &OwnMount,
) -> Result<(Arc<Shutdown>, Connection, Takeover)> {
    let (runtime, notifier) = (daemon::start_runtime()?, Notifier::new(Threads::Many));
    let _inside = runtime.enter();
    let kernel = Kernel { device: own.connection(), table };
    match kernel.resend() {
        Err(_) if own.has_ended().unwrap_or(false) => {}
        resent => resent.map_err(failed("have the requests sent again"))?,
    }
    let config = daemon::client_config(plan);
    let takeover = Takeover::begin(config, notifier.clone(), runtime.clone(), table.clone())
        .map_err(|error| Failure::mount(format!("cannot take over the mount: {error}")))?;
    let (vfs, mountpoint) = (takeover.vfs().clone(), plan.mountpoint.clone());
    let shutdown = Arc::new(Shutdown::for_mount(vfs, notifier, runtime.clone(), lock, mountpoint));
    let connection = Connection::open(plan, &shutdown, |driver| {
        runtime.spawn(driver.after_takeover());
        for (place, ino) in driver.known_directories() {
            takeover.add_directory(place, ino);
        }
        kernel.session(driver, personal::config(&plan.args, &shutdown.vfs))
    })?;
    Ok((shutdown, connection, takeover))
}

/// Completes a takeover, or exits so that the next daemon can try again.
async fn complete(takeover: Takeover, ready: impl FnOnce() + Send + 'static) {
    let began = Instant::now();
    // A task of its own reports a panic.
    let error = match dfs_threads::spawn(takeover.complete(ready)).await {
        Ok(Ok(())) => {
            return tracing::info!(ms = began.elapsed().as_millis() as u64, "took over the mount");
        }
        Ok(Err(error)) => error.to_string(),
        Err(panic) => panic.to_string(),
    };
    tracing::error!(error, "cannot take over the mount");
    std::process::exit(crate::exit::MOUNT.into());
}
