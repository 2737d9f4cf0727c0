//! Cluster endpoints: list the file stores, locate a file, drain a store.

use super::Http;
use super::response::{Answer, json_of};
use super::url::{At, NoQuery};
use crate::cluster::Cluster;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use dfs_core::{Code, FsError};
use dfs_proto::json;
use serde_json::json;
use std::sync::Arc;

fn cluster(http: &Http) -> Answer<&Arc<Cluster>> {
    let text = "this server has no separate file stores";
    Ok(http.cluster.as_ref().ok_or_else(|| FsError::new(Code::NotSupported, text))?)
}

/// Lists the file stores.
pub async fn all(State(http): State<Http>, _: NoQuery) -> Answer {
    let cluster = cluster(&http)?;
    let mut stores = json::stores(&cluster.known());
    stores["absent"] = cluster.membership().absent.into_iter().collect();
    Ok(json_of(&stores))
}

/// Starts draining a store.
pub async fn drain(State(http): State<Http>, Path(store): Path<String>, _: NoQuery) -> Answer {
    cluster(&http)?.drain(&store, false).await?;
    Ok(StatusCode::ACCEPTED.into_response())
}

/// Cancels the drain of a store.
pub async fn undo(State(http): State<Http>, Path(store): Path<String>, _: NoQuery) -> Answer {
    cluster(&http)?.drain(&store, true).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Lists the stores that hold a file.
pub async fn copies(State(http): State<Http>, At(place): At, _: NoQuery) -> Answer {
    let path = String::from_utf8_lossy(&place.path()).into_owned();
    let found = cluster(&http)?.do_read(&path, 0).await?;
    Ok(json_of(&json!({ "stores": found.stores, "size": found.size, "version": found.version })))
}
