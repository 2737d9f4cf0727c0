//! The caller's identity on the server. It is known immediately, except on a `multiuser` mount,
//! where the user's Kerberos ticket may have to be presented first.

use super::call::Call;
use crate::process::task_status;
use crate::requests::callers;
use dfs_client::vfs::{Requester, Vfs};
use dfs_core::access::{Credentials, Privilege};
use dfs_core::{Ino, Result};
use std::sync::Arc;

/// The caller of a request, possibly not yet authenticated.
pub enum CallerIdentity {
    /// The kernel has checked the caller's access to the path.
    Known(Credentials),
    /// The identity depends on the caller's ticket.
    Unproven(Arc<Vfs>, Requester),
}

impl CallerIdentity {
    /// The credentials, if they are available without waiting.
    pub fn now(&self) -> Option<&Credentials> {
        match self {
            CallerIdentity::Known(creds) => Some(creds),
            CallerIdentity::Unproven(..) => None,
        }
    }

    /// The credentials, after checking that the caller may reach `inos`.
    pub async fn for_inodes(self, inos: &[Ino]) -> Result<Credentials> {
        match self {
            CallerIdentity::Known(creds) => Ok(creds),
            CallerIdentity::Unproven(vfs, requester) => Box::pin(vfs.user(requester, inos)).await,
        }
    }

    /// Like `for_inodes`, for operations that programs also apply to a mount point without entering it.
    pub async fn for_mount_point(self, ino: Ino) -> Result<Credentials> {
        match self {
            CallerIdentity::Unproven(vfs, requester) if ino == vfs.root() => {
                Box::pin(vfs.user_outside(requester)).await
            }
            creds => creds.for_inodes(&[ino]).await,
        }
    }

    /// The credentials without a path check: for open files, and for lookups, whose failure would
    /// invalidate the entry for all users.
    pub async fn without_path_check(self) -> Result<Credentials> {
        self.for_inodes(&[]).await
    }
}

impl Call<'_> {
    /// The calling process.
    pub fn creds(&self) -> CallerIdentity {
        self.creds_from(callers::credentials)
    }

    /// The calling process with only the IDs that the kernel sends, which is cheap. Sufficient for
    /// reads that the kernel has already authorized.
    pub fn kernel_creds(&self) -> CallerIdentity {
        self.creds_from(|_, uid, gid| Credentials::new(uid, gid, Vec::new()))
    }

    /// The calling process, for what the kernel does not check ([`callers::exactly`]).
    pub fn exact_creds(&self, decisive: &[Privilege]) -> CallerIdentity {
        self.creds_from(|tid, uid, gid| callers::exactly(tid, uid, gid, decisive))
    }

    /// Whether the caller is root or the user who has mounted. Both can read the cache directory.
    pub(super) fn is_mounter(&self) -> bool {
        [0, nix::unistd::geteuid().as_raw()].contains(&self.ids().0)
    }

    /// Whether each user is authenticated by an individual ticket.
    pub fn is_multiuser(&self) -> bool {
        self.driver.vfs.client().config.multiuser
    }

    fn creds_from(&self, here: impl FnOnce(u32, u32, u32) -> Credentials) -> CallerIdentity {
        let (vfs, request) = (&self.driver.vfs, self.request);
        let (tid, (uid, gid)) = (request.pid(), self.ids());
        if !self.is_multiuser() {
            return CallerIdentity::Known(vfs.as_the_server_sees(here(tid, uid, gid)));
        }
        let ticket_cache = |of: &Requester| task_status::variable(of.tid, of.uid, "KRB5CCNAME");
        let requester = Requester { tid, uid, gid, ticket_cache };
        vfs.user_now(&requester)
            .map_or_else(|| CallerIdentity::Unproven(vfs.clone(), requester), CallerIdentity::Known)
    }
}
