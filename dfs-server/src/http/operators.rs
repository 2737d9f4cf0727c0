//! What operators see: who uses what, and how the server is.

use super::Http;
use super::answer::{Answer, json_of};
use super::url::Query;
use crate::metrics::Seen;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dfs_proto::json;
use dfs_proto::v1::{GrantInfo, StatusRep};
use std::time::Duration;

/// Longest wait for a scan of the replicas, well below the timeout of a Prometheus scrape.
const SCAN_WAIT: Duration = Duration::from_secs(2);

/// The clients.
pub async fn sessions(State(http): State<Http>, query: Query) -> Answer {
    query.only(&[])?;
    Ok(json_of(&http.server.session_list().iter().map(json::session).collect()))
}

/// Who may write which file, and how many wait for it.
pub async fn leases(State(http): State<Http>, query: Query) -> Answer {
    query.only(&[])?;
    let sessions = http.server.session_list();
    let client = |sid| sessions.iter().find(|s| s.sid == sid).map(|s| s.description.as_str());
    let lease = |info: &GrantInfo| json::lease(info, client(info.sid));
    Ok(json_of(&http.server.grant_list().iter().map(lease).collect()))
}

/// Record locks, and who waits for them.
pub async fn locks(State(http): State<Http>, query: Query) -> Answer {
    query.only(&[])?;
    Ok(json_of(&http.server.lock_list().iter().map(json::lock).collect()))
}

/// How the server is.
pub async fn status(State(http): State<Http>, query: Query) -> Answer {
    query.only(&[])?;
    let status = StatusRep { secured: http.security.is_some(), ..http.server.status()? };
    Ok(json_of(&json::status(&status, Some(http.server.session_list().len()))))
}

/// Counters for a Prometheus server.
pub async fn metrics(State(http): State<Http>) -> Response {
    let stores = http.cluster.as_ref().map(|cluster| cluster.known()).unwrap_or_default();
    let (sessions, serial) = (http.server.session_list(), http.server.serial().into());
    let cluster = http.cluster.as_ref().filter(|cluster| cluster.is_shared());
    let scan = http.monitor.scan(&http.server, cluster, SCAN_WAIT).await;
    let seen = Seen { sessions, serial, stores, scan };
    prometheus(http.metrics.text(&seen))
}

/// Serves `text` at every path, for a process that runs no name server.
pub fn metrics_router<F>(text: impl Fn() -> F + Clone + Send + Sync + 'static) -> Router
where
    F: Future<Output = dfs_core::Result<String>> + Send + 'static,
{
    let respond = |text: dfs_core::Result<String>| match text {
        Ok(text) => prometheus(text),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.message).into_response(),
    };
    Router::new().fallback_service(get(move || async move { respond(text().await) }))
}

fn prometheus(text: String) -> Response {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}
