//! The calls of the services `History` and `Quotas`.

use super::{Client, with_grace_retries};
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use crate::{local, text};
use dfs_core::history::{SNAPSHOTS_DIR, view, when};
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError};
use dfs_proto::call::Reply;
use dfs_proto::v1::history_client::HistoryClient;
use dfs_proto::v1::quotas_client::QuotasClient;
use dfs_proto::v1::*;
use dfs_proto::{convert, status};
use tonic::transport::Channel;

/// The messages of these services say more than their codes, and name their paths.
pub fn failure(error: &FsError) -> Failure {
    match error.code {
        Code::TooOld => {
            Failure::line("the server is too old for history and quotas").hint("upgrade dfs-server")
        }
        Code::Unavailable | Code::Grace(_) => Failure::of_server("server", error),
        _ if error.message.is_empty() => Failure::of_server("server", error),
        _ => Failure::line(text::safe(error.message.as_bytes())),
    }
}

/// Defines methods that send a request as this user.
macro_rules! calls {
    ($($name:ident = $service:ident::$method:ident($request:ty) -> $reply:ty;)*) => {
        impl Client {
            $(
                #[doc = concat!("Calls `", stringify!($method), "` for this user.")]
                pub async fn $name(&self, mut request: $request) -> dfs_core::Result<$reply> {
                    request.user = Some(self.user.clone());
                    let service: $service<Channel> =
                        $service::new(self.server.clone()).max_decoding_message_size(MESSAGE_MAX);
                    with_grace_retries(|| async {
                        let reply = service.clone().$method(request.clone()).await;
                        reply.map_err(|s| status::to_error(&s))?.into_inner().into_result()
                    })
                    .await
                }
            )*
        }
    };
}

calls! {
    history_status = HistoryClient::status(HistoryStatusReq) -> HistoryStatusRep;
    configure_history = HistoryClient::configure(ConfigureHistoryReq) -> HistoryStatusRep;
    create_snapshot = HistoryClient::create_snapshot(SnapshotReq) -> SnapshotsRep;
    delete_snapshot = HistoryClient::delete_snapshot(SnapshotReq) -> SnapshotsRep;
    list_snapshots = HistoryClient::list_snapshots(SnapshotReq) -> SnapshotsRep;
    schedule = HistoryClient::schedule(ScheduleReq) -> SnapshotsRep;
    versions = HistoryClient::versions(VersionsReq) -> VersionsRep;
    restore_path = HistoryClient::restore(RestoreReq) -> RestoreRep;
    list_trash = HistoryClient::list_trash(TrashReq) -> TrashRep;
    purge = HistoryClient::purge(PurgeReq) -> PurgeRep;
    usage = QuotasClient::usage(UsageReq) -> UsageRep;
    set_quota = QuotasClient::set(SetQuotaReq) -> QuotasRep;
    list_quotas = QuotasClient::list(QuotasReq) -> QuotasRep;
}

impl Client {
    /// The name in `.snapshots` of a time that a user has typed. Relative times refer to the
    /// server's clock, and dates without a zone to the local zone.
    pub async fn time_name(&self, typed: &str) -> Result<String> {
        let status =
            self.history_status(HistoryStatusReq::default()).await.map_err(|e| failure(&e))?;
        let time_of = |time| convert::time_from(time).unwrap_or_default();
        let shown = text::safe(typed.as_bytes());
        let time = when::parse(typed, time_of(status.now), local::from_local_time)
            .ok_or_else(|| Failure::usage(format!("'{shown}' is not a time {}", when::FORMS)))?;
        if !status.automatic {
            return Err(
                Failure::line("automatic history is off").hint("`dfs history enable` turns it on")
            );
        }
        if time > time_of(status.now) {
            return Err(Failure::line(format!("'{shown}' is in the future")));
        }
        if time < time_of(status.oldest) {
            let oldest = text::second(time_of(status.oldest));
            return Err(Failure::line(format!(
                "history does not reach back to '{shown}': it begins at {oldest}"
            )));
        }
        Ok(format!("@{time}"))
    }

    /// Replaces a relative time in a path, which would lead each request to a later tree.
    pub(super) async fn with_fixed_time(&self, path: TreePath) -> Result<TreePath> {
        let full = path.absolute();
        let Some((dir, name, rest)) = when::split_relative(&full, Timestamp::default()) else {
            return Ok(path);
        };
        let dir = TreePath::new(b"", &dir);
        if !self.find(&dir).await?.is_some_and(|dir| view::is_snapshots_dir(dir.attr.ino)) {
            return Ok(path);
        }
        let status = self.history_status(HistoryStatusReq::default()).await;
        let now = convert::time_from(status.map_err(|e| failure(&e))?.now).unwrap_or_default();
        let Some(time) = when::of_relative_name(name, now) else { return Ok(path) };
        let mut fixed = dir.below(format!("@{time}").as_bytes()).below(&rest);
        fixed.written = path.written;
        Ok(fixed)
    }

    /// Checks that `dir` has an entry `name` in its `.snapshots`, and returns the path of that.
    pub async fn old_tree(&self, dir: &TreePath, name: &str) -> Result<TreePath> {
        let snapshots = dir.below(SNAPSHOTS_DIR.as_bytes());
        if !view::is_snapshots_dir(self.stat(&snapshots).await.map_err(|failure| {
            failure.hint("only existing directories have it, if `dfs history` shows that browsing is on")
        })?.attr.ino) {
            return Err(Failure::new(snapshots, "an entry of this name hides the history"));
        }
        let tree = snapshots.below(name.as_bytes());
        match self.find(&tree).await? {
            Some(_) if !name.is_empty() && !name.contains('/') => Ok(tree),
            _ if name.starts_with('@') => Err(Failure::new(dir, "it did not exist at that time")),
            _ => Err(Failure::new(
                dir,
                format!("no snapshot '{}' has it", text::safe(name.as_bytes())),
            )
            .hint("`dfs snapshot list` shows the snapshots")),
        }
    }

    /// The root of the tree at a time, if one is given.
    pub async fn root_at(&self, time: Option<&str>) -> Result<TreePath> {
        let root = TreePath::new(b"", b"/");
        match time {
            Some(time) => {
                Box::pin(async { self.old_tree(&root, &self.time_name(time).await?).await }).await
            }
            None => Ok(root),
        }
    }
}
