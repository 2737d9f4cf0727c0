//! Lists locks of all types and breaks persistent locks.

use super::listings::all_pages;
use super::{Admin, admin_reply};
use crate::client::connection::decode;
use crate::client::with_grace_retries;
use crate::failure::{Context, Failure, Result};
use crate::path::TreePath;
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::{BreakLocksReq, Cursor, LockHolder, LockInfo, LocksRep, LocksReq};

impl Admin<'_> {
    /// The record locks and persistent locks, and optionally the leases, followed by the waiting
    /// requests. `ino` selects one file. An earlier server lists the record locks of all files.
    pub async fn all_locks(&self, ino: Option<u64>, leases: bool) -> Result<Vec<LockInfo>> {
        let ino = ino.unwrap_or_default();
        let locks = all_pages(|page| async move {
            let reply = self.lock_page(LocksReq { page, persistent: true, leases, ino }).await?;
            Ok::<_, Failure>((reply.locks, reply.next))
        });
        let mut locks = locks.await?;
        locks.sort_by_key(|lock| lock.waiting_ms.is_some());
        Ok(locks)
    }

    /// The persistent locks of the first page that has any, and whether more pages follow.
    pub async fn first_persistent_locks(&self) -> Result<(Vec<LockInfo>, bool)> {
        let mut request =
            LocksReq { page: Some(Cursor::default()), persistent: true, ..LocksReq::default() };
        loop {
            let LocksRep { mut locks, next, .. } = self.lock_page(request).await?;
            locks.retain(|lock| lock.persistent.is_some());
            if !locks.is_empty() || next.is_none() {
                return Ok((locks, next.is_some()));
            }
            request.page = next;
        }
    }

    async fn lock_page(&self, request: LocksReq) -> Result<LocksRep> {
        admin_reply(self.service().locks(request).await)?.into_result().about("locks")
    }

    /// Removes all persistent locks of a file and returns them.
    pub async fn break_locks(&self, path: &TreePath) -> Result<Vec<LockHolder>> {
        let reply = with_grace_retries(|| async {
            let request = BreakLocksReq { user: self.connection.user(), place: Some(path.place()) };
            decode(self.service().break_locks(request).await)
        });
        reply.await.map(|reply| reply.broken).map_err(|error| match error.code {
            Code::TooOld => Failure::new(path, "the server is too old to break persistent locks")
                .hint("upgrade dfs-server, or unlock the file as its owner"),
            Code::Invalid => Failure::new(path, &error.message)
                .hint("`dfs locks --all` lists the locks; only persistent locks can be broken"),
            Code::NotPermitted | Code::ReadOnly => {
                Failure::new(path, format!("cannot break locks: {}", error.message))
            }
            _ => Failure::of_server(path, &error),
        })
    }
}
