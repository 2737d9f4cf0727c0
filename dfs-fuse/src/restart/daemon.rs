//! A daemon that a keeper has started. The first one mounts, and the others take over.

use super::kernel::Kernel;
use super::link::{self, Link, Message, tag};
use super::upgrade;
use crate::cache::holder::Holder;
use crate::cache::registry::CacheLock;
use crate::exit::{Failure, Result};
use crate::lifecycle::connection::Connection;
use crate::lifecycle::daemonize::Reporter;
use crate::lifecycle::plan::Plan;
use crate::lifecycle::shutdown::Shutdown;
use crate::lifecycle::{daemon, signals, watchdog};
use crate::mount::mounting::{self, OwnMount};
use crate::notifier::Notifier;
use dfs_client::config::RetryPolicy;
use dfs_client::handover::Table;
use dfs_client::vfs::Takeover;
use dfs_threads::Threads;
use fuser::Session;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How often a waiting successor checks whether its mount still exists, and answers for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A server that has not accepted the successor within this time counts as unreachable.
const CONNECT_WAIT: Duration = Duration::from_secs(2);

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
    let result = serve(&plan, Arc::new(link), (table, lock), own, &mut reporter);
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
    (table, mut lock): (OwnedFd, CacheLock),
    own: Option<OwnMount>,
    reporter: &mut Reporter,
) -> Result<()> {
    let endpoint = daemon::prepare_process(plan, &mut lock)?;
    let table = Table::open(table.into()).map_err(failed("read the handover table"))?;
    let (shutdown, connection, own, _watchdog) = match own {
        Some(own) => {
            let (shutdown, connection) = take_over(plan, lock, &table, &own)?;
            (shutdown, connection, own, None)
        }
        None => {
            let shutdown = daemon::connect(plan, lock, table, reporter)?;
            let mounted = mount(plan, &shutdown, &link).inspect_err(|_| shutdown.finish())?;
            (shutdown, mounted.0, mounted.1, Some(mounted.2))
        }
    };
    // The client must be dropped inside its runtime.
    let _inside = shutdown.runtime.enter();
    // Without its keeper, the daemon continues alone.
    let notify = move |tag| drop(link.send(tag, &[], None));
    let notify_later = notify.clone();
    shutdown.before_finish(move || notify_later(tag::STOPPING));
    connection.serve(plan, &shutdown, own, endpoint, || {
        notify(tag::READY);
        reporter.ready();
    })
}

/// Mounts, and gives the keeper its descriptors. Also returns the watchdog's pipe.
fn mount(
    plan: &Plan,
    shutdown: &Arc<Shutdown>,
    link: &Link,
) -> Result<(Connection, OwnMount, io::PipeWriter)> {
    let _inside = shutdown.runtime.enter();
    let open = |driver| Session::new(driver, &plan.mountpoint, &mounting::config(&plan.args));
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

/// Continues the mount of a dead daemon. After a failure, the next one can try again.
fn take_over(
    plan: &Plan,
    mut lock: CacheLock,
    table: &Table,
    own: &OwnMount,
) -> Result<(Arc<Shutdown>, Connection)> {
    let (runtime, notifier) = (daemon::start_runtime()?, Notifier::new(Threads::Many));
    let _inside = runtime.enter();
    let kernel = Kernel { device: own.connection(), table };
    let waiting = Waiting { plan, own, kernel, runtime: &runtime, since: Instant::now() };
    let config = daemon::client_config(plan);
    let begin = Takeover::begin(config, notifier.clone(), runtime.clone(), table.clone());
    // Their callers can then be killed while they wait.
    let resent = kernel.resend().map_err(failed("have the requests sent again"));
    let takeover = resent
        .and_then(|()| waiting.until(begin, || waiting.since.elapsed() >= CONNECT_WAIT))
        .inspect_err(|_| lock.announce(|it| waiting.report(it)))?;
    let (vfs, mountpoint) = (takeover.vfs().clone(), plan.mountpoint.clone());
    let shutdown = Arc::new(Shutdown::for_mount(vfs, notifier, runtime.clone(), lock, mountpoint));
    let mut release_locks = None;
    let connection = Connection::open(plan, &shutdown, |driver| {
        release_locks = Some(driver.release_inherited_locks());
        for (place, ino) in driver.known_directories() {
            takeover.add_directory(place, ino);
        }
        kernel.session(driver, mounting::config(&plan.args))
    });
    let complete = || waiting.until(takeover.complete(), || shutdown.vfs.is_unreachable());
    let connection = connection
        .and_then(|connection| complete().map(|()| connection))
        .inspect_err(|_| shutdown.announce(|it| waiting.report(it)))?;
    release_locks.map(|task| runtime.spawn(task));
    tracing::info!(ms = waiting.since.elapsed().as_millis() as u64, "took over the mount");
    Ok((shutdown, connection))
}

/// A successor that cannot serve requests yet.
struct Waiting<'a> {
    plan: &'a Plan,
    own: &'a OwnMount,
    kernel: Kernel<'a>,
    runtime: &'a Handle,
    since: Instant,
}

impl Waiting<'_> {
    /// Tells `umount` that this daemon has not saved anything.
    fn report(&self, holder: &mut Holder) {
        let text = "a new daemon had not reached the server yet; any unsaved data stays \
                    in the cache directory, and the next mount saves it";
        holder.left = self.own.has_ended().unwrap_or(false).then(|| text.into());
    }

    /// Runs a step that may wait for the server. Meanwhile, an unmount or a termination signal ends
    /// the process, and the requests of a soft mount fail after its timeout.
    fn until<T: Send + 'static>(
        &self,
        step: impl Future<Output = dfs_core::Result<T>> + Send + 'static,
        is_unreachable: impl Fn() -> bool,
    ) -> Result<T> {
        let (sender, receiver) = mpsc::channel();
        let task = self.runtime.spawn(async move { drop(sender.send(step.await)) });
        let (mut pause, mut has_failed_requests) = (CHECK_INTERVAL, false);
        let result = loop {
            match receiver.recv_timeout(pause) {
                Ok(result) => break result.map_err(|error| error.to_string()),
                Err(RecvTimeoutError::Disconnected) => break Err("it has panicked".into()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let _ = signals::may_end(true);
            if self.own.has_ended().unwrap_or(false) {
                break Err("it was unmounted; any unsaved data stays in the cache".into());
            }
            if let RetryPolicy::Soft(limit) = self.plan.args.options.patience
                && self.since.elapsed() >= limit
            {
                (pause, has_failed_requests) = (Duration::ZERO, true);
                // A failure shows in the next round.
                let _ = self.kernel.fail_next(|| task.is_finished());
            } else if self.plan.args.options.patience == RetryPolicy::Hard && is_unreachable() {
                let _ = self.kernel.answer_for_mount_point();
            }
        };
        let _ = signals::may_end(false);
        if has_failed_requests {
            self.kernel.resend().map_err(failed("have the requests sent again"))?;
        }
        result.map_err(|why| Failure::mount(format!("cannot take over the mount: {why}")))
    }
}
