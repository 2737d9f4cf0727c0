//! Handlers for usage and quotas.

use super::Http;
use super::accounts::add_names;
use super::directories::{below, node_with};
use super::document::document;
use super::response::{Answer, json_of};
use super::url::{At, NoQuery, Query};
use crate::paths::{EntryUsage, ListedQuota};
use crate::storage::disk::AccountKey;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use dfs_core::Code;
use dfs_core::quota::Account;
use serde::Deserialize;
use serde_json::{Value, json};

/// The longest request body in bytes.
const DOCUMENT_MAX: usize = 1024;

/// Lists one page of the entries of a directory, each with the usage of its subtree.
pub async fn usage(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let after = query.only(&["after"])?.number("after")? as u64;
    let (entries, next) = Box::pin(http.paths.usage(&http.user, &place, after)).await?;
    let above = place.path();
    let entry = |entry: &EntryUsage| {
        let (bytes, files) = entry.bytes_and_files();
        let fields = json!({ "bytes": bytes, "files": files, "closed": entry.usage.is_none() });
        node_with(&below(&above, entry.name.as_bytes()), fields)
    };
    // As text, because JavaScript rounds numbers of 64 bits.
    let after = next.map(|cookie| cookie.to_string());
    Ok(json_of(&json!({ "entries": entries.iter().map(entry).collect::<Value>(), "after": after })))
}

/// Lists all quotas for an administrator, and otherwise those that can apply to the caller.
pub async fn list(State(http): State<Http>, _: NoQuery) -> Answer {
    let quotas = Box::pin(http.paths.quotas(&http.user, http.is_admin())).await?;
    let mut quotas = Vec::from_iter(quotas.into_iter().map(quota));
    add_names(
        &http,
        &mut quotas,
        &[("uid", "name", AccountKey::Uid), ("gid", "name", AccountKey::Gid)],
    )
    .await;
    Ok(json_of(&quotas.into()))
}

fn quota((account, path, quota): ListedQuota) -> Value {
    let (kind, uid, gid) = match account {
        Account::Directory(_) => ("directory", None, None),
        Account::User(uid) => ("user", Some(uid), None),
        Account::Group(gid) => ("group", None, Some(gid)),
    };
    let id = uid.or(gid);
    let fields = json!({
        "kind": kind,
        "path": null,
        "url_path": null,
        "id": id,
        "uid": uid,
        "gid": gid,
        "name": null,
        "used_bytes": quota.usage.bytes.max(0),
        "used_inodes": quota.usage.inodes.max(0),
        "bytes": quota.limits.bytes,
        "inodes": quota.limits.inodes,
    });
    if id.is_some() { fields } else { node_with(&path, fields) }
}

/// The limits of a directory; `None` means no limit.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewLimits {
    bytes: Option<u64>,
    inodes: Option<u64>,
}

/// Replaces the limits of a directory.
pub async fn set(State(http): State<Http>, At(place): At, _: NoQuery, body: Body) -> Answer {
    let NewLimits { bytes, inodes } = document(body, DOCUMENT_MAX).await?;
    http.administer("set quotas")?;
    let account = Box::pin(http.paths.account(&http.user, &place)).await?;
    let set = http.paths.set_quota(&http.user, account, |limits| {
        (limits.bytes, limits.inodes) = (bytes, inodes);
    });
    match Box::pin(set).await {
        // `PUT` is idempotent, so a quota that is already removed is not an error.
        Err(error) if error.code == Code::NotFound && bytes.or(inodes).is_none() => {}
        done => done?,
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
