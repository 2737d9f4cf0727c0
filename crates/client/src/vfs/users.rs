//! Callers of a `multiuser` mount, each authenticated by their own Kerberos ticket.
//!
//! The kernel checks permissions by local user ID and follows cached names without a lookup. For a
//! caller that the server maps to another user, `nobody` in particular, the path is checked again.

use super::{Requester, Vfs};
use dfs_core::access::{Credentials, EXEC};
use dfs_core::attr::Kind;
use dfs_core::{Code, FsError, Ino, Result};

impl Vfs {
    /// Like [`user`](Vfs::user), if the caller is known to have the same user ID on the server.
    pub fn user_now(&self, requester: &Requester) -> Option<Credentials> {
        self.client.rpc.user_now(requester).filter(|creds| creds.uid == requester.uid)
    }

    /// The server credentials of a caller that `uses` these inodes. Errors: `AccessDenied` without
    /// search permission on an ancestor; `Stale` if the path is unknown, which makes the kernel
    /// look it up again.
    pub async fn user(&self, requester: Requester, uses: &[Ino]) -> Result<Credentials> {
        let creds = self.client.rpc.user(requester).await?;
        if creds.uid != requester.uid {
            for ino in uses {
                self.check_path(&creds, *ino).await?;
            }
        }
        Ok(creds)
    }

    /// The same for an operation on the mount point, which does not wait for an unreachable server.
    pub async fn user_outside(&self, requester: Requester) -> Result<Credentials> {
        self.or_known(self.client.rpc.user(requester), || Some(Credentials::nobody())).await
    }

    async fn check_path(&self, creds: &Credentials, mut ino: Ino) -> Result<()> {
        // A directory may have been moved out of what is mounted.
        while ino != self.root && ino != Ino::ROOT {
            let attr = self.client.attr(ino).await?;
            let above = match attr.kind {
                _ if attr.nlink == 0 => break,
                Kind::Directory => Some(attr.parent),
                _ => self.client.metadata.last_dir(ino),
            };
            ino = above
                .ok_or_else(|| FsError::new(Code::Stale, format!("inode {ino} has no path")))?;
            self.access(creds, ino, EXEC).await?;
        }
        Ok(())
    }
}
