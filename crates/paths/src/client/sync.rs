//! Calls that only `dfs sync` makes.

use super::{Client, with_grace_retries};
use crate::path::TreePath;
use dfs_core::identity::Identity;
use dfs_core::{Code, Result};
use dfs_proto::call::Reply;
use dfs_proto::v1::{HistoryReq, ListReq, StatusRep, StatusReq};
use dfs_proto::{convert, status};

impl Client {
    /// The identity of the file system, after a new checkpoint if one is requested, and the last
    /// checkpoint of `start`. `None` from an earlier release, which records no history.
    pub async fn history(
        &self,
        start: u64,
        checkpoint: bool,
    ) -> Result<Option<(Identity, Option<u64>)>> {
        let reply = self
            .call(|mut paths| async move { paths.history(HistoryReq { start, checkpoint }).await });
        match reply.await {
            Ok(reply) => {
                let last = Some(reply.last_seq).filter(|seq| *seq != 0);
                Ok(convert::identity_from(reply.identity).map(|identity| (identity, last)))
            }
            Err(error) if error.code == Code::TooOld => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// As [`Client::status`], with the server's error.
    pub async fn raw_status(&self) -> Result<StatusRep> {
        with_grace_retries(|| async {
            let reply = self.admin.clone().status(StatusReq {}).await;
            reply.map_err(|s| status::to_error(&s))?.into_inner().into_result()
        })
        .await
    }

    /// Whether this user may list a directory and look up its entries.
    pub async fn can_list(&self, dir: &TreePath) -> Result<bool> {
        let (user, place) = (Some(self.user.clone()), Some(dir.place()));
        let request = ListReq { user, place, limit: 1, ..ListReq::default() };
        let reply = self.call(|mut paths| {
            let request = request.clone();
            async move { paths.list(request).await }
        });
        match reply.await {
            Ok(reply) => Ok(reply.nodes.iter().all(|node| node.attr.is_some())),
            Err(error) if error.code == Code::AccessDenied => Ok(false),
            Err(error) => Err(error),
        }
    }
}
