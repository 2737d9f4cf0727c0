//! The calls of the services `History` and `Quotas`.

use super::connection::{Connection, decode};
use super::{with_grace_retries, with_read_retries};
use crate::failure::Failure;
use crate::text;
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::{Code, FsError};
use dfs_proto::v1::history_client::HistoryClient;
use dfs_proto::v1::quotas_client::QuotasClient;
use dfs_proto::v1::*;

/// The calls of a client for history and quotas.
pub struct History<'a> {
    pub(super) connection: &'a Connection,
}

/// The messages of these services say more than their codes, and name their paths.
pub fn failure(error: FsError) -> Failure {
    match error.code {
        Code::TooOld => {
            Failure::line("the server is too old for history and quotas").hint("upgrade dfs-server")
        }
        Code::Unavailable | Code::Grace(_) => Failure::of_server("server", &error),
        _ if error.message.is_empty() => Failure::of_server("server", &error),
        _ => Failure::line(text::safe(error.message.as_bytes())),
    }
}

/// Defines methods that send a request as this user.
macro_rules! calls {
    ($($name:ident = $service:ident::$method:ident($request:ty) -> $reply:ty, $retries:ident;)*) => {
        impl History<'_> {
            $(
                #[doc = concat!("Calls `", stringify!($method), "` for this user.")]
                pub async fn $name(&self, mut request: $request) -> dfs_core::Result<$reply> {
                    request.user = self.connection.user();
                    let channel = self.connection.channel.clone();
                    let service = $service::new(channel).max_decoding_message_size(MESSAGE_MAX);
                    $retries(|| async {
                        decode(service.clone().$method(request.clone()).await)
                    })
                    .await
                }
            )*
        }
    };
}

calls! {
    status = HistoryClient::status(HistoryStatusReq) -> HistoryStatusRep, with_read_retries;
    configure = HistoryClient::configure(ConfigureHistoryReq) -> HistoryStatusRep, with_grace_retries;
    create_snapshot = HistoryClient::create_snapshot(SnapshotReq) -> SnapshotsRep, with_grace_retries;
    delete_snapshot = HistoryClient::delete_snapshot(SnapshotReq) -> SnapshotsRep, with_grace_retries;
    list_snapshots = HistoryClient::list_snapshots(SnapshotReq) -> SnapshotsRep, with_read_retries;
    schedule = HistoryClient::schedule(ScheduleReq) -> SnapshotsRep, with_grace_retries;
    versions = HistoryClient::versions(VersionsReq) -> VersionsRep, with_read_retries;
    restore = HistoryClient::restore(RestoreReq) -> RestoreRep, with_grace_retries;
    list_trash = HistoryClient::list_trash(TrashReq) -> TrashRep, with_read_retries;
    purge = HistoryClient::purge(PurgeReq) -> PurgeRep, with_grace_retries;
    usage = QuotasClient::usage(UsageReq) -> UsageRep, with_read_retries;
    set_quota = QuotasClient::set(SetQuotaReq) -> QuotasRep, with_grace_retries;
    list_quotas = QuotasClient::list(QuotasReq) -> QuotasRep, with_read_retries;
}
