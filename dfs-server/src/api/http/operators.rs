//! Operator endpoints: sessions, leases, locks, status, health and metrics.

use super::Http;
use super::response::{Answer, json_of, json_text};
use super::url::NoQuery;
use crate::maintenance::health;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dfs_core::SessionId;
use dfs_core::page::{Key, Page, PageRequest};
use dfs_proto::health::of_status;
use dfs_proto::json;
use dfs_proto::v1::{GrantInfo, StatusRep};
use futures_util::stream;
use serde_json::Value;
use std::convert::Infallible;
use std::iter::once;

/// Lists the sessions.
pub async fn sessions(State(http): State<Http>, _: NoQuery) -> Answer {
    Ok(json_list(move |page| http.server.sessions.session_page(page), json::session))
}

/// Lists the leases and the number of their waiters.
pub async fn leases(State(http): State<Http>, _: NoQuery) -> Answer {
    let server = http.server.clone();
    let lease = move |info: &GrantInfo| {
        let client = server.description(SessionId(info.sid));
        json::lease(info, Some(&client))
    };
    Ok(json_list(move |page| http.server.lock_list.grant_page(page), lease))
}

/// One JSON array. Each page is fetched when the reader has taken the previous one.
fn json_list<T>(
    fetch: impl Fn(PageRequest) -> Page<T> + Send + 'static,
    to_json: impl Fn(&T) -> Value + Send + 'static,
) -> Response {
    let (mut next, mut separator) = (Some(Key::default()), "");
    let pages = std::iter::from_fn(move || {
        let page = fetch(PageRequest::at(next?));
        next = page.next;
        let mut text = String::new();
        for entry in &page.entries {
            text += std::mem::replace(&mut separator, ",");
            text += &to_json(entry).to_string();
        }
        Some(text)
    });
    let pieces = once("[".to_owned()).chain(pages).chain(once("]\n".to_owned()));
    json_text(Body::from_stream(stream::iter(pieces.map(Ok::<_, Infallible>))))
}

/// Returns the server's status.
pub async fn status(State(http): State<Http>, _: NoQuery) -> Answer {
    let status = StatusRep { secured: http.security.is_some(), ..http.server.status()? };
    Ok(json_of(&json::status(&status, Some(http.server.sessions.session_list().len()))))
}

/// Returns the metrics in the Prometheus text format.
pub async fn metrics(State(http): State<Http>) -> Response {
    prometheus(http.metrics.scrape(&http.server, http.cluster.as_ref(), &http.monitor).await)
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
    ([(header::CONTENT_TYPE, dfs_metrics::CONTENT_TYPE)], text).into_response()
}

/// Runs the checks of `dfs health`. Only an administrator sees the paths of affected files.
pub async fn health_checks(State(http): State<Http>, _: NoQuery) -> Answer {
    let cluster = http.cluster.as_ref().filter(|cluster| cluster.is_shared());
    let polled = health::poll(&http.server, cluster, &http.monitor, http.collector.as_deref());
    let mut checks = Box::pin(polled).await;
    // Otherwise there is no status, and the one failed check reports why.
    if !health::is_blocked(&http.server) {
        let status = StatusRep { secured: http.security.is_some(), ..http.server.status()? };
        checks = of_status(&status).into_iter().chain(checks).collect();
    }
    if !http.is_admin() {
        checks.iter_mut().for_each(|check| check.paths.clear());
    }
    Ok(json_of(&checks.iter().map(json::health_check).collect()))
}
