//! Callers of a mount on which each acts by his own ticket (`multiuser`).
//!
//! The kernel judges everybody by his number on this machine, and follows names that it knows without asking. For who
//! is somebody else at the server, nobody above all, the way to what he uses is checked here once more.

use super::{Asker, Vfs};
use dfs_core::access::{Credentials, EXEC};
use dfs_core::attr::Kind;
use dfs_core::{Code, FsError, Ino, Result};

impl Vfs {
    /// As [`user`](Vfs::user), if he is known to be whom the kernel takes him for.
    pub fn user_now(&self, asker: &Asker) -> Option<Credentials> {
        self.client.rpc.user_now(asker).filter(|who| who.uid == asker.uid)
    }

    /// Who somebody is at the server who `uses` these inodes. Errors: `AccessDenied` if he may not search a directory
    /// above one; `Stale` if it is not known where that is, which has the kernel look it up again.
    pub async fn user(&self, asker: Asker, uses: &[Ino]) -> Result<Credentials> {
        let who = self.client.rpc.user(asker).await?;
        if who.uid != asker.uid {
            for ino in uses {
                self.check_way(&who, *ino).await?;
            }
        }
        Ok(who)
    }

    /// The same for a look at the mount point, which waits for no server.
    pub async fn user_outside(&self, asker: Asker) -> Result<Credentials> {
        self.or_known(self.client.rpc.user(asker), || Some(Credentials::nobody())).await
    }

    async fn check_way(&self, who: &Credentials, mut ino: Ino) -> Result<()> {
        // A directory may have been moved out of what is mounted.
        while ino != self.root && ino != Ino::ROOT {
            let attr = self.client.attr(ino).await?;
            let above = match attr.kind {
                _ if attr.nlink == 0 => break,
                Kind::Directory => Some(attr.parent),
                _ => self.client.metadata.last_dir(ino),
            };
            ino =
                above.ok_or_else(|| FsError::new(Code::Stale, format!("where is inode {ino}?")))?;
            self.access(who, ino, EXEC).await?;
        }
        Ok(())
    }
}
