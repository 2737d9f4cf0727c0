//! The connection to the kernel: attaches the driver and the notifier, and serves requests.

use crate::attr::IdMap;
use crate::cache::location::lock_records;
use crate::command::cli::MountArgs;
use crate::driver::{Diagnostics, Driver};
use crate::events::Events;
use crate::exit::{Failure, Result};
use crate::lifecycle::control::{ControlServer, ListenerGuard};
use crate::lifecycle::plan::Plan;
use crate::lifecycle::shutdown::Shutdown;
use crate::lifecycle::signals;
use crate::metrics::Endpoint;
use crate::mount::mounting::{self, OwnMount};
use crate::mount::{personal, utab};
use crate::notifier::Device;
use crate::process::working_directories;
use crate::requests::gate::Gate;
use dfs_client::vfs::Vfs;
use fuser::Session;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

/// A connection whose requests wait in the kernel until it is served.
pub(crate) struct Connection {
    session: Session<Driver>,
    diagnostics: Diagnostics,
    numbers: IdMap,
    gate: Arc<Gate>,
}

impl Connection {
    /// Builds the driver, and lets `open` give it a session.
    pub(crate) fn open(
        plan: &Plan,
        shutdown: &Arc<Shutdown>,
        open: impl FnOnce(Driver) -> io::Result<Session<Driver>>,
    ) -> Result<Connection> {
        let (Plan { args, mountpoint, location }, options) = (plan, &plan.args.options);
        let events = options.events.then(|| subscribe(shutdown)).transpose()?;
        let person = personal::person(args)?;
        person.iter().for_each(|person| personal::restrict(args, &shutdown.vfs, person));
        let start = || {
            let passthrough = options.uses_passthrough().then_some(&*location.cache);
            let (vfs, runtime, served) =
                (shutdown.vfs.clone(), shutdown.runtime.clone(), shutdown.clone());
            apply_options(args, &vfs);
            let driver = Driver::new(vfs, runtime, passthrough, move || served.end())?
                .for_person(person)
                .mounted_on(mountpoint, shutdown.notifier.clone())
                .with_events(events.clone());
            let (numbers, recent_inodes) = driver.entry_builder().parts();
            let (busy_poll, diagnostics) = (driver.busy_poll(), driver.diagnostics());
            let gate = driver.gate();
            let session = open(driver)?;
            shutdown.follow_cache();
            let device = || session.as_fd().try_clone_to_owned();
            busy_poll.attach(device()?);
            let (notifier, path) = (session.notifier(), mountpoint.clone());
            let mut sink =
                Device::for_session(notifier, device()?, numbers.clone(), recent_inodes, path)
                    .with_events(events.clone());
            if options.restarts() {
                sink.isolate(session.as_fd().as_raw_fd());
            }
            shutdown.notifier.attach(Box::new(sink))?;
            events.iter().try_for_each(|events| events.raise_at(mountpoint.clone()))?;
            Ok(Connection { session, diagnostics, numbers, gate })
        };
        start().map_err(|e: io::Error| {
            let why = mounting::explain(&e);
            Failure::mount(format!("cannot mount on {}: {why}", mountpoint.display()))
        })
    }

    /// A new descriptor of `/dev/fuse` for this connection.
    pub(crate) fn device(&self) -> Result<OwnedFd> {
        let device = self.session.as_fd().try_clone_to_owned();
        device.map_err(|e| Failure::system(format!("cannot duplicate the FUSE descriptor: {e}")))
    }

    /// Identifies and registers a mount that was just made.
    pub(crate) fn announce(&self, plan: &Plan) -> Result<OwnMount> {
        let own = OwnMount::at(&plan.mountpoint, self.device()?);
        mounting::raise_read_ahead(&plan.mountpoint);
        utab::add(plan.args.listed_source(), &plan.mountpoint);
        Ok(own)
    }

    /// Calls `ready`, and serves the mount until it ends.
    pub(crate) fn serve(
        self,
        plan: &Plan,
        shutdown: &Arc<Shutdown>,
        own: OwnMount,
        endpoint: Option<Endpoint>,
        ready: impl FnOnce(),
    ) -> Result<()> {
        let (Plan { args, mountpoint, location }, own) = (plan, Arc::new(own));
        let has_account = shutdown.vfs.client().session.acts_as().is_some();
        shutdown.announce(|holder| {
            holder.mountpoint = Some(mountpoint.clone());
            holder.has_account = has_account;
        });
        let inherit = |device| shutdown.vfs.inherit_lost_locks(&lock_records()?, device);
        if let Some(Err(error)) = own.device().map(inherit) {
            tracing::warn!(%error, "cannot open the records of locks in the runtime directory");
        }
        if let Some(device) = own.device() {
            let vfs = shutdown.vfs.clone();
            dfs_threads::spawn_on(
                &shutdown.runtime,
                working_directories::follow(vfs, self.numbers, device.into()),
            );
        }
        dfs_threads::spawn_on(&shutdown.runtime, shutdown.vfs.clone().keep_copying_conflicts());
        let (gate, for_signals) = (self.gate, shutdown.clone());
        let finish = move || {
            gate.close();
            for_signals.finish();
        };
        // A keeper passes its signals on, so one `killall` would count twice.
        signals::watch_with(own.clone(), !args.options.restarts(), finish)
            .map_err(|e| Failure::system(format!("cannot start a thread: {e}")))?;
        tracing::info!(source = args.source_text, mountpoint = %mountpoint.display(),
            cache = %location.cache.display(), cache_bytes = location.cache_bytes, "mounted");
        let (vfs, mountpoint) = (shutdown.vfs.clone(), mountpoint.clone());
        let control = ControlServer { vfs, insight: self.diagnostics, mountpoint };
        let _listening = listen(control, own.device(), endpoint);
        ready();
        shutdown.serves(own);
        // The process exits in `Shutdown::end`, unless the session fails to start.
        let ended = self.session.run();
        shutdown.finish();
        ended.map_err(|e| Failure::system(format!("the kernel connection failed: {e}")))
    }
}

/// Serves the control socket and the metrics. The mount works without them.
fn listen(
    control: ControlServer,
    device: Option<&str>,
    endpoint: Option<Endpoint>,
) -> Option<ListenerGuard> {
    if let Some(Err(error)) = endpoint.map(|endpoint| endpoint.start(control.vfs.clone())) {
        tracing::error!(%error, "cannot serve metrics");
    }
    let listening = control.listen_for(device);
    listening.inspect_err(|error| tracing::warn!(%error, "cannot open the control socket")).ok()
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
    if let Some(bytes) = crate::options::metadata_cache_bytes(&args.option_text) {
        vfs.client().metadata.set_size_limit(bytes);
    }
    if options.flags.sync || options.flags.dirsync {
        vfs.set_dirsync();
    }
    if options.passthrough != Some(true) {
        vfs.limit_passthrough_to_history();
    } else if !options.read_only {
        tracing::info!(
            "passthrough=on applies only to snapshots and old trees: the mount is writable"
        );
    }
}
