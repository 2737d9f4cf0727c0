//! The signals of a server, handled in every role and from the start of the process.

use crate::tasks::Tasks;
use anyhow::Result;
use tokio::signal::unix::{Signal, SignalKind, signal};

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
        Ok(Signals { terminate, interrupt: signal(SignalKind::interrupt())? })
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
