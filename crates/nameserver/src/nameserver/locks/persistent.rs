//! The interaction of persistent locks and leases: a locker waits for the file's writers, and a
//! writer waits for other owners' locks.
//!
//! The locks themselves are metadata rows.

use super::leases::Leases;
use super::request::LeaseRequest;
use super::slots::LockSlots;
use crate::nameserver::Caller;
use crate::nameserver::mutation::{Applied, Guard, Mutation};
use crate::nameserver::namespace::access::Access;
use crate::nameserver::namespace::lock_check::LockCheck;
use crate::nameserver::namespace::mutate::Mutator;
use crate::nameserver::op::{self, SetPersistentLock};
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::state::State;
use crate::request_memory::before_lock_wait;
use dfs_core::limits::LEASE_WAIT_MAX;
use dfs_core::persistent_lock::Holders;
use dfs_core::{Code, Ino, Result};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How often a request is repeated when other owners keep locking its files.
const RETRIES_MAX: usize = 16;

/// Minimum wait for the lease. A client that has closed the file releases it within this time.
const LEASE_WAIT_MIN: Duration = Duration::from_secs(1);

/// Takes, releases and breaks persistent locks.
pub struct PersistentLocks {
    state: Arc<State>,
    access: Arc<Access>,
    lock_check: Arc<LockCheck>,
    mutator: Arc<Mutator>,
    slots: Arc<LockSlots>,
    leases: Arc<Leases>,
}

impl PersistentLocks {
    constructor! {
        state: State,
        access: Access,
        lock_check: LockCheck,
        mutator: Mutator,
        slots: LockSlots,
        leases: Leases,
    }

    /// Takes a persistent lock, reentrantly for the same owner. Waits at most `wait` for writers
    /// and conflicting holders. A `WouldBlock` error names the holder.
    pub async fn lock_persistent(
        &self,
        session: &EphemeralSession,
        ino: Ino,
        write: bool,
        wait: Duration,
    ) -> Result<()> {
        let until = Instant::now() + wait.min(LEASE_WAIT_MAX);
        let owner = self.lock_check.owner(&session.caller());
        self.lock_check.set_used();
        loop {
            let mut freed = pin!(self.slots.of(ino).freed.notified());
            freed.as_mut().enable();
            let change = SetPersistentLock { ino, owner: owner.clone(), write: Some(write) };
            let refused = match self.try_lock(session, change, until).await {
                Err(error) if error.code == Code::WouldBlock => error,
                done => return done,
            };
            before_lock_wait()?;
            if timeout_at(until, freed).await.is_err() {
                return Err(refused);
            }
        }
    }

    async fn try_lock(
        &self,
        session: &EphemeralSession,
        change: SetPersistentLock,
        until: Instant,
    ) -> Result<()> {
        let ino = change.ino;
        let wait = until.saturating_duration_since(Instant::now()).max(LEASE_WAIT_MIN);
        let request = LeaseRequest::for_persistent_lock(ino, wait);
        // With the lease held, earlier writers have committed and later ones will see the lock.
        let lease = session.retry(|caller| async move {
            self.leases.acquire_ignoring_locks(&caller, request).await
        });
        let lease = lease.await?;
        let guard = Guard { ino, grant: lease.id, fence: lease.fence };
        let mutation = Mutation { guards: vec![guard], ..Mutation::new(change) };
        let done = {
            let _slot = self.slots.of(ino).call.lock().await;
            session.retry(|caller| self.mutator.mutate(caller, mutation.clone())).await
        };
        self.leases.end(&session.caller(), guard);
        done.map(drop)
    }

    /// Releases a lock. Fails with `Fenced` if this owner has none.
    pub async fn unlock_persistent(&self, session: &EphemeralSession, ino: Ino) -> Result<()> {
        let change =
            SetPersistentLock { ino, owner: self.lock_check.owner(&session.caller()), write: None };
        let (mutation, slot) = (Mutation::new(change), self.slots.of(ino));
        let _slot = slot.call.lock().await;
        session.retry(|caller| self.mutator.mutate(caller, mutation.clone())).await?;
        slot.freed.notify_waiters();
        Ok(())
    }

    /// Removes all persistent locks of a file, wakes the waiters and returns the former holders.
    /// Fails with `Invalid` if the file has none.
    pub async fn break_locks(&self, session: &EphemeralSession, ino: Ino) -> Result<Holders> {
        let (mutation, slot) = (Mutation::new(op::BreakLocks { ino }), self.slots.of(ino));
        let _slot = slot.call.lock().await;
        let holders = op::holders(&*self.state.store, ino)?;
        session.retry(|caller| self.mutator.mutate(caller, mutation.clone())).await?;
        slot.freed.notify_waiters();
        Ok(holders)
    }

    /// The holders of a file's lock. Fails with `Stale`.
    pub fn persistent_holders(&self, caller: &Caller, ino: Ino) -> Result<Holders> {
        self.access.check_scope(caller, ino)?;
        op::holders(&*self.state.store, ino)
    }

    /// Executes a mutation that may remove or replace files. Waits up to `LEASE_WAIT_MAX` for their
    /// persistent locks, then fails with `Busy`.
    pub async fn mutate_when_unlocked(
        &self,
        session: &EphemeralSession,
        mutation: Mutation,
    ) -> Result<Applied> {
        let (until, mut retries) = (Instant::now() + LEASE_WAIT_MAX, 0);
        loop {
            match session.retry(|caller| self.mutator.mutate(caller, mutation.clone())).await {
                Err(error) if error.code == Code::Busy && retries < RETRIES_MAX => retries += 1,
                done => return done,
            }
            let (caller, op) = (session.caller(), &mutation.op);
            while let Some(ino) = self.mutator.blocked_by_lock(&caller, op).await? {
                self.slots.until_unlocked(&caller, ino, until).await?;
                if Instant::now() >= until {
                    break;
                }
            }
        }
    }
}
