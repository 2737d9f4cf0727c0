//! A fixed pool of slots, selected by inode number, that serialize persistent lock requests and
//! wake their waiters. The locks themselves take no memory.

use crate::nameserver::Caller;
use crate::nameserver::namespace::lock_check::LockCheck;
use crate::request_memory::before_lock_wait;
use dfs_core::{Code, FsError, Ino, Result};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout_at};

/// The pool.
pub struct LockSlots {
    lock_check: Arc<LockCheck>,
    slots: Box<[Slot]>,
}

/// The slot of some inodes.
#[derive(Default)]
pub(super) struct Slot {
    /// Held while a lock is changed.
    pub call: Mutex<()>,
    /// Notified when a lock is released.
    pub freed: Notify,
}

impl LockSlots {
    /// A pool for `size` concurrent requests.
    pub fn new(lock_check: Arc<LockCheck>, size: usize) -> LockSlots {
        LockSlots { lock_check, slots: (0..size.max(1)).map(|_| Slot::default()).collect() }
    }

    pub(super) fn of(&self, ino: Ino) -> &Slot {
        &self.slots[ino.0 as usize % self.slots.len()]
    }

    /// Waits until no other owner has locked the file. Fails with `Busy` on timeout.
    pub(crate) async fn until_unlocked(
        &self,
        caller: &Caller,
        ino: Ino,
        until: Instant,
    ) -> Result<()> {
        loop {
            let mut freed = pin!(self.of(ino).freed.notified());
            freed.as_mut().enable();
            match self.lock_check.not_locked_by_others(caller, ino) {
                Err(other) if other.code == Code::WouldBlock => {
                    before_lock_wait()?;
                    let late = |_| FsError::new(Code::Busy, other.message);
                    timeout_at(until, freed).await.map_err(late)?;
                }
                free => return free,
            }
        }
    }
}
