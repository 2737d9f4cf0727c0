//! The calls for operators: the status of the server, its clients and its file stores.

mod listings;
mod locks;

use super::connection::{Connection, body, decode};
use super::retries::with_grace_retries;
use crate::failure::{Context, Failure, Result};
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::{Code, FsError};
use dfs_proto::call::Reply;
use dfs_proto::v1::admin_client::AdminClient;
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_proto::v1::*;
use std::time::Duration;
use tonic::transport::Channel;

/// The administrative calls of a client.
pub struct Admin<'a> {
    pub(super) connection: &'a Connection,
}

impl Admin<'_> {
    fn service(&self) -> AdminClient<Channel> {
        AdminClient::new(self.connection.channel.clone()).max_decoding_message_size(MESSAGE_MAX)
    }

    fn name_server(&self) -> NameServerClient<Channel> {
        NameServerClient::new(self.connection.channel.clone())
    }

    /// Returns the server's status.
    pub async fn status(&self) -> Result<StatusRep> {
        admin_reply(self.service().status(StatusReq {}).await)?.into_result().about("status")
    }

    /// Lists the path API clients that hold a lock on an inode. Returns none if the call fails.
    pub async fn lockers(&self, file_id: u64) -> Vec<String> {
        let request = HoldersReq { user: self.connection.user(), file_id };
        let reply = LocksClient::new(self.connection.channel.clone()).holders(request).await;
        let holders = reply.map(|reply| reply.into_inner().holders).unwrap_or_default();
        holders.into_iter().map(|holder| holder.client).collect()
    }

    /// Lists the server's file stores.
    pub async fn stores(&self) -> Result<StoresRep> {
        admin_reply(self.name_server().stores(StoresReq {}).await)?.into_result().about("stores")
    }

    /// Starts draining a store or, with `undo`, lets it accept new objects again.
    pub async fn drain(&self, store: &str, undo: bool) -> Result<()> {
        let request = DrainReq { store: store.into(), undo };
        let reply = admin_reply(self.name_server().drain(request).await)?;
        reply.into_result().map(drop).map_err(|error| store_failure(store, &error))
    }

    /// Puts a store into maintenance for a time or, with `None`, ends its maintenance.
    pub async fn set_maintenance(&self, store: &str, time: Option<Duration>) -> Result<()> {
        let duration_ms = time.unwrap_or_default().as_millis() as u64;
        let request = SetMaintenanceReq { store: store.into(), duration_ms, undo: time.is_none() };
        let reply = admin_reply(self.name_server().set_maintenance(request).await)?;
        reply.into_result().map(drop).map_err(|error| store_failure(store, &error))
    }

    /// Returns the cumulative traffic counters of each client.
    pub async fn traffic(&self) -> Result<TrafficRep> {
        admin_reply(self.service().traffic(TrafficReq {}).await)
    }

    /// As [`Admin::status`], with the server's error.
    pub async fn raw_status(&self) -> dfs_core::Result<StatusRep> {
        with_grace_retries(|| async { decode(self.service().status(StatusReq {}).await) }).await
    }

    /// The server's own health checks; `None` from an earlier release, which has none.
    pub async fn health(&self) -> Result<Option<Vec<HealthCheck>>> {
        self.checks(false).await
    }

    /// The failed checks that calls may wait for, such as that of the database or of a store.
    pub async fn obstacles(&self) -> Result<Vec<HealthCheck>> {
        let checks = self.checks(true).await?.unwrap_or_default();
        Ok(checks.into_iter().filter(|check| !check.ok).collect())
    }

    async fn checks(&self, obstacles_only: bool) -> Result<Option<Vec<HealthCheck>>> {
        let request = HealthReq { user: self.connection.user(), obstacles_only };
        let reply = self.service().health(request).await;
        match decode(reply) {
            Ok(reply) => Ok(Some(reply.checks)),
            // Such a server refuses an unknown `Admin` call to clients that are not operators.
            Err(error) if matches!(error.code, Code::TooOld | Code::NotPermitted) => Ok(None),
            Err(error) => Err(Failure::of_server("health", &error)),
        }
    }
}

fn store_failure(store: &str, error: &FsError) -> Failure {
    match error.code {
        Code::NotFound => {
            let known =
                error.message.split_once("; ").map(|(_, it)| crate::text::safe(it.as_bytes()));
            Failure::new(store, "no file store has this address")
                .hint(known.unwrap_or("`dfs stores` lists the addresses".into()))
        }
        Code::Busy => Failure::new(store, &error.message).hint("`dfs stores` shows the progress"),
        _ => Failure::of_server(store, error),
    }
}

/// The reply of a call. An error of the transport names the server.
fn admin_reply<T>(reply: Result<tonic::Response<T>, tonic::Status>) -> Result<T> {
    body(reply).about("server")
}
