//! `Admin.BreakLocks`, with its audit record.

use super::Services;
use super::paths::place_from;
use crate::auth::Audit;
use crate::nameserver::locks::list::holder_to;
use dfs_core::persistent_lock::{Holder, Holders};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::{BreakLocksRep, BreakLocksReq};

impl Services {
    pub(super) async fn break_and_audit(&self, req: BreakLocksReq) -> Result<BreakLocksRep> {
        let (user, place) = (self.user(req.user), place_from(req.place)?);
        let (audit, caller) = match &self.security {
            Some(security) => (security.audit().clone(), self.peer.name().to_owned()),
            None => (Audit::default(), format!("uid:{}", user.who.uid)),
        };
        let paths = self.paths.clone();
        // A disconnect must not cancel the audit record or the wakeup of a committed change.
        let task = tokio::spawn(async move {
            let broken = paths.break_locks(&user, &place).await;
            match &broken {
                Ok(holders) => {
                    audit.note("break-lock", &caller, &format!("{place}: {}", describe(holders)));
                }
                Err(error) => {
                    let text = format!("break-lock {place}: {}", error.message);
                    audit.note("refused", &caller, &text);
                }
            }
            broken
        });
        let interrupted = |_| FsError::new(Code::Io, "breaking the locks was interrupted");
        let broken = task.await.map_err(interrupted)??.0.into_iter().map(holder_to).collect();
        Ok(BreakLocksRep { fail: None, broken })
    }
}

fn describe(holders: &Holders) -> String {
    let describe = |Holder { owner, write, .. }: &Holder| {
        let mode = dfs_proto::json::access(*write);
        format!("{mode} lock of '{}' (user {})", owner.client, owner.uid)
    };
    holders.0.iter().map(describe).collect::<Vec<_>>().join(", ")
}
