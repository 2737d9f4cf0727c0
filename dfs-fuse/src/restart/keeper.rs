//! The keeper: holds a mount's descriptors, and starts a new daemon when the last one has died.
//!
//! An upgrade is a kill, followed by the start of another program. The keeper never touches the
//! mount, and only passes signals on.

use super::link::{self, Link, Message, tag};
use super::upgrade::{self, Program, Requester, Target};
use crate::cache::registry::CacheLock;
use crate::exit::{Failure, INTERNAL, Result};
use crate::lifecycle::daemonize::Reporter;
use crate::lifecycle::plan::Plan;
use crate::lifecycle::{daemon, signals};
use crate::mount::mounting::{self, OwnMount};
use crate::mount::utab;
use dfs_core::restart::{CrashLoop, Death};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::fs::{MemfdFlags, memfd_create};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

/// A new program that does not serve requests after this time has failed.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
/// A dead daemon has no exit status while one of its threads waits for the mount.
const STATUS_WAIT: Duration = Duration::from_millis(100);
const STATUS_INTERVAL: Duration = Duration::from_millis(1);

enum Event {
    Message(Message),
    /// The daemon has closed its descriptors.
    Died,
    Signal(Signal),
    Upgrade(Program, Requester),
}

struct Daemon {
    child: Child,
    started: Instant,
    is_ready: bool,
    /// It saves its last data, or was killed for a second termination signal.
    is_stopping: bool,
    /// The upgrade for which it was killed.
    replaced_by: Option<(Program, Requester)>,
    /// The upgrade that has started it, until it is ready.
    on_trial: Option<Requester>,
}

struct Keeper<'a> {
    plan: &'a Plan,
    lock: &'a CacheLock,
    table: OwnedFd,
    program: Program,
    /// The program from before the last upgrade.
    previous: Option<Program>,
    own: Option<OwnMount>,
    watchdog: Option<OwnedFd>,
    has_served: bool,
    /// It has got a termination signal.
    is_terminated: bool,
    crashes: CrashLoop,
    events: (Sender<Event>, Receiver<Event>),
}

/// Keeps the mount until it ends, and exits with the status of its last daemon.
pub(super) fn run(plan: &Plan, lock: &CacheLock, reporter: &mut Reporter) -> Result<()> {
    daemon::start_log(&plan.args, &plan.location)?;
    signals::block()?;
    let failed = |error: io::Error| Failure::system(format!("cannot start the daemon: {error}"));
    let mut keeper = Keeper::new(plan, lock).map_err(failed)?;
    let mut daemon = keeper.start(reporter.pipe()).map_err(failed)?;
    if plan.args.options.background {
        // The caller may be released long before the mount.
        reporter.leave();
    }
    // After the end of the mount, one more daemon saves what a dead one has left.
    let mut is_last = false;
    loop {
        keeper.watch(&mut daemon, reporter);
        if daemon.is_stopping || is_last || !keeper.has_served {
            std::process::exit(keeper.end(daemon));
        }
        is_last = keeper.own.as_ref().is_none_or(|own| own.has_ended().unwrap_or(true));
        daemon = keeper.replace(daemon)?;
        if keeper.is_terminated {
            // It has inherited the keeper's mask, so the signal waits until it can handle it.
            daemon.signal(Signal::SIGTERM);
        }
    }
}

impl<'a> Keeper<'a> {
    fn new(plan: &'a Plan, lock: &'a CacheLock) -> io::Result<Keeper<'a>> {
        // `pkill dfs-fuse` is meant for the daemon.
        nix::sys::prctl::set_name(c"dfs-keeper")?;
        let events = mpsc::channel();
        let sender = events.0.clone();
        let forward =
            move || while signals::next().is_ok_and(|it| sender.send(Event::Signal(it)).is_ok()) {};
        thread::Builder::new().spawn(forward)?;
        Ok(Keeper {
            plan,
            lock,
            table: memfd_create("dfs-handover", MemfdFlags::CLOEXEC)?,
            program: Program::open("/proc/self/exe".as_ref())?,
            previous: None,
            own: None,
            watchdog: None,
            has_served: false,
            is_terminated: false,
            crashes: CrashLoop::default(),
            events,
        })
    }

    fn start(&self, caller: Option<BorrowedFd<'_>>) -> io::Result<Daemon> {
        let (link, theirs) = Link::pair()?;
        let number = self.own.as_ref().and_then(OwnMount::device).unwrap_or_default();
        for (tag, payload, descriptor) in [
            (tag::TABLE, "", Some(self.table.as_fd())),
            (tag::LOCK, "", Some(self.lock.file().as_fd())),
            (tag::CALLER, "", caller),
            (tag::DEVICE, number, self.own.as_ref().map(OwnMount::connection)),
            (tag::WATCHDOG, "", self.watchdog.as_ref().map(AsFd::as_fd)),
        ] {
            descriptor.map_or(Ok(()), |fd| link.send(tag, payload.as_bytes(), Some(fd)))?;
        }
        link.send(tag::START, &link::encode_plan(self.plan), None)?;
        let mut command = self.program.command();
        // The further arguments only identify it in a list of processes.
        command.args([link::SERVE, &self.plan.args.source_text]).arg(&self.plan.mountpoint);
        let child = command.stdin(theirs.0).stdout(Stdio::null()).spawn()?;
        let sender = self.events.0.clone();
        thread::Builder::new().spawn(move || {
            let messages = std::iter::from_fn(|| link.receive()).map(Event::Message);
            messages.chain([Event::Died]).for_each(|event| drop(sender.send(event)));
        })?;
        let (started, replaced_by, on_trial) = (Instant::now(), None, None);
        Ok(Daemon { child, started, is_ready: false, is_stopping: false, replaced_by, on_trial })
    }

    /// Handles events until the daemon is dead. Leaves the caller once the mount exists.
    fn watch(&mut self, daemon: &mut Daemon, reporter: &mut Reporter) {
        loop {
            if daemon.is_ready {
                reporter.leave();
            }
            let time_left = UPGRADE_TIMEOUT.checked_sub(daemon.started.elapsed());
            if time_left.is_none() && daemon.on_trial.is_some() {
                daemon.signal(Signal::SIGKILL);
            }
            match self.events.1.recv_timeout(time_left.unwrap_or(Duration::MAX)) {
                Ok(Event::Died) => return,
                Ok(Event::Message(message)) => self.receive(daemon, message),
                Ok(Event::Signal(Signal::SIGHUP)) if !daemon.is_ready => {}
                Ok(Event::Signal(Signal::SIGHUP)) => daemon.signal(Signal::SIGHUP),
                Ok(Event::Signal(signal)) => {
                    let is_second = std::mem::replace(&mut self.is_terminated, true);
                    daemon.is_stopping |= is_second;
                    daemon.signal(if is_second { Signal::SIGKILL } else { signal });
                }
                Ok(Event::Upgrade(_, requester))
                    if !daemon.is_ready
                        || daemon.is_stopping
                        || self.is_terminated
                        || daemon.replaced_by.is_some() =>
                {
                    requester.reply(Err("its daemon is starting or stopping: try again".into()));
                }
                Ok(Event::Upgrade(program, requester)) => {
                    daemon.replaced_by = Some((program, requester));
                    daemon.signal(Signal::SIGKILL);
                }
                Err(_) => {}
            }
        }
    }

    fn receive(&mut self, daemon: &mut Daemon, Message { tag, payload, descriptor }: Message) {
        match (tag, descriptor) {
            (tag::DEVICE, Some(device)) => {
                let number = String::from_utf8_lossy(&payload).into();
                self.own = Some(OwnMount::known(&self.plan.mountpoint, number, device));
            }
            (tag::WATCHDOG, pipe) => self.watchdog = pipe,
            (tag::LISTENER, Some(listener)) => {
                let sender = self.events.0.clone();
                let accepted = move |program, by| drop(sender.send(Event::Upgrade(program, by)));
                let device =
                    self.own.as_ref().and_then(OwnMount::device).unwrap_or_default().into();
                let target = Target { device, cache: self.plan.location.cache.clone() };
                thread::spawn(move || upgrade::serve(&listener.into(), &target, accepted));
            }
            (tag::READY, _) => {
                (daemon.is_ready, self.has_served) = (true, true);
                daemon::notify_service_manager();
                if let Some(requester) = daemon.on_trial.take() {
                    tracing::info!(pid = daemon.child.id(), "the mount was upgraded");
                    requester.reply(Ok(format!("is now served by process {}", daemon.child.id())));
                }
            }
            (tag::STOPPING, _) => daemon.is_stopping = true,
            _ => {}
        }
    }

    /// Starts the successor of a dead daemon. Fails after a crash loop.
    fn replace(&mut self, mut dead: Daemon) -> Result<Daemon> {
        // The log may have been rotated.
        dfs_logs::reopen();
        let (status, mut on_trial) = (dead.status(), None);
        let was_killed = status.is_none_or(|it| it.signal() == Some(Signal::SIGKILL as i32));
        let mut death =
            Death { uptime: dead.started.elapsed(), was_ready: dead.is_ready, was_killed };
        let mut cause = status.map_or("killed".into(), |status| status.to_string());
        if dead.on_trial.is_some() && death.uptime >= UPGRADE_TIMEOUT {
            cause = "it has not taken over in time; the server may be unreachable".into();
        }
        if let Some((program, requester)) = dead.replaced_by.take() {
            self.previous = Some(std::mem::replace(&mut self.program, program));
            (self.crashes, on_trial) = (CrashLoop::default(), Some(requester));
        } else {
            self.recover(death, &cause, dead.on_trial.take())?;
        }
        thread::spawn(move || dead.child.wait());
        loop {
            match self.start(None) {
                Ok(daemon) => return Ok(Daemon { on_trial, ..daemon }),
                Err(error) => cause = error.to_string(),
            }
            death = Death { uptime: Duration::ZERO, was_ready: false, was_killed: false };
            self.recover(death, &cause, on_trial.take())?;
        }
    }

    /// Chooses the program for the next daemon, and pauses. Fails if none is left.
    fn recover(&mut self, death: Death, cause: &str, on_trial: Option<Requester>) -> Result<()> {
        tracing::warn!(cause, "the daemon has died");
        if let Some(pause) = self.crashes.after(death).filter(|_| on_trial.is_none()) {
            thread::sleep(pause);
            return Ok(());
        }
        let text = "the daemon keeps failing, so the mount has ended; unsaved data is in the cache";
        self.program =
            self.previous.take().ok_or(Failure { status: INTERNAL, message: text.into() })?;
        self.crashes = CrashLoop::default();
        tracing::error!("the new program has failed: returning to the previous one");
        let text = format!("the new program has failed ({cause}), so the previous one continues");
        on_trial.into_iter().for_each(|requester| requester.reply(Err(text.clone())));
        Ok(())
    }

    /// Ends what the daemon has left of the mount, and returns the exit status.
    fn end(&mut self, mut daemon: Daemon) -> i32 {
        if let Some(own) = self.own.take() {
            // Usually it is unmounted already.
            let _ = own.end(mounting::detach);
            utab::remove(&self.plan.mountpoint);
        }
        self.watchdog = None;
        daemon.child.wait().ok().and_then(|status| status.code()).unwrap_or(INTERNAL.into())
    }
}

impl Daemon {
    fn signal(&self, signal: Signal) {
        // It has not been reaped, so the ID is still its own.
        let _ = kill(Pid::from_raw(self.child.id().cast_signed()), signal);
    }

    fn status(&mut self) -> Option<ExitStatus> {
        let until = Instant::now() + STATUS_WAIT;
        loop {
            match self.child.try_wait() {
                Ok(None) if Instant::now() < until => thread::sleep(STATUS_INTERVAL),
                status => return status.ok().flatten(),
            }
        }
    }
}
