//! Files that a program keeps locked between its calls: a write lease whose session lives on.

use super::{Fetched, Paths, Place, User};
use crate::nameserver::guests::Guest;
use crate::nameserver::mutation::Guard;
use dfs_core::attr::Attr;
use dfs_core::file_lock::{FileLocks, Token};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use rand::TryRng;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The write lease of a file, and whose it is. It is free when this is dropped.
pub(super) struct Lease {
    /// The session.
    pub guest: Guest,
    /// The grant.
    pub guard: Guard,
}

/// All that are kept.
pub(super) struct Locks(Mutex<FileLocks<Arc<Lease>>>);

/// A lock as its program is told of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// What it is used with.
    pub token: Token,
    /// It ends when it is not used for so long.
    pub term: Duration,
}

impl Locks {
    /// None, for this start of the server.
    pub fn new(start: u16) -> Locks {
        Locks(Mutex::new(FileLocks::new(start)))
    }

    fn table(&self) -> MutexGuard<'_, FileLocks<Arc<Lease>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Paths {
    /// Fetches a file to write it: locks it, unless `lock` does already, as soon as nobody else writes it. A
    /// `term` of zero, or a long one, is the longest. Errors: those of [`Paths::fetch`] and of a lock;
    /// `Busy` if somebody goes on writing.
    pub async fn fetch_to_write(
        &self,
        user: &User,
        place: &Place,
        (lock, term): (Option<Token>, Duration),
        part: impl Fn(&Attr) -> Range,
    ) -> Result<(Fetched, Kept)> {
        let token = match lock {
            Some(token) => {
                let ino = match place {
                    Place::File(ino) => *ino,
                    Place::Path(_) => self.find(&self.guest(user)?, place).await?.ino,
                };
                self.lease_of(token, user, Some(ino))?;
                token
            }
            None => {
                let guest = self.guest(user)?;
                let ino = self.find(&guest, place).await?.ino;
                let guard = self.lease(&guest, ino).await?;
                self.keep(user, Lease { guest, guard }, term)?
            }
        };
        // Not the path again: another file may have it by now.
        let ino = self.lease_of(token, user, None)?.guard.ino;
        match self.fetch_under(Some(token), user, &Place::File(ino), part).await {
            Ok(fetched) => {
                let term = self.locks.table().term(token).map_or(Duration::ZERO, |(term, _)| term);
                Ok((fetched, Kept { token, term }))
            }
            Err(error) => {
                if lock.is_none() {
                    // Nobody knows of it. It may have ended by itself.
                    let _ = self.unlock(user, token);
                }
                Err(error)
            }
        }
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
        // Ends with the lock.
        tokio::spawn(async move {
            while let Some((_, ends)) = { locks.table().term(token) } {
                tokio::time::sleep(ends.since(server.clock.now())).await;
                // Their leases end outside of the table's lock.
                let ended = locks.table().ended(server.clock.now());
                drop(ended);
            }
        });
        Ok(token)
    }

    /// What a lock of this user, and of this file if one is named, stands for. It counts as used.
    pub(super) fn lease_of(
        &self,
        token: Token,
        user: &User,
        ino: Option<Ino>,
    ) -> Result<Arc<Lease>> {
        let now = self.server.clock.now();
        self.locks.table().renew(now, token, user.who.uid, ino).cloned()
    }

    /// Ends a lock. Errors: `Fenced` if it has ended, `NotPermitted` if it is that of another user.
    pub fn unlock(&self, user: &User, token: Token) -> Result<()> {
        let now = self.server.clock.now();
        let lease = self.locks.table().give_back(now, token, user.who.uid)?;
        // At once, though a store may still use it. It can have been taken by force.
        let _ = self.server.release(&lease.guest.caller(), lease.guard);
        Ok(())
    }
}
