//! Record locks across clients (PROTOCOL 4.6): fcntl ranges, and flock.

use super::machines::Machines;
use super::{Caller, NameServer, resolve};
use dfs_core::lock::{self, Kind, Owner, RecordLock};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The end of an open file is here at the latest so long after the close(2) that was its last.
const CLOSING: Duration = Duration::from_millis(250);

/// A lock as a client asks for it.
#[derive(Clone, Copy, Debug)]
pub struct Wish {
    /// The inode.
    pub ino: Ino,
    /// Whose, which bytes, how.
    pub lock: RecordLock,
    /// Wait for it.
    pub wait: bool,
}

impl NameServer {
    /// Takes a lock, waiting in line if asked; dropping the future leaves the line.
    ///
    /// Locks of an open file end with it, of which its client hears only after close(2) has returned: who
    /// does not want to wait for one waits a moment all the same.
    pub async fn lock_range(self: &Arc<Self>, caller: &Caller, wish: Wish) -> Result<()> {
        let refused = match self.take_lock(caller, wish).await {
            Err(e) if e.code == Code::WouldBlock && self.may_be_over(&wish) => e,
            answer => return answer,
        };
        let patient = self.take_lock(caller, Wish { wait: true, ..wish });
        match timeout(CLOSING, patient).await {
            Ok(Err(e)) if e.code == Code::Deadlock => Err(refused),
            Ok(answer) => answer,
            // It may have been given in the same moment.
            Err(_) => self.take_lock(caller, wish).await,
        }
    }

    /// Whether what is in the way may belong to a file that was closed.
    fn may_be_over(&self, wish: &Wish) -> bool {
        let held = self.lock().locks.test(wish.ino, &wish.lock);
        held.is_some_and(|held| matches!(held.kind, Kind::OpenFile | Kind::Flock))
    }

    /// Refuses who could not have the file open.
    fn may_lock(&self, caller: &Caller, ino: Ino) -> Result<()> {
        self.reaches(caller, ino)?;
        let attr = resolve::attr(&*self.store, ino)?;
        resolve::demand_content(&self.context(caller), &*self.store, &attr, true)
    }

    async fn take_lock(self: &Arc<Self>, caller: &Caller, wish: Wish) -> Result<()> {
        self.may_lock(caller, wish.ino)?;
        let now = self.clock.now();
        let Wish { ino, lock, wait } = wish;
        let waiting = {
            let mut machines = self.lock();
            machines.admit(now, caller)?;
            machines.request_lock(now, |req| lock::Event::Lock { req, ino, lock, wait })
        };
        let cancel = |m: &mut Machines, now, req| m.lock(now, lock::Event::Cancel { req });
        self.in_line(waiting, cancel).await
    }

    /// Gives a range back, of locks of that kind.
    pub async fn unlock_range(
        &self,
        caller: &Caller,
        ino: Ino,
        (owner, kind): (Owner, Kind),
        range: Range,
    ) -> Result<()> {
        let now = self.clock.now();
        let (_, answer) = {
            let mut machines = self.lock();
            machines.admit(now, caller)?;
            machines.request_lock(now, |req| lock::Event::Unlock { req, ino, owner, kind, range })
        };
        answer.await.map_err(|_| FsError::new(Code::SessionExpired, "the session ended"))?
    }

    /// A lock in the way of this one.
    pub fn test_lock(
        &self,
        caller: &Caller,
        ino: Ino,
        lock: &RecordLock,
    ) -> Result<Option<RecordLock>> {
        self.may_read(caller)?;
        if self.store.inode(ino)?.is_some() {
            self.may_lock(caller, ino)?;
        }
        Ok(self.lock().locks.test(ino, lock))
    }
}

/// A held lock on the wire.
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
