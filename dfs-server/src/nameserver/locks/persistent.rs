//! The interaction of persistent locks and leases: a locker waits for the file's writers, and a
//! writer waits for other owners' locks.
//!
//! The locks themselves are metadata rows. Memory holds only a fixed pool of slots, selected by
//! inode number, that serialize requests and wake waiters.

use super::leases::LeaseRequest;
use crate::nameserver::mutation::{Guard, Mutation};
use crate::nameserver::op::{self, PERSISTENT_LOCKS_USED_KEY, SetPersistentLock};
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::{Caller, NameServer};
use crate::request_memory::before_lock_wait;
use crate::storage::metadata::MetaStore;
use dfs_core::grant::Mode;
use dfs_core::limits::LEASE_WAIT_MAX;
use dfs_core::range::Range;
use dfs_core::standing::{Holders, Owner};
use dfs_core::{Code, FsError, Ino, Result};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout_at};

/// Minimum wait for the lease. A client that has closed the file releases it within this time.
const LEASE_WAIT_MIN: Duration = Duration::from_secs(1);

/// A fixed pool of slots that serialize persistent lock requests by inode number.
pub(crate) struct Pool {
    turns: Box<[Turn]>,
    /// Whether any lock was ever taken. If not, lock checks are skipped.
    ever: AtomicBool,
}

#[derive(Default)]
struct Turn {
    call: Mutex<()>,
    /// Notified when a lock is released.
    freed: Notify,
}

impl Pool {
    /// A pool for `size` concurrent requests.
    pub fn new(size: usize, store: &dyn MetaStore) -> Result<Pool> {
        let turns = (0..size.max(1)).map(|_| Turn::default()).collect();
        Ok(Pool {
            turns,
            ever: AtomicBool::new(store.number(PERSISTENT_LOCKS_USED_KEY)?.is_some()),
        })
    }

    /// Whether this file system has ever had a persistent lock.
    pub fn is_used(&self) -> bool {
        self.ever.load(Ordering::SeqCst)
    }

    fn of(&self, ino: Ino) -> &Turn {
        &self.turns[ino.0 as usize % self.turns.len()]
    }
}

impl NameServer {
    /// Takes a persistent lock, reentrantly for the same owner. Waits at most `wait` for writers
    /// and conflicting holders. A `WouldBlock` error names the holder.
    pub async fn lock_persistent(
        self: &Arc<Self>,
        session: &EphemeralSession,
        ino: Ino,
        write: bool,
        wait: Duration,
    ) -> Result<()> {
        let until = Instant::now() + wait.min(LEASE_WAIT_MAX);
        let owner = self.owner(&session.caller());
        // Must be set before the first lock exists.
        self.standing.ever.store(true, Ordering::SeqCst);
        loop {
            let mut freed = pin!(self.standing.of(ino).freed.notified());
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
        self: &Arc<Self>,
        session: &EphemeralSession,
        change: SetPersistentLock,
        until: Instant,
    ) -> Result<()> {
        let ino = change.ino;
        let request = LeaseRequest {
            ino,
            range: Range::ALL,
            mode: Mode::Write,
            nonblock: false,
            wait: until.saturating_duration_since(Instant::now()).max(LEASE_WAIT_MIN),
            min_hold: Duration::ZERO,
            append: false,
            passing: false,
            // The operation checks the caller's permissions itself.
            opened: true,
        };
        // With the lease held, earlier writers have committed and later ones will see the lock.
        let lease = session
            .retry(|caller| async move { self.acquire_ignoring_locks(&caller, request).await });
        let lease = lease.await?;
        let guard = Guard { ino, grant: lease.id, fence: lease.fence };
        let mutation = Mutation { guards: vec![guard], ..Mutation::new(change) };
        let done = {
            let _turn = self.standing.of(ino).call.lock().await;
            session.retry(|caller| self.mutate(caller, mutation.clone())).await
        };
        self.end(&session.caller(), guard);
        done.map(drop)
    }

    /// Releases a lock. Fails with `Fenced` if this owner has none.
    pub async fn unlock_persistent(
        self: &Arc<Self>,
        session: &EphemeralSession,
        ino: Ino,
    ) -> Result<()> {
        let change = SetPersistentLock { ino, owner: self.owner(&session.caller()), write: None };
        let (mutation, turn) = (Mutation::new(change), self.standing.of(ino));
        let _turn = turn.call.lock().await;
        session.retry(|caller| self.mutate(caller, mutation.clone())).await?;
        turn.freed.notify_waiters();
        Ok(())
    }

    /// Removes all persistent locks of a file, wakes the waiters and returns the former holders.
    /// Fails with `Invalid` if the file has none.
    pub async fn break_locks(
        self: &Arc<Self>,
        session: &EphemeralSession,
        ino: Ino,
    ) -> Result<Holders> {
        let (mutation, turn) = (Mutation::new(op::BreakLocks { ino }), self.standing.of(ino));
        let _turn = turn.call.lock().await;
        let holders = op::holders(&*self.store, ino)?;
        session.retry(|caller| self.mutate(caller, mutation.clone())).await?;
        turn.freed.notify_waiters();
        Ok(holders)
    }

    /// The holders of a file's lock. Fails with `Stale`.
    pub fn persistent_holders(&self, caller: &Caller, ino: Ino) -> Result<Holders> {
        self.reaches(caller, ino)?;
        op::holders(&*self.store, ino)
    }

    /// Fails with `WouldBlock`, naming the holder, if another owner has locked the file.
    pub(crate) fn not_locked_by_others(&self, caller: &Caller, ino: Ino) -> Result<()> {
        if !self.standing.ever.load(Ordering::SeqCst) {
            return Ok(());
        }
        let holders = op::holders(&*self.store, ino)?;
        holders
            .against(&self.owner(caller))
            .map_or(Ok(()), |other| Err(op::lock_conflict(ino, other)))
    }

    /// Waits until no other owner has locked the file. Fails with `Busy` on timeout.
    pub(crate) async fn until_unlocked(
        &self,
        caller: &Caller,
        ino: Ino,
        until: Instant,
    ) -> Result<()> {
        loop {
            let mut freed = pin!(self.standing.of(ino).freed.notified());
            freed.as_mut().enable();
            match self.not_locked_by_others(caller, ino) {
                Err(other) if other.code == Code::WouldBlock => {
                    before_lock_wait()?;
                    let late = |_| FsError::new(Code::Busy, other.message);
                    timeout_at(until, freed).await.map_err(late)?;
                }
                free => return free,
            }
        }
    }

    fn owner(&self, caller: &Caller) -> Owner {
        Owner { uid: caller.who.uid, client: self.description(caller.sid) }
    }
}
