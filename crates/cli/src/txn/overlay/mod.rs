//! An overlay in user space, for users other than root: in a user namespace, overlayfs cannot
//! rename a directory of the lower layer.
//!
//! Changed names are kept in memory and changed inodes in a staging directory. When the command has
//! ended, both are exported as an upper layer of overlayfs, so the commit is the same for all
//! users.
//!
//! A thread of `dfs txn run` serves the mount. That process stays outside the command's mount
//! namespace, so it sees the lower layer and can never wait for its own mount. It holds the only
//! descriptor of the connection, so its death fails the command's calls and blocks none.

mod connection;
mod export;
mod files;
mod fuse;
mod inodes;
mod names;

use super::layer::LinkedFiles;
use super::upper;
use dfs_core::mountinfo;
use dfs_paths::failure::{Failure, Result};
use dfs_paths::mounts;
use fuse::SharedOverlay;
use inodes::Overlay;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

pub use connection::connect;

/// The FUSE server of one command. It runs until this process ends.
pub struct Server(Arc<SharedOverlay>);

impl Server {
    /// Waits in the background for [`connect`]. `None` if these directories are unsuitable;
    /// overlayfs then decides whether it can use them.
    pub fn start(lower: &Path, upper: &Path, staging: &Path) -> Option<Server> {
        let table = mounts::table();
        let is_inside = |at: &Path| at != lower && at.starts_with(lower);
        if mountinfo::parse(&table).any(|mount| is_inside(&mount.mountpoint))
            || mounts::at(&table, &staging.canonicalize().ok()?).is_some()
        {
            return None;
        }
        upper::probe(staging).ok()?;
        let overlay = Mutex::new(Some(Overlay::new(lower, upper, staging).ok()?));
        let shared = Arc::new(SharedOverlay { overlay, thread: OnceLock::new() });
        let (server, socket) = (Server(shared.clone()), connection::listen(staging).ok()?);
        // A failure closes the connection, which fails the command's calls.
        let serve = move || {
            let device = connection::accept(socket)?;
            // This process holds the lower files of all the command's processes. The command has
            // started, and keeps its own limit.
            let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
            let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
            fuse::serve(shared, device)
        };
        std::thread::Builder::new().name("overlay".into()).spawn(serve).ok()?;
        Some(server)
    }

    /// Passes `SIGINT` on to a call in progress, because the lower layer may wait for an
    /// unreachable server. Returns whether it sent the signal, which this process then receives
    /// again.
    pub fn interrupt(&self) -> bool {
        let busy = self.0.thread.get().filter(|_| self.0.overlay.try_lock().is_err());
        // Given a thread ID, Linux delivers the signal to that thread.
        busy.is_some_and(|thread| kill(*thread, Signal::SIGINT).is_ok())
    }

    /// Writes the upper layer; later calls on the mount fail. `None` if nothing was mounted.
    pub fn finish(&self) -> Result<Option<LinkedFiles>> {
        let overlay = self.0.overlay.lock().ok().and_then(|mut overlay| overlay.take());
        let overlay =
            overlay.ok_or_else(|| Failure::line("nothing is changed: the overlay has failed"))?;
        self.0.thread.get().map(|_| export::export(overlay)).transpose()
    }
}
