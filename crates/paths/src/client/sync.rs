//! Calls that only `dfs sync` makes.

use super::Client;
use crate::path::TreePath;
use dfs_core::identity::Identity;
use dfs_core::{Code, Result};
use dfs_proto::convert;
use dfs_proto::v1::{HistoryReq, ListReq};

impl Client {
    /// The identity of the file system, after a new checkpoint if one is requested, and the last
    /// checkpoint of `start`. `None` from an earlier release, which records no history.
    pub async fn identity(
        &self,
        start: u64,
        checkpoint: bool,
    ) -> Result<Option<(Identity, Option<u64>)>> {
        let request = HistoryReq { start, checkpoint };
        let reply =
            self.connection.call(&request, |mut paths, it| async move { paths.history(it).await });
        match reply.await {
            Ok(reply) => {
                let last = Some(reply.last_seq).filter(|seq| *seq != 0);
                Ok(convert::identity_from(reply.identity).map(|identity| (identity, last)))
            }
            Err(error) if error.code == Code::TooOld => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether this user may list a directory and look up its entries.
    pub async fn can_list(&self, dir: &TreePath) -> Result<bool> {
        let (user, place) = (self.connection.user(), Some(dir.place()));
        let request = ListReq { user, place, limit: 1, ..ListReq::default() };
        let reply =
            self.connection.call(&request, |mut paths, it| async move { paths.list(it).await });
        match reply.await {
            Ok(reply) => Ok(reply.nodes.iter().all(|node| node.attr.is_some())),
            Err(error) if error.code == Code::AccessDenied => Ok(false),
            Err(error) => Err(error),
        }
    }
}
