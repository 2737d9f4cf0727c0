//! The lists of the `Admin` service, assembled from their pages.

use super::{Admin, admin_reply};
use crate::client::connection::decode;
use crate::client::with_grace_retries;
use crate::failure::{Context, Failure, Result};
use crate::path::TreePath;
use dfs_core::Code;
use dfs_proto::status::to_error;
use dfs_proto::v1::{
    Cursor, DropSessionReq, GrantInfo, GrantsReq, LockInfo, LocksReq, SessionInfo, SessionsReq,
    WhoHasRep, WhoHasReq,
};
use tonic::Status;

impl Admin<'_> {
    /// The sessions of all clients.
    pub async fn sessions(&self) -> Result<Vec<SessionInfo>> {
        self.all_sessions().await.map_err(|s| to_error(&s)).about("server")
    }

    /// Like [`Admin::sessions`], but returns `None` if this user is not an operator.
    pub async fn sessions_if_permitted(&self) -> Result<Option<Vec<SessionInfo>>> {
        match self.all_sessions().await {
            Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(None),
            shown => shown.map(Some).map_err(|s| to_error(&s)).about("server"),
        }
    }

    /// Ends the session of an unreachable client, and returns its description.
    pub async fn drop_session(&self, sid: u64) -> Result<String> {
        let reply = decode(self.service().drop_session(DropSessionReq { sid }).await);
        let subject = format!("session {sid}");
        reply.map(|reply| reply.description).map_err(|error| match error.code {
            Code::Busy | Code::NotFound => Failure::new(subject, &error.message)
                .hint("only a session that `dfs clients` shows as `courtesy` can be dropped"),
            _ => Failure::of_server(subject, &error),
        })
    }

    async fn all_sessions(&self) -> Result<Vec<SessionInfo>, Status> {
        all_pages(|page| async move {
            let reply = self.service().sessions(SessionsReq { page }).await?.into_inner();
            Ok((reply.sessions, reply.next))
        })
        .await
    }

    /// All leases.
    pub async fn grants(&self) -> Result<Vec<GrantInfo>> {
        all_pages(|page| async move {
            let reply = admin_reply(self.service().grants(GrantsReq { page }).await)?;
            Ok((reply.grants, reply.next))
        })
        .await
    }

    /// The record locks that are held, then the requests that wait.
    pub async fn locks(&self) -> Result<Vec<LockInfo>> {
        let locks = all_pages(|page| async move {
            let reply = self.service().locks(LocksReq { page, ..LocksReq::default() }).await;
            admin_reply(reply).map(|reply| (reply.locks, reply.next))
        });
        let mut locks = locks.await?;
        locks.sort_by_key(|lock| lock.waiting_ms.is_some());
        Ok(locks)
    }

    /// The clients that have a file and are notified of its changes.
    pub async fn who_has(&self, path: &TreePath) -> Result<WhoHasRep> {
        let request = |page| async move {
            let (user, place) = (self.connection.user(), Some(path.place()));
            decode(self.service().who_has(WhoHasReq { user, place, page }).await)
        };
        let pages = all_pages(|page| async move {
            let reply = with_grace_retries(|| request(page)).await?;
            let next = reply.next;
            Ok::<_, dfs_core::FsError>((vec![reply], next))
        });
        let mut all = WhoHasRep::default();
        for page in pages.await.about(path)? {
            all.ver = page.ver;
            all.holders.extend(page.holders);
            all.persistent_locks.extend(page.persistent_locks);
        }
        Ok(all)
    }
}

/// Follows the cursors. The reply of an earlier server has none and is the whole list.
pub(super) async fn all_pages<T, E, F>(fetch: impl Fn(Option<Cursor>) -> F) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<(Vec<T>, Option<Cursor>), E>>,
{
    let (mut all, mut page) = (Vec::new(), Some(Cursor::default()));
    while page.is_some() {
        let (entries, next) = Box::pin(fetch(page)).await?;
        all.extend(entries);
        page = next;
    }
    Ok(all)
}

#[tokio::test]
async fn pages_are_joined_until_one_has_no_cursor() {
    let fetch = |page: Option<Cursor>| async move {
        let major = page.ok_or("no cursor")?.major;
        Ok::<_, &str>((vec![major], (major < 2).then_some(Cursor { major: major + 1, minor: 0 })))
    };
    assert_eq!(all_pages(fetch).await, Ok(vec![0, 1, 2]));
}
