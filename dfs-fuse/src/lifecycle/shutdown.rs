//! Shuts a mount down: saves all data, and reports what remains unsaved to umount.

use crate::cache::holder::Holder;
use crate::cache::registry::CacheLock;
use crate::mount::mounting::{self, OwnMount};
use crate::mount::utab;
use crate::notifier::Notifier;
use dfs_client::vfs::Vfs;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Once, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// After the server is unresponsive for this long, unsaved files are reported to umount.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// Longest wait for an unresponsive server. Unsaved data stays in the cache for the next mount.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// Longest wait for a responsive server.
const SAVING_MAX: Duration = Duration::from_secs(600);
/// Interval between checks of the server.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of unsaved files listed in a message.
const NAMED: usize = 5;

// A message states this value.
const _: () = assert!(dfs_core::limits::COURTESY_MAX.as_secs() == 30 * 24 * 3600);

/// The end of a mount, reached by unmounting or by a signal.
pub struct Shutdown {
    /// The client.
    pub vfs: Arc<Vfs>,
    /// The kernel notifier.
    pub notifier: Arc<Notifier>,
    /// The client's runtime.
    pub runtime: Handle,
    mountpoint: PathBuf,
    /// Set once the session serves the kernel.
    own: OnceLock<Arc<OwnMount>>,
    /// Held until everything is saved.
    lock: Mutex<Option<CacheLock>>,
    once: Once,
    before_finish: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Shutdown {
    /// For the mount on `mountpoint`. `lock` is the lock of its cache.
    pub fn for_mount(
        vfs: Arc<Vfs>,
        notifier: Arc<Notifier>,
        runtime: Handle,
        lock: CacheLock,
        mountpoint: PathBuf,
    ) -> Shutdown {
        let lock = Mutex::new(Some(lock));
        let (own, before_finish) = Default::default();
        Shutdown { vfs, notifier, runtime, mountpoint, own, lock, once: Once::new(), before_finish }
    }

    /// Sets what [`finish`](Self::finish) does first.
    pub(crate) fn before_finish(&self, notify: impl Fn() + Send + Sync + 'static) {
        self.before_finish.get_or_init(|| Box::new(notify));
    }

    /// Records that the session now serves the kernel.
    pub fn serves(&self, own: Arc<OwnMount>) {
        // There is one mount in a process.
        let _ = self.own.set(own);
    }

    /// Saves all data and exits after the session has ended. Detaches only this daemon's own mount,
    /// not another one that is now at the mount point.
    pub fn end(&self) {
        let Some(own) = self.own.get() else { return };
        self.finish();
        // A loop that failed leaves its mount behind.
        let left = own.end(mounting::detach).is_ok();
        std::process::exit(i32::from(left));
    }

    /// Updates the daemon's status in the lock file.
    pub fn announce(&self, change: impl FnOnce(&mut Holder)) {
        if let Some(lock) = &mut *self.lock.lock() {
            lock.announce(change);
        }
    }

    /// Restores the lock file and the log whenever the client recreates its cache directory.
    pub fn follow_cache(self: &Arc<Self>) {
        let shutdown = Arc::downgrade(self);
        self.vfs.on_cache_recreated(move || {
            dfs_logs::reopen();
            let Some(shutdown) = shutdown.upgrade() else { return };
            if let Some(lock) = &mut *shutdown.lock.lock() {
                lock.restore();
            }
        });
    }

    /// Saves all data and closes the session, once. A second caller waits for the first.
    pub fn finish(&self) {
        self.once.call_once(|| {
            self.before_finish.get().inspect(|notify| notify());
            self.announce(|holder| holder.mountpoint = None);
            self.notifier.close();
            // Run it on the runtime's thread, so that a hung client cannot block this one.
            let (sender, receiver) = std::sync::mpsc::channel();
            let vfs = self.vfs.clone();
            dfs_threads::spawn_on(&self.runtime, async move {
                vfs.finish_conflict_copies().await;
                vfs.shutdown().await;
                let _ = sender.send(());
            });
            // The user may not wait for the timeout, so the cache is sealed before it too.
            let sealed = Once::new();
            let saved = self.wait_for(&receiver, || {
                sealed.call_once(|| {
                    self.seal_cache();
                    tracing::warn!("waiting for the server; the next mount can save the rest");
                });
            });
            if sealed.is_completed() || !saved || !self.vfs.unsaved().is_empty() {
                self.seal_cache();
            }
            let left = self.describe_unsaved(saved);
            match &left {
                None => tracing::info!("unmounted"),
                Some(left) => tracing::error!("not everything is saved: {left}"),
            }
            utab::remove(&self.mountpoint);
            self.lock.lock().take().into_iter().for_each(|lock| lock.finish(left.clone()));
        });
    }

    fn seal_cache(&self) {
        if let Err(error) = self.vfs.seal_cache() {
            tracing::error!(%error, "a reboot will move unsaved data to the recovery area");
        }
    }

    /// Waits for the client to shut down, and returns false on timeout. While the server is
    /// unreachable, calls `offline` and reports unsaved files to umount.
    fn wait_for(&self, receiver: &Receiver<()>, offline: impl Fn()) -> bool {
        let began = Instant::now();
        let mut silent_since = began;
        loop {
            if receiver.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return true;
            }
            match self.vfs.is_unreachable() {
                true => offline(),
                false => silent_since = Instant::now(),
            }
            if silent_since.elapsed() >= SILENCE_MAX || began.elapsed() >= SAVING_MAX {
                return false;
            }
            if silent_since.elapsed() >= REPORT_AFTER {
                self.announce(|holder| {
                    holder.left = holder.left.take().or_else(|| self.describe_unsaved(false))
                });
            }
        }
    }

    /// Describes the unsaved data in one line. `ended`: the client has finished its shutdown.
    fn describe_unsaved(&self, ended: bool) -> Option<String> {
        let unsaved = self.vfs.unsaved();
        let why = if self.vfs.is_unreachable() { "the server does not answer; " } else { "" };
        let pages = self.vfs.has_write_backs().then(|| {
            let fate = "they are lost if the daemon is stopped before the server has them";
            format!("stores through a mapping: {why}{fate}")
        });
        let pending = match unsaved.is_empty() {
            true => (!ended && pages.is_none())
                .then(|| format!("metadata changes: {why}a mount within 30 days saves them")),
            false => {
                let fate = "it stays in the cache directory, and the next mount saves it";
                Some(format!("{}: {why}{fate}", list_first(&unsaved)))
            }
        };
        let list = |files: Vec<String>, fate| {
            (!files.is_empty()).then(|| format!("{}: {fate}", list_first(&files)))
        };
        let recovered =
            list(self.vfs.recovered(), "it is in the recovery area, see 'dfs recovered'");
        let dropped = list(self.vfs.lost_writes(), "writes that the server refused are lost");
        [dropped, pending, pages, recovered]
            .into_iter()
            .flatten()
            .reduce(|one, other| format!("{one}; {other}"))
    }
}

/// The first few of `files`, in one line.
fn list_first(files: &[String]) -> String {
    let first = files[..files.len().min(NAMED)].join(", ").replace('\n', "\\n");
    match files.len().saturating_sub(NAMED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
