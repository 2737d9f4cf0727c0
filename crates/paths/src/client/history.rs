//! The calls of the services `History` and `Quotas`.

use super::connection::{Connection, decode};
use super::with_grace_retries;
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
    ($($name:ident = $service:ident::$method:ident($request:ty) -> $reply:ty;)*) => {
        impl History<'_> {
            $(
                #[doc = concat!("Calls `", stringify!($method), "` for this user.")]
                pub async fn $name(&self, mut request: $request) -> dfs_core::Result<$reply> {
                    request.user = self.connection.user();
                    let channel = self.connection.channel.clone();
                    let service = $service::new(channel).max_decoding_message_size(MESSAGE_MAX);
                    with_grace_retries(|| async {
                        decode(service.clone().$method(request.clone()).await)
                    })
                    .await
                }
            )*
        }
    };
}

calls! {
    status = HistoryClient::status(HistoryStatusReq) -> HistoryStatusRep;
    configure = HistoryClient::configure(ConfigureHistoryReq) -> HistoryStatusRep;
    create_snapshot = HistoryClient::create_snapshot(SnapshotReq) -> SnapshotsRep;
    delete_snapshot = HistoryClient::delete_snapshot(SnapshotReq) -> SnapshotsRep;
    list_snapshots = HistoryClient::list_snapshots(SnapshotReq) -> SnapshotsRep;
    schedule = HistoryClient::schedule(ScheduleReq) -> SnapshotsRep;
    versions = HistoryClient::versions(VersionsReq) -> VersionsRep;
    restore = HistoryClient::restore(RestoreReq) -> RestoreRep;
    list_trash = HistoryClient::list_trash(TrashReq) -> TrashRep;
    purge = HistoryClient::purge(PurgeReq) -> PurgeRep;
    usage = QuotasClient::usage(UsageReq) -> UsageRep;
    set_quota = QuotasClient::set(SetQuotaReq) -> QuotasRep;
    list_quotas = QuotasClient::list(QuotasReq) -> QuotasRep;
}
