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

    /// The holders of a file's lock. Errors: `NotFound`.
    pub async fn standing(&self, user: &User, ino: Ino) -> Result<Holders> {
        let guest = self.guest(user)?;
        self.find(&guest, &Place::File(ino)).await?;
        self.server.standing(&guest.caller(), ino)
    }
}
