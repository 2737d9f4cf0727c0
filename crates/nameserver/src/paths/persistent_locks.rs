//! Persistent locks, which are taken by inode number and last until they are released.

use super::{Paths, Place, User};
use dfs_core::persistent_lock::Holders;
use dfs_core::{Ino, Result};
use std::time::Duration;

impl Paths {
    /// Takes an exclusive (`write`) or shared lock, waiting for conflicts to end. Errors:
    /// `NotFound`, `AccessDenied`; after `wait`, `WouldBlock`, or `Busy` if the file is being
    /// written.
    pub async fn lock_persistent(
        &self,
        user: &User,
        ino: Ino,
        write: bool,
        wait: Duration,
    ) -> Result<()> {
        let result = async {
            let session = self.session(user)?;
            self.find(&session, &Place::File(ino)).await?;
            self.server.persistent_locks.lock_persistent(&session, ino, write, wait).await
        };
        self.explain(user, &[], result.await).await
    }

    /// Releases one lock of this user and client. Errors: `Fenced` if there is none.
    pub async fn unlock_persistent(&self, user: &User, ino: Ino) -> Result<()> {
        self.server.persistent_locks.unlock_persistent(&self.session(user)?, ino).await
    }

    /// Removes all persistent locks of a file and returns their holders. The caller must have
    /// checked that the user is an administrator. Errors: `NotFound`; `Invalid` without a lock.
    pub async fn break_locks(&self, user: &User, place: &Place) -> Result<Holders> {
        let result = async {
            let session = self.session(user)?;
            let ino = self.find(&session, place).await?.ino;
            self.server.persistent_locks.break_locks(&session, ino).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// The holders of a file's lock. Errors: `NotFound`.
    pub async fn persistent_holders(&self, user: &User, ino: Ino) -> Result<Holders> {
        let result = async {
            let session = self.session(user)?;
            self.find(&session, &Place::File(ino)).await?;
            self.server.persistent_locks.persistent_holders(&session.caller(), ino)
        };
        self.explain(user, &[], result.await).await
    }
}
