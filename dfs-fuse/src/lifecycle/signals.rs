//! Signal handling: SIGTERM and SIGINT end the mount, and SIGHUP reopens the log.

use crate::exit::{Failure, Result};
use crate::mount::mounting::{self, OwnMount};
use nix::sys::signal::{SigSet, Signal};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// How long a busy mount may continue after it was detached.
const DETACHED_MAX: Duration = Duration::from_secs(5);

fn termination_signals() -> SigSet {
    [Signal::SIGTERM, Signal::SIGINT].into_iter().collect()
}

/// Blocks the signals that [`watch`] handles, and SIGIO, which only reports that a cache file was
/// opened. Call before any thread starts, because threads inherit the mask.
pub fn block() -> Result<()> {
    let mut blocked = termination_signals();
    blocked.extend([Signal::SIGHUP, Signal::SIGIO]);
    blocked.thread_block().map_err(|e| Failure::system(format!("cannot block signals: {e}")))
}

/// Sets whether SIGTERM and SIGINT kill the process. For use before the mount exists.
pub fn may_end(yes: bool) -> nix::Result<()> {
    if yes { termination_signals().thread_unblock() } else { termination_signals().thread_block() }
}

/// Waits for a termination signal.
fn wait() -> nix::Result<Signal> {
    loop {
        match next()? {
            Signal::SIGHUP => dfs_logs::reopen(),
            signal => return Ok(signal),
        }
    }
}

/// Waits for a termination signal or SIGHUP.
pub(crate) fn next() -> nix::Result<Signal> {
    (termination_signals() | Signal::SIGHUP).wait()
}

/// Starts the signal thread. The first termination signal unmounts, which ends the session loop. A
/// busy mount is detached instead, and `finish` saves its data after [`DETACHED_MAX`]. A second
/// signal exits immediately.
pub fn watch(own: Arc<OwnMount>, finish: impl Fn() + Send + 'static) -> std::io::Result<()> {
    watch_with(own, true, finish)
}

/// Like [`watch`], but ignores later signals unless a second one `exits`.
pub(crate) fn watch_with(
    own: Arc<OwnMount>,
    exits: bool,
    finish: impl Fn() + Send + 'static,
) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name("dfs-signals".to_owned());
    thread.spawn(move || {
        let Ok(signal) = wait() else { return };
        tracing::info!(%signal, "unmounting");
        std::thread::spawn(move || {
            if let Ok(signal) = wait()
                && exits
            {
                tracing::warn!(%signal, "second signal, exiting immediately");
                std::process::exit(1);
            }
        });
        // A service manager may already have unmounted it.
        if let Err(error) = own.end(mounting::unmount)
            && error.kind() != ErrorKind::InvalidInput
        {
            tracing::warn!(%error, "mount is in use, detaching it");
            if let Err(error) = own.end(mounting::detach) {
                tracing::error!(%error, "cannot detach the mount");
            }
        }
        // Usually the process ends by itself long before this.
        std::thread::sleep(DETACHED_MAX);
        finish();
        std::process::exit(0);
    })?;
    Ok(())
}
