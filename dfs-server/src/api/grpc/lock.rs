//! The `Locks` service: persistent locks.

use super::{Answer, NOBODY, Services};
use crate::nameserver::locks::list::holder_to;
use dfs_core::Ino;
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
