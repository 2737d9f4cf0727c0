//! The caller's identity on the server. It is known immediately, except on a `multiuser` mount,
//! where the user's Kerberos ticket may have to be presented first.

use super::call::Call;
use crate::{callers, task_status};
use dfs_client::vfs::{Asker, Vfs};
use dfs_core::access::{Credentials, Privilege};
use dfs_core::{Ino, Result};
use std::sync::Arc;

/// The caller of a request, possibly not yet authenticated.
pub enum Who {
    /// The kernel has checked the caller's access to the path.
    Known(Credentials),
    /// The identity depends on the caller's ticket.
    Unproven(Arc<Vfs>, Asker),
}

impl Who {
    /// The credentials, if they are available without waiting.
    pub fn now(&self) -> Option<&Credentials> {
        match self {
            Who::Known(who) => Some(who),
            Who::Unproven(..) => None,
        }
    }

    /// The credentials, after checking that the caller may reach `inos`.
    pub async fn using(self, inos: &[Ino]) -> Result<Credentials> {
        match self {
            Who::Known(who) => Ok(who),
            Who::Unproven(vfs, asker) => Box::pin(vfs.user(asker, inos)).await,
        }
    }

    /// Like `using`, for operations that programs also apply to a mount point without entering it.
    pub async fn looking_at(self, ino: Ino) -> Result<Credentials> {
        match self {
            Who::Unproven(vfs, asker) if ino == vfs.root() => {
                Box::pin(vfs.user_outside(asker)).await
            }
            who => who.using(&[ino]).await,
        }
    }

    /// The credentials without a path check: for open files, and for lookups, whose failure would
    /// invalidate the entry for all users.
    pub async fn anywhere(self) -> Result<Credentials> {
        self.using(&[]).await
    }
}

impl Call<'_> {
    /// The calling process.
    pub fn who(&self) -> Who {
        self.who_by(callers::credentials)
    }

    /// The calling process with only the IDs that the kernel sends, which is cheap. Sufficient for
    /// reads that the kernel has already authorized.
    pub fn who_in_short(&self) -> Who {
        self.who_by(|_, uid, gid| Credentials::new(uid, gid, Vec::new()))
    }

    /// The calling process, for what the kernel does not check ([`callers::exactly`]).
    pub fn exactly_who(&self, decisive: &[Privilege]) -> Who {
        self.who_by(|tid, uid, gid| callers::exactly(tid, uid, gid, decisive))
    }

    /// Whether each user is authenticated by an individual ticket.
    pub fn is_multiuser(&self) -> bool {
        self.driver.vfs.client().config.multiuser
    }

    fn who_by(&self, here: impl FnOnce(u32, u32, u32) -> Credentials) -> Who {
        let (vfs, request) = (&self.driver.vfs, self.request);
        let (tid, (uid, gid)) = (request.pid(), self.ids());
        if !self.is_multiuser() {
            return Who::Known(vfs.as_the_server_sees(here(tid, uid, gid)));
        }
        let ticket_cache = |of: &Asker| task_status::variable(of.tid, of.uid, "KRB5CCNAME");
        let asker = Asker { tid, uid, gid, ticket_cache };
        vfs.user_now(&asker).map_or_else(|| Who::Unproven(vfs.clone(), asker), Who::Known)
    }
}
