//! The signals of a server, handled in every role and from the start of the process.

use crate::tasks::Tasks;
use anyhow::Result;
use nix::libc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Set by a stop signal. The process then exits where it would restart.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);
/// Set before the process replaces itself. A stop signal then ends it immediately.
static IS_RESTARTING: AtomicBool = AtomicBool::new(false);

/// Records that the process must exit instead of restarting.
pub(super) fn note_stop() {
    IS_STOPPING.store(true, Ordering::SeqCst);
}

/// Whether a stop signal has arrived.
pub(super) fn is_stopping() -> bool {
    IS_STOPPING.load(Ordering::SeqCst)
}

/// Exits if a stop signal has arrived, or when one arrives from now on.
pub(super) fn exit_on_stop() {
    IS_RESTARTING.store(true, Ordering::SeqCst);
    if is_stopping() {
        std::process::exit(0);
    }
}

/// Records a stop signal in its handler, because the runtime has ended before a restart.
#[allow(unsafe_code)]
fn record_stops(signal: libc::c_int) -> std::io::Result<()> {
    let handler = || {
        note_stop();
        if IS_RESTARTING.load(Ordering::SeqCst) {
            // SAFETY: `_exit` has no preconditions.
            unsafe { libc::_exit(0) }
        }
    };
    // SAFETY: atomics and `_exit` are async-signal-safe, and the handler cannot panic.
    unsafe { signal_hook_registry::register(signal, handler) }.map(drop)
}

/// Receives the requests to stop.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// From now on SIGHUP reopens the log file, and SIGTERM and SIGINT are queued for
    /// [`Signals::stop`]. Must be called inside the runtime.
    pub fn install(tasks: &Tasks) -> Result<Signals> {
        let mut hangups = signal(SignalKind::hangup())?;
        tasks.spawn("log reopening", async move {
            while hangups.recv().await.is_some() {
                dfs_logs::reopen();
            }
        });
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        [libc::SIGTERM, libc::SIGINT].into_iter().try_for_each(record_stops)?;
        Ok(Signals { terminate, interrupt })
    }

    /// Returns when the process is asked to stop.
    pub async fn stop(&mut self) {
        let signal = tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        };
        tracing::info!(signal, "stopping");
    }
}

#[test]
fn regression_stop_signal_is_recorded_after_the_runtime_has_ended() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let signals = runtime.block_on(async { Signals::install(&Tasks::default()) }).unwrap();
    drop((signals, runtime));
    assert!(!is_stopping());
    nix::sys::signal::raise(nix::sys::signal::SIGTERM).unwrap();
    assert!(is_stopping());
}
