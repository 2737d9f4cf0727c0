//! Record locks across clients (PROTOCOL 4.6): fcntl ranges, and flock.

use crate::nameserver::namespace::access::Access;
use crate::nameserver::state::State;
use crate::nameserver::state::lock_rights;
use crate::nameserver::state::machines::Machines;
use crate::nameserver::{Caller, resolve};
use dfs_core::lock::{self, Kind, LOCKS_PER_RIGHT, Owner, RecordLock};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum delay between the last close(2) of a file and the release of its locks here.
const CLOSING: Duration = Duration::from_millis(250);

/// The longest wait for a right by a call that does not block. Its holder normally returns it or
/// lapses much sooner.
const RECALL_WAIT: Duration = Duration::from_secs(45);

/// The parameters of a record lock request.
#[derive(Clone, Copy, Debug)]
pub struct RecordLockRequest {
    /// The inode.
    pub ino: Ino,
    /// The owner, byte range and lock type.
    pub lock: RecordLock,
    /// Wait if the lock is held.
    pub wait: bool,
}

/// Grants and releases fcntl and flock locks.
pub struct RecordLocks {
    state: Arc<State>,
    access: Arc<Access>,
}

impl RecordLocks {
    constructor!(state: State, access: Access);

    /// Takes a lock, queueing if `wait` is set. Dropping the future cancels the request.
    ///
    /// OFD and flock locks end when the file is closed, but the client learns of that only after
    /// close(2) has returned. A non-blocking request therefore waits briefly for such a lock.
    pub async fn lock_range(&self, caller: &Caller, request: RecordLockRequest) -> Result<()> {
        let refused = match self.take_lock(caller, request).await {
            Err(e) if e.code == Code::WouldBlock && self.may_be_closed(&request) => e,
            answer => return answer,
        };
        let patient = self.take_lock(caller, RecordLockRequest { wait: true, ..request });
        match timeout(CLOSING, patient).await {
            Ok(Err(e)) if e.code == Code::Deadlock => Err(refused),
            Ok(answer) => answer,
            // The lock may have been granted just as the timeout fired.
            Err(_) => self.take_lock(caller, request).await,
        }
    }

    /// Whether the conflicting lock may belong to a file that was just closed.
    fn may_be_closed(&self, request: &RecordLockRequest) -> bool {
        let held = self.state.lock().locks.test(request.ino, &request.lock);
        held.is_some_and(|held| matches!(held.kind, Kind::OpenFile | Kind::Flock))
    }

    /// Rejects a caller that could not have opened the file.
    fn may_lock(&self, caller: &Caller, ino: Ino) -> Result<()> {
        self.access.check_scope(caller, ino)?;
        let attr = resolve::attr(&*self.state.store, ino)?;
        resolve::demand_content(&self.state.context(caller), &*self.state.store, &attr, true)
    }

    async fn take_lock(&self, caller: &Caller, request: RecordLockRequest) -> Result<()> {
        let may_lock = || self.may_lock(caller, request.ino);
        self.access.recheck_denial(caller, request.ino, may_lock).await?;
        let now = self.state.clock.now();
        let RecordLockRequest { ino, lock, wait } = request;
        let waiting = {
            let mut machines = self.state.lock();
            machines.admit(now, caller)?;
            machines.request_lock(now, |req| lock::Event::Lock { req, ino, lock, wait })
        };
        let cancel = |m: &mut Machines, now, req| m.lock(now, lock::Event::Cancel { req });
        let answer = self.state.wait_in_queue(waiting, cancel);
        if wait {
            return answer.await;
        }
        let unreturned = |_| Err(FsError::new(Code::WouldBlock, "a lock right was not returned"));
        timeout(RECALL_WAIT, answer).await.unwrap_or_else(unreturned)
    }

    /// Grants a right to a caller that has just taken a lock, if nobody else uses the inode's locks.
    /// Returns its ID.
    #[doc(hidden)]
    pub fn grant_right(&self, caller: &Caller, ino: Ino) -> Option<u64> {
        let (now, mut machines) = (self.state.clock.now(), self.state.lock());
        if machines.right_suspensions > 0 || machines.admit(now, caller).is_err() {
            return None;
        }
        let (id, mut is_granted) = (machines.allocate_seq(1).0, false);
        machines.change_locks(now, |locks, now| {
            is_granted = locks.grant_right(now, ino, caller.sid, id);
            Vec::new()
        });
        is_granted.then_some(id)
    }

    /// Ends a right of the caller, and adopts the locks that it reports.
    #[doc(hidden)]
    pub fn return_right(
        &self,
        caller: &Caller,
        ino: Ino,
        right: &v1::ReturnedLockRight,
    ) -> Result<()> {
        let count = right.locks.len();
        require!(count <= LOCKS_PER_RIGHT, Invalid, "{count} locks are too many for one right");
        let locks = right.locks.iter().map(|claim| lock_rights::claimed_lock(caller.sid, claim));
        let locks = locks.collect::<Result<Vec<_>>>()?;
        let (now, mut machines) = (self.state.clock.now(), self.state.lock());
        machines.admit(now, caller)?;
        let locks = (!right.unused).then_some(&locks[..]);
        machines
            .change_locks(now, |table, _| table.return_right(ino, (caller.sid, right.id), locks));
        Ok(())
    }

    /// Releases the owner's locks of this kind in a range.
    pub async fn unlock_range(
        &self,
        caller: &Caller,
        ino: Ino,
        (owner, kind): (Owner, Kind),
        range: Range,
    ) -> Result<()> {
        let now = self.state.clock.now();
        let (_, answer) = {
            let mut machines = self.state.lock();
            machines.admit(now, caller)?;
            machines.request_lock(now, |req| lock::Event::Unlock { req, ino, owner, kind, range })
        };
        answer.await.map_err(|_| FsError::new(Code::SessionExpired, "the session ended"))?
    }

    /// Like [`test_lock`](Self::test_lock), after the recall of another session's right.
    #[doc(hidden)]
    pub async fn find_conflict(
        &self,
        caller: &Caller,
        ino: Ino,
        lock: &RecordLock,
    ) -> Result<Option<RecordLock>> {
        let test = || self.test_lock(caller, ino, lock);
        let held = self.access.recheck_denial(caller, ino, test).await?;
        // A right appears as a lock of owner 0.
        let is_right =
            |held: &RecordLock| held.owner.session != caller.sid && held.owner.owner == 0;
        if !held.as_ref().is_some_and(is_right) {
            return Ok(held);
        }
        Box::pin(lock_rights::contend(&self.state, ino, RECALL_WAIT)).await;
        test()
    }

    /// Returns a lock that conflicts with this one, if any.
    pub fn test_lock(
        &self,
        caller: &Caller,
        ino: Ino,
        lock: &RecordLock,
    ) -> Result<Option<RecordLock>> {
        self.state.may_read(caller)?;
        if self.state.store.inode(ino)?.is_some() {
            self.may_lock(caller, ino)?;
        }
        Ok(self.state.lock().locks.test(ino, lock))
    }
}

/// Converts a held lock to its wire form.
pub fn held_to(lock: &RecordLock) -> v1::HeldLock {
    v1::HeldLock {
        sid: lock.owner.session.0,
        owner: lock.owner.owner,
        pid: lock.pid,
        exclusive: lock.exclusive,
        start: lock.range.start,
        end: lock::last_byte(lock.range),
        kind: convert::lock_kind_to(lock.kind).into(),
    }
}
