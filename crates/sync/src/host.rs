//! What a sync needs from its machine besides files and clocks. The simulator replaces it.

use dfs_client::config::Dialer;
use dfs_paths::client::{Bandwidth, Client};
use dfs_paths::failure::{Result, joined};
use dfs_threads::Threads;
use nix::sys::inotify::{Inotify, InotifyEvent};
use std::io::Write;
use std::pin::Pin;

/// The next events of an inotify queue.
pub type NextEvents<'a> = Pin<Box<dyn Future<Output = nix::Result<Vec<InotifyEvent>>> + Send + 'a>>;

/// The machine on which a sync runs.
pub trait Host: Send + Sync {
    /// The host name, which is a part of the names of conflict copies.
    fn name(&self) -> String;

    /// Where blocking work runs.
    fn threads(&self) -> Threads;

    /// Opens connections to the server in place of the operating system.
    fn dialer(&self) -> Option<Dialer>;

    /// Waits for events. It runs in a service of [`Host::threads`], and may block if that may.
    fn read_events<'a>(&'a self, queue: &'a Inotify) -> NextEvents<'a>;

    /// Shows lines of text to the user. A failure is ignored, so that it does not stop the sync.
    fn print(&self, text: &str, is_warning: bool);
}

impl dyn Host {
    /// Runs work that blocks on the disk. It starts at once, and runs to its end in any case.
    pub(super) fn blocking<T, F>(&self, work: F) -> impl Future<Output = T> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let running = self.threads().spawn_blocking(work);
        async move { joined(running.await) }
    }

    /// A daemon has its own retries and reports an outage, so only a single run `waits`.
    pub(super) async fn connect(
        &self,
        server: &str,
        limit: Bandwidth,
        waits: bool,
    ) -> Result<Client> {
        match self.dialer() {
            Some(dialer) => Client::connect_with(dialer, &self.name()).await,
            None if waits => Box::pin(Client::connect_waiting(server, "sync", limit)).await,
            None => Client::connect_limited(server, "sync", limit).await,
        }
    }
}

/// The real machine.
pub struct ThisHost;

impl Host for ThisHost {
    fn name(&self) -> String {
        dfs_paths::local::host()
    }

    fn threads(&self) -> Threads {
        Threads::Many
    }

    fn dialer(&self) -> Option<Dialer> {
        None
    }

    fn read_events<'a>(&'a self, queue: &'a Inotify) -> NextEvents<'a> {
        Box::pin(async { queue.read_events() })
    }

    fn print(&self, text: &str, is_warning: bool) {
        let _ = match is_warning {
            true => std::io::stderr().write_all(text.as_bytes()),
            false => std::io::stdout().write_all(text.as_bytes()),
        };
    }
}
