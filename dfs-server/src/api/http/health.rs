//! The health checks of the server, as `dfs health --json` shows them.

use super::Http;
use super::response::{Answer, json_of};
use super::url::Query;
use crate::maintenance::health;
use axum::extract::State;
use dfs_proto::health::of_status;
use dfs_proto::json;
use dfs_proto::v1::StatusRep;

/// Runs the checks. Only an administrator sees the paths of affected files.
pub async fn checks(State(http): State<Http>, query: Query) -> Answer {
    query.only(&[])?;
    let mut checks = Vec::new();
    // Otherwise there is no status, and the check `metadata` reports why.
    if http.server.store.check_available().is_ok() {
        let status = StatusRep { secured: http.security.is_some(), ..http.server.status()? };
        checks.extend(of_status(&status));
    }
    let cluster = http.cluster.as_ref().filter(|cluster| cluster.is_shared());
    let polled = health::poll(&http.server, cluster, &http.monitor, http.collector.as_deref());
    checks.extend(Box::pin(polled).await);
    if !http.is_admin() {
        checks.iter_mut().for_each(|check| check.paths.clear());
    }
    Ok(json_of(&checks.iter().map(json::health_check).collect()))
}
