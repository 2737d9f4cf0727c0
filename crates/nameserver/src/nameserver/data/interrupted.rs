//! What interrupted uploads have stored, kept for their next attempts (PROTOCOL 6.11).
//!
//! It is only a hint: an upload reads these objects again before it offers them to its client.

use super::content::HeldObjects;
use crate::nameserver::resolve::Place;
use crate::nameserver::state::{Claimant, Expendable, Shortage};
use crate::tasks::Tasks;
use crate::timers::timers;
use dfs_core::Ino;
use dfs_core::extent::Extent;
use dfs_core::time::Timestamp;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedMutexGuard, watch};

/// The number of uploads whose data is kept. The oldest goes first.
const RETAINED_MAX: usize = 256;

/// Identifies the attempts that may use each other's data.
#[derive(Clone, PartialEq, Eq)]
pub struct Destination {
    pub uid: u32,
    /// The caller's root directory.
    pub root: Ino,
    pub place: Place,
}

/// The beginning of a file.
pub struct Prefix {
    pub len: u64,
    pub extents: Vec<Extent>,
    pub _held: HeldObjects,
    /// Set if a quota has refused the upload before its end.
    pub refused: Option<QuotaRefusal>,
}

/// An upload that exceeded a quota.
#[derive(Clone, Copy)]
pub struct QuotaRefusal {
    /// The size and the modification time, which identify the client's file.
    pub file: (u64, Option<Timestamp>),
    /// The file has at least this much data.
    pub bytes: u64,
}

/// The size and the modification time of a client's file.
pub(crate) type FileStamp = (u64, Option<Timestamp>);

struct Retained {
    destination: Destination,
    file: FileStamp,
    prefix: Arc<Prefix>,
}

/// The attempts of one client at one destination.
struct Attempts {
    of: (Destination, String),
    started: watch::Sender<()>,
    running: Arc<tokio::sync::Mutex<()>>,
}

/// The attempt that runs. The next one starts when it is dropped.
pub struct Attempt {
    next: watch::Receiver<()>,
    _running: OwnedMutexGuard<()>,
    _attempts: Arc<Attempts>,
}

impl Attempt {
    /// Waits until the client starts another attempt.
    pub async fn superseded(&mut self) {
        // The sender lives as long as `self`.
        let _ = self.next.changed().await;
    }
}

/// The table of a name server.
#[derive(Default)]
pub struct InterruptedUploads {
    retained: Mutex<VecDeque<Retained>>,
    attempts: Mutex<Vec<Weak<Attempts>>>,
}

impl InterruptedUploads {
    /// Ends the client's previous attempt, whose connection may have failed silently, and waits
    /// until its data is retained.
    pub async fn begin(&self, destination: &Destination, client: &str) -> Attempt {
        let of = (destination.clone(), client.to_owned());
        let attempts = {
            let mut all = self.attempts.lock();
            all.retain(|attempts| attempts.strong_count() > 0);
            let found = all.iter().filter_map(Weak::upgrade).find(|attempts| attempts.of == of);
            found.unwrap_or_else(|| {
                let (started, running) = Default::default();
                let new = Arc::new(Attempts { of, started, running });
                all.push(Arc::downgrade(&new));
                new
            })
        };
        attempts.started.send_replace(());
        let next = attempts.started.subscribe();
        Attempt { next, _running: attempts.running.clone().lock_owned().await, _attempts: attempts }
    }

    /// Waits until the attempts of other clients at a destination have ended.
    pub(crate) async fn await_others(&self, destination: &Destination, client: &str) {
        let all = Vec::from_iter(self.attempts.lock().iter().filter_map(Weak::upgrade));
        for attempts in all.iter().filter(|it| it.of.0 == *destination && it.of.1 != client) {
            drop(attempts.running.lock().await);
        }
    }

    /// The data that is kept for a destination.
    pub fn get(&self, destination: &Destination) -> Option<Arc<Prefix>> {
        let retained = self.retained.lock();
        retained.iter().find(|it| it.destination == *destination).map(|it| it.prefix.clone())
    }

    /// Keeps `prefix` in place of earlier data.
    pub(crate) fn retain(
        self: &Arc<Self>,
        tasks: &Tasks,
        destination: Destination,
        file: FileStamp,
        prefix: Prefix,
    ) {
        let (table, prefix) = (Arc::downgrade(self), Arc::new(prefix));
        let expiring = Arc::downgrade(&prefix);
        self.forget(&destination);
        let mut retained = self.retained.lock();
        if retained.len() == RETAINED_MAX {
            retained.pop_front();
        }
        retained.push_back(Retained { destination, file, prefix });
        tasks.spawn("upload expiry", async move {
            tokio::time::sleep(timers().resume_term()).await;
            if let Some(table) = table.upgrade() {
                table.retained.lock().retain(|it| Arc::as_ptr(&it.prefix) != expiring.as_ptr());
            }
        });
    }

    /// Releases the data of one destination.
    pub fn forget(&self, destination: &Destination) {
        self.retained.lock().retain(|it| it.destination != *destination);
    }

    /// Releases the data of one destination unless it is from this version of the client's file.
    pub(crate) fn forget_outdated(&self, destination: &Destination, file: FileStamp) {
        self.retained.lock().retain(|it| it.destination != *destination || it.file == file);
    }

    /// Releases all data, to free space.
    pub fn clear(&self) {
        self.retained.lock().clear();
    }
}

impl Expendable for InterruptedUploads {
    fn free_space(
        &self,
        _: u64,
        _: Shortage,
        _: Claimant,
    ) -> BoxFuture<'_, dfs_core::Result<bool>> {
        self.clear();
        Box::pin(std::future::ready(Ok(false)))
    }

    fn measure(&self, _: Shortage, _: Claimant, _: u64) -> dfs_core::Result<u64> {
        let retained = self.retained.lock();
        Ok(retained.iter().map(|it| it.prefix.len).fold(0, u64::saturating_add))
    }
}
