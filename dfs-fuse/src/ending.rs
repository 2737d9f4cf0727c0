//! The end of a mount: everything is saved, and who unmounts hears what is not.

use crate::holder::Holder;
use crate::mounting::{self, Own};
use crate::note;
use crate::notifier::Notifier;
use crate::registry::CacheLock;
use dfs_client::vfs::Vfs;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// At the end umount hears what is unsaved if the server does not answer for so long.
const SILENCE_TOLD: Duration = Duration::from_secs(5);
/// Longest wait for a server that does not answer. What is left stays in the cache, and the next mount
/// saves it.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// Longest wait for one that does.
const SAVING_MAX: Duration = Duration::from_secs(600);
/// How often is looked whether it does.
const LOOK: Duration = Duration::from_secs(1);
/// Unsaved files that a message names.
const NAMED: usize = 5;

/// The end of a mount, reached by unmounting or by a signal.
pub struct Ending {
    /// The client.
    pub vfs: Arc<Vfs>,
    /// What tells the kernel.
    pub notifier: Arc<Notifier>,
    /// Where the client runs.
    pub runtime: Handle,
    mountpoint: PathBuf,
    /// Since the kernel is served.
    own: OnceLock<Arc<Own>>,
    /// Until everything is saved.
    lock: Mutex<Option<CacheLock>>,
    once: Once,
}

impl Ending {
    /// Of a mount on `mountpoint`, whose client has the cache that `lock` is for.
    pub fn new(
        (vfs, notifier, runtime): (Arc<Vfs>, Arc<Notifier>, Handle),
        lock: CacheLock,
        mountpoint: PathBuf,
    ) -> Ending {
        let lock = Mutex::new(Some(lock));
        let own = OnceLock::new();
        Ending { vfs, notifier, runtime, mountpoint, own, lock, once: Once::new() }
    }

    /// The kernel is served from now on.
    pub fn serves(&self, own: Arc<Own>) {
        // There is one mount in a process.
        let _ = self.own.set(own);
    }

    /// The kernel asks nothing more: saves what there is, and ends the process. Only this
    /// daemon's own mount is detached, not another one that is at the mount point by now.
    pub fn end(&self) {
        let Some(own) = self.own.get() else { return };
        self.finish();
        // A loop that failed leaves its mount behind.
        let left = own.end(mounting::detach).is_ok();
        std::process::exit(i32::from(left));
    }

    /// Says in the lock file what became of this daemon.
    pub fn announce(&self, change: impl FnOnce(&mut Holder)) {
        if let Some(lock) = &mut *self.lock.lock().unwrap_or_else(PoisonError::into_inner) {
            lock.announce(change);
        }
    }

    /// Restores the lock file and the log whenever the client recreates its cache directory.
    pub fn follow_cache(self: &Arc<Self>) {
        let ending = Arc::downgrade(self);
        self.vfs.on_cache_recreated(move || {
            dfs_logs::reopen();
            let Some(ending) = ending.upgrade() else { return };
            if let Some(lock) = &mut *ending.lock.lock().unwrap_or_else(PoisonError::into_inner) {
                lock.restore();
            }
        });
    }

    /// Saves what there is and takes leave of the server, once; a second caller waits for the first.
    pub fn finish(&self) {
        self.once.call_once(|| {
            self.announce(|holder| holder.mountpoint = None);
            self.notifier.close();
            // On the runtime's thread, so that not even a client that hangs keeps us here.
            let (tell, told) = std::sync::mpsc::channel();
            let vfs = self.vfs.clone();
            self.runtime.spawn(async move {
                vfs.shutdown().await;
                let _ = tell.send(());
            });
            let saved = self.wait_for(&told);
            match self.left(saved) {
                None => {
                    self.announce(|holder| holder.left = None);
                    tracing::info!("unmounted");
                }
                Some(left) => {
                    tracing::error!("not everything is saved: {left}");
                    self.announce(|holder| holder.left = Some(left));
                }
            }
            note::remove(&self.mountpoint);
            drop(self.lock.lock().unwrap_or_else(PoisonError::into_inner).take());
        });
    }

    /// Waits until the client has ended; false if that takes too long. Who unmounts hears when the server is
    /// away.
    fn wait_for(&self, told: &Receiver<()>) -> bool {
        let began = Instant::now();
        let mut silent_since = began;
        loop {
            if told.recv_timeout(LOOK) != Err(RecvTimeoutError::Timeout) {
                return true;
            }
            if !self.vfs.is_away() {
                silent_since = Instant::now();
            }
            if silent_since.elapsed() >= SILENCE_MAX || began.elapsed() >= SAVING_MAX {
                return false;
            }
            if silent_since.elapsed() >= SILENCE_TOLD {
                self.announce(|holder| {
                    holder.left = holder.left.take().or_else(|| self.left(false))
                });
            }
        }
    }

    /// What is here only, in one line; `ended`: the client has tried everything.
    fn left(&self, ended: bool) -> Option<String> {
        let unsaved = self.vfs.unsaved();
        let mut what = match unsaved.len() {
            0 if ended => return None,
            0 => "changes of names".to_owned(),
            _ => unsaved.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", "),
        };
        if unsaved.len() > NAMED {
            what += &format!(" and {} more", unsaved.len() - NAMED);
        }
        let why = if self.vfs.is_away() { "the server does not answer; " } else { "" };
        Some(format!("{what}: {why}it stays in the cache folder, and the next mount saves it"))
    }
}
