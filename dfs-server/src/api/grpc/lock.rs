//! The `Locks` service for persistent locks, and `Admin.BreakLocks` with its audit record.

use super::paths::place_from;
use super::{Answer, NOBODY, Services};
use crate::auth::Audit;
use crate::nameserver::locks::list::holder_to;
use dfs_core::persistent_lock::{Holder, Holders};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1::locks_server::Locks;
use dfs_proto::v1::*;
use std::time::Duration;
use tonic::Request;

#[tonic::async_trait]
impl Locks for Services {
    async fn lock(&self, req: Request<LockIdReq>) -> Answer<LockIdRep> {
        let LockIdReq { user, file_id, write, wait_ms } = req.into_inner();
        let done = Box::pin(async {
            let wait = Duration::from_millis(wait_ms.into());
            self.paths.lock_persistent(&self.user(user), Ino(file_id), write, wait).await?;
            Ok(LockIdRep::default())
        });
        self.answer("locks.lock", NOBODY, done).await
    }

    async fn unlock(&self, req: Request<UnlockIdReq>) -> Answer<UnlockIdRep> {
        let UnlockIdReq { user, file_id } = req.into_inner();
        let done = Box::pin(async {
            self.paths.unlock_persistent(&self.user(user), Ino(file_id)).await?;
            Ok(UnlockIdRep::default())
        });
        self.answer("locks.unlock", NOBODY, done).await
    }

    async fn holders(&self, req: Request<HoldersReq>) -> Answer<HoldersRep> {
        let HoldersReq { user, file_id } = req.into_inner();
        let done = Box::pin(async {
            let holders = self.paths.persistent_holders(&self.user(user), Ino(file_id)).await?;
            let holders = holders.0.into_iter().map(holder_to).collect();
            Ok(HoldersRep { fail: None, holders })
        });
        self.answer("locks.holders", NOBODY, done).await
    }
}

impl Services {
    pub(super) async fn break_and_audit(&self, req: BreakLocksReq) -> Result<BreakLocksRep> {
        let (user, place) = (self.user(req.user), place_from(req.place)?);
        let (audit, caller) = match &self.security {
            Some(security) => (security.audit().clone(), self.peer.name().to_owned()),
            None => (Audit::default(), format!("uid:{}", user.who.uid)),
        };
        let paths = self.paths.clone();
        // A disconnect must not cancel the audit record or the wakeup of a committed change.
        let task = dfs_threads::spawn(async move {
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
