//! Persistent locks, which are taken by inode number and last until they are released.

use super::{Paths, Place, User};
use dfs_core::standing::Holders;
use dfs_core::{Ino, Result};
use std::time::Duration;

impl Paths {
    /// Takes an exclusive (`write`) or shared lock, waiting for conflicts to end. Errors:
    /// `NotFound`, `AccessDenied`; after `wait`, `WouldBlock`, or `Busy` if the file is being
    /// written.
    pub async fn stand(&self, user: &User, ino: Ino, write: bool, wait: Duration) -> Result<()> {
        let guest = self.guest(user)?;
        self.find(&guest, &Place::File(ino)).await?;
        self.server.stand(&guest, ino, write, wait).await
    }

    /// Releases one lock of this user and client. Errors: `Fenced` if there is none.
    pub async fn unstand(&self, user: &User, ino: Ino) -> Result<()> {
        self.server.unstand(&self.guest(user)?, ino).await
    }

    /// Removes all persistent locks of a file and returns their holders. The caller must have
    /// checked that the user is an administrator. Errors: `NotFound`; `Invalid` without a lock.
    pub async fn break_locks(&self, user: &User, place: &Place) -> Result<Holders> {
        let guest = self.guest(user)?;
        let ino = self.find(&guest, place).await?.ino;
        self.server.break_locks(&guest, ino).await
    }

    /// The holders of a file's lock. Errors: `NotFound`.
    pub async fn standing(&self, user: &User, ino: Ino) -> Result<Holders> {
        let guest = self.guest(user)?;
        self.find(&guest, &Place::File(ino)).await?;
        self.server.standing(&guest.caller(), ino)
    }
}
