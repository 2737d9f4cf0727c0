//! Keeps other owners from removing or replacing a file that has a persistent lock.
//!
//! The mutation pipeline checks every operation while its intents are held. Taking a lock needs the
//! same intents, so no lock can appear between the check and the commit.
//!
//! The pipeline fails with `Busy` and does not wait: the kernel of a mount holds directory locks
//! during a rename or unlink, so waiting would block unrelated processes. Requests without a mount
//! wait for the unlock, as they do for writes.

use crate::nameserver::Caller;
use crate::nameserver::op::{self, Op};
use crate::nameserver::state::State;
use dfs_core::persistent_lock::Owner;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Checks requests against the persistent locks in the metadata store.
pub struct LockCheck {
    state: Arc<State>,
    /// Whether any lock was ever taken. If not, the checks are skipped.
    used: AtomicBool,
}

impl LockCheck {
    pub(in crate::nameserver) fn new(state: &Arc<State>, used: bool) -> LockCheck {
        LockCheck { state: state.clone(), used: used.into() }
    }

    /// Fails with `Busy` if `op` removes or replaces a file that another owner has locked.
    pub(crate) fn check_displaced(&self, caller: &Caller, op: &dyn Op) -> Result<()> {
        match self.first_locked(caller, op)? {
            Some((_, conflict)) => Err(FsError::new(Code::Busy, conflict.message)),
            None => Ok(()),
        }
    }

    /// The first file that `op` displaces and another owner has locked, with the conflict.
    pub(super) fn first_locked(
        &self,
        caller: &Caller,
        op: &dyn Op,
    ) -> Result<Option<(Ino, FsError)>> {
        if !self.is_used() {
            return Ok(None);
        }
        for ino in op.displaced(&self.state.context(caller), &*self.state.store)? {
            match self.not_locked_by_others(caller, ino) {
                Err(error) if error.code == Code::WouldBlock => return Ok(Some((ino, error))),
                checked => checked?,
            }
        }
        Ok(None)
    }

    /// Whether this file system has ever had a persistent lock.
    pub fn is_used(&self) -> bool {
        self.used.load(Ordering::SeqCst)
    }

    /// Enables the checks. Must be called before the first lock exists.
    pub fn set_used(&self) {
        self.used.store(true, Ordering::SeqCst);
    }

    /// Fails with `WouldBlock`, naming the holder, if another owner has locked the file.
    pub fn not_locked_by_others(&self, caller: &Caller, ino: Ino) -> Result<()> {
        if !self.is_used() {
            return Ok(());
        }
        let holders = op::holders(&*self.state.store, ino)?;
        holders
            .against(&self.owner(caller))
            .map_or(Ok(()), |other| Err(op::lock_conflict(ino, other)))
    }

    /// The caller as the owner of a persistent lock.
    pub fn owner(&self, caller: &Caller) -> Owner {
        Owner { uid: caller.who.uid, client: self.state.description(caller.sid) }
    }
}
