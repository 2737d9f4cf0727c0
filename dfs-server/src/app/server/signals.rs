//! The signals of a server, handled in every role and from the start of the process.

use crate::tasks::Tasks;
use anyhow::Result;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Set by a stop signal. The process then exits where it would restart.
static IS_STOPPING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
/// Set before the process replaces itself. A stop signal then ends it immediately.
static IS_RESTARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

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
fn record_stops(signal: c_int) -> std::io::Result<()> {
    flag::register(signal, IS_STOPPING.clone())?;
    flag::register_conditional_shutdown(signal, 0, IS_RESTARTING.clone()).map(drop)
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
        [SIGTERM, SIGINT].into_iter().try_for_each(record_stops)?;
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
    signal_hook::low_level::raise(SIGTERM).unwrap();
    assert!(is_stopping());
}
