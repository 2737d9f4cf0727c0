//! Record locks across clients (PROTOCOL 4.6): fcntl ranges, and flock.

use crate::nameserver::namespace::access::Access;
use crate::nameserver::state::State;
use crate::nameserver::state::machines::Machines;
use crate::nameserver::{Caller, resolve};
use dfs_core::lock::{self, Kind, Owner, RecordLock};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum delay between the last close(2) of a file and the release of its locks here.
const CLOSING: Duration = Duration::from_millis(250);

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
        self.state.wait_in_queue(waiting, cancel).await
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
