//! The caller's identity on the server. It is known immediately, except on a `multiuser` mount,
//! where the user's Kerberos ticket may have to be presented first. A mount with `uid=` refuses all
//! other local users except root.

use super::call::Call;
use crate::attr::IdMap;
use crate::process::task_status;
use crate::requests::callers;
use dfs_client::vfs::{Requester, Vfs};
use dfs_core::access::{Credentials, OwnerMap, Privilege};
use dfs_core::{Ino, Result};
use std::sync::Arc;

/// The requests that any local user may make: those for a descriptor that it was given, and those
/// that the kernel could answer from its cache.
const FOR_ALL_USERS: [&str; 17] = [
    "getattr",
    "readlink",
    "statfs",
    "read",
    "write",
    "flush",
    "release",
    "fsync",
    "readdir",
    "readdirplus",
    "releasedir",
    "fsyncdir",
    "getlk",
    "setlk",
    "fallocate",
    "lseek",
    "copy_file_range",
];

/// Maps between the IDs of the local `person` and the user that the mount acts as, if there is one.
pub(super) fn map_owners(numbers: IdMap, vfs: &Vfs, person: Credentials) -> IdMap {
    let session = Arc::downgrade(&vfs.client().session);
    let map = if vfs.checks_permissions() { OwnerMap::reversible } else { OwnerMap::new };
    numbers.with_owners(move || session.upgrade()?.acts_as().map(|user| map(person.clone(), user)))
}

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
    /// On a personal mount, no other user gets past the root.
    pub(super) fn is_mounter(&self) -> bool {
        [0, nix::unistd::geteuid().as_raw()].contains(&self.ids().0)
            || self.driver.vfs.checks_permissions()
    }

    /// Whether the mount is reserved for another local user.
    pub(super) fn is_other_user(&self) -> bool {
        self.driver.vfs.only_user().is_some_and(|person| ![0, person].contains(&self.ids().0))
    }

    /// Whether the request is refused for that reason. `ls -l` reads the ACL of a mount point.
    pub(super) fn is_refused(&self) -> bool {
        let lists_mount_point =
            || self.ino == self.driver.vfs.root() && ["getxattr", "listxattr"].contains(&self.op);
        self.is_other_user() && !FOR_ALL_USERS.contains(&self.op) && !lists_mount_point()
    }

    /// Whether each user is authenticated by an individual ticket.
    pub fn is_multiuser(&self) -> bool {
        self.driver.vfs.client().config.multiuser
    }

    fn creds_from(&self, here: impl FnOnce(u32, u32, u32) -> Credentials) -> CallerIdentity {
        let (vfs, request) = (&self.driver.vfs, self.request);
        let (tid, (uid, gid)) = (request.pid(), self.ids());
        if !self.is_multiuser() {
            let local = || vfs.as_the_server_sees(here(tid, uid, gid));
            return CallerIdentity::Known(vfs.client().session.acts_as().unwrap_or_else(local));
        }
        let ticket_cache = |of: &Requester| task_status::variable(of.tid, of.uid, "KRB5CCNAME");
        let requester = Requester { tid, uid, gid, ticket_cache };
        vfs.user_now(&requester)
            .map_or_else(|| CallerIdentity::Unproven(vfs.clone(), requester), CallerIdentity::Known)
    }
}
