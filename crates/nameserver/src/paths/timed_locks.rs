//! Timed locks: write leases that a path API client keeps between calls, in a live session.

use super::{Fetched, Paths, Place, User};
use crate::nameserver::mutation::Guard;
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::attr::Attr;
use dfs_core::file_lock::{FileLocks, Token};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use rand::TryRng;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The write lease of a file and its session. Released on drop.
pub(super) struct Lease {
    /// The session.
    pub session: EphemeralSession,
    /// The grant.
    pub guard: Guard,
}

/// The table of timed locks.
pub(super) struct Locks(Mutex<FileLocks<Arc<Lease>>>);

/// A timed lock as reported to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedLock {
    /// The token that identifies the lock.
    pub token: Token,
    /// The lock expires if it is unused for this long.
    pub term: Duration,
}

impl Locks {
    /// An empty table for the leader epoch `start`.
    pub fn new(start: u16) -> Locks {
        Locks(Mutex::new(FileLocks::new(start)))
    }

    fn table(&self) -> MutexGuard<'_, FileLocks<Arc<Lease>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Paths {
    /// Fetches a file for writing. Unless `lock` is given, first waits for other writers and locks
    /// the file. A `term` of zero or above the maximum means the maximum. Errors: those of
    /// [`Paths::fetch`] and of locking; `Busy` if a writer keeps the lease.
    pub async fn fetch_to_write(
        &self,
        user: &User,
        place: &Place,
        (lock, term): (Option<Token>, Duration),
        part: impl Fn(&Attr) -> Range,
    ) -> Result<(Fetched, TimedLock)> {
        let result = async {
            let token = match lock {
                Some(token) => {
                    let ino = match place {
                        Place::File(ino) => *ino,
                        Place::Path(_) => self.find(&self.session(user)?, place).await?.ino,
                    };
                    self.lease_of(token, user, Some(ino))?;
                    token
                }
                None => {
                    let session = self.session(user)?;
                    let ino = self.find(&session, place).await?.ino;
                    let guard = self.server.writer.lease(&session, ino).await?.keep();
                    self.keep(user, Lease { session, guard }, term)?
                }
            };
            // Use the inode number: the path may refer to another file by now.
            let ino = self.lease_of(token, user, None)?.guard.ino;
            match self.fetch_under(Some(token), user, &Place::File(ino), part).await {
                Ok(fetched) => {
                    let term =
                        self.locks.table().term(token).map_or(Duration::ZERO, |(term, _)| term);
                    Ok((fetched, TimedLock { token, term }))
                }
                Err(error) => {
                    if lock.is_none() {
                        // The client never got the token. The lock may already have expired.
                        let _ = self.unlock(user, token);
                    }
                    Err(error)
                }
            }
        };
        self.explain(user, &[place], result.await).await
    }

    fn keep(&self, user: &User, lease: Lease, term: Duration) -> Result<Token> {
        let mut number = [0; 16];
        rand::rngs::SysRng
            .try_fill_bytes(&mut number)
            .map_err(|e| FsError::new(Code::Io, format!("cannot draw random numbers: {e}")))?;
        let (number, whose) = (u128::from_be_bytes(number), (user.who.uid, lease.guard.ino));
        let term = if term.is_zero() { Duration::MAX } else { term };
        let now = self.server.clock.now();
        let token = self.locks.table().take(now, number, whose, term, Arc::new(lease))?;
        let (server, locks) = (self.server.clone(), self.locks.clone());
        // The task ends with the lock.
        self.server.tasks().spawn("lock expiry", async move {
            while let Some((_, ends)) = { locks.table().term(token) } {
                tokio::time::sleep(ends.since(server.clock.now())).await;
                // Release their leases after unlocking the table.
                let ended = locks.table().ended(server.clock.now());
                drop(ended);
            }
        });
        Ok(token)
    }

    /// Renews a lock of this user (and of `ino`, if given) and returns its lease.
    pub(super) fn lease_of(
        &self,
        token: Token,
        user: &User,
        ino: Option<Ino>,
    ) -> Result<Arc<Lease>> {
        let now = self.server.clock.now();
        self.locks.table().renew(now, token, user.who.uid, ino).cloned()
    }

    /// Releases a lock. Errors: `Fenced` if it has expired, `NotPermitted` if another user owns it.
    pub fn unlock(&self, user: &User, token: Token) -> Result<()> {
        let now = self.server.clock.now();
        let lease = self.locks.table().release(now, token, user.who.uid)?;
        // Release now, even if an upload still uses it. It may already have been revoked.
        let _ = self.server.leases.release(&lease.session.caller(), lease.guard);
        Ok(())
    }
}
