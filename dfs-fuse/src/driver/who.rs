//! Who asks, as the server takes him. That is known at once, but on a `multiuser` mount his ticket may have to be
//! shown first.

use super::call::Call;
use crate::{callers, task_status};
use dfs_client::vfs::{Asker, Vfs};
use dfs_core::access::{Credentials, Privilege};
use dfs_core::{Ino, Result};
use std::sync::Arc;

/// See the module.
pub enum Who {
    /// The kernel has checked his way to what he asks about.
    Known(Credentials),
    /// His ticket decides.
    Unproven(Arc<Vfs>, Asker),
}

impl Who {
    /// Who it is, if nothing has to be waited for.
    pub fn now(&self) -> Option<&Credentials> {
        match self {
            Who::Known(who) => Some(who),
            Who::Unproven(..) => None,
        }
    }

    /// Who it is, if he may get to these inodes.
    pub async fn using(self, inos: &[Ino]) -> Result<Credentials> {
        match self {
            Who::Known(who) => Ok(who),
            Who::Unproven(vfs, asker) => Box::pin(vfs.user(asker, inos)).await,
        }
    }

    /// The same for what programs also do to a mount point that they do not go into.
    pub async fn looking_at(self, ino: Ino) -> Result<Credentials> {
        match self {
            Who::Unproven(vfs, asker) if ino == vfs.root() => {
                Box::pin(vfs.user_outside(asker)).await
            }
            who => who.using(&[ino]).await,
        }
    }

    /// Who it is, wherever he is: for what he has open, and for lookups, whose failure takes a name from everybody.
    pub async fn anywhere(self) -> Result<Credentials> {
        self.using(&[]).await
    }
}

impl Call<'_> {
    /// The calling process.
    pub fn who(&self) -> Who {
        self.who_by(callers::credentials)
    }

    /// The calling process as far as the kernel tells, which costs nothing to ask: for those that only
    /// read what the kernel let them open.
    pub fn who_in_short(&self) -> Who {
        self.who_by(|_, uid, gid| Credentials::new(uid, gid, Vec::new()))
    }

    /// The calling process, for what the kernel does not check ([`callers::exactly`]).
    pub fn exactly_who(&self, decisive: &[Privilege]) -> Who {
        self.who_by(|tid, uid, gid| callers::exactly(tid, uid, gid, decisive))
    }

    /// Whether each acts by his own ticket.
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
