//! Handlers for versions, the trash, snapshots and restores.

use super::Http;
use super::directories::{DOCUMENT_MAX, node, node_with};
use super::document::document;
use super::response::{Answer, HttpError, json_of};
use super::url::{self, At, NoQuery, Query};
use crate::nameserver::old_paths::joined;
use crate::paths::{Listed, RestoreSource, TrashedName, Version};
use crate::storage::metadata::records::{self, Point};
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use serde::Deserialize;
use serde_json::{Value, json};

/// Entries of the trash in one response.
const TRASH_ENTRIES_MAX: usize = 10_000;
/// Skipped paths that the response to a restore names.
const SKIPPED_MAX: usize = 20;

/// A stored time in RFC 3339; 0 means none.
fn time(nanos: i64) -> Option<String> {
    (nanos != 0).then(|| records::time(nanos).to_string())
}

/// Lists the versions of a file, oldest first.
pub async fn versions(State(http): State<Http>, At(place): At, _: NoQuery) -> Answer {
    let (found, path) = (Box::pin(http.paths.versions(&http.user, &place)).await?, place.path());
    let version = |Version { id, attr, source, .. }| {
        let mut value = node(&path, Some(&attr));
        (value["id"], value["source"]) = (id.into(), source.into());
        value
    };
    Ok(json_of(&found.into_iter().map(version).collect()))
}

/// Lists the newest entries of the trash at and below a path, oldest first.
pub async fn trash(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let recursive = query.only(&["recursive"])?.flag("recursive")?;
    let all = Box::pin(http.paths.trash(&http.user, &place, recursive)).await?;
    let omitted = all.len().saturating_sub(TRASH_ENTRIES_MAX);
    let entries: Value = all.into_iter().skip(omitted).map(trash_entry).collect();
    Ok(json_of(&json!({ "entries": entries, "omitted": omitted })))
}

fn trash_entry(TrashedName { entry, bytes, entries }: TrashedName) -> Value {
    let fields = json!({
        "id": entry.id.to_string(),
        "kind": entry.removal.inode_kind().name(),
        "time": time(entry.removal.time),
        "remover": entry.removal.remover,
        "bytes": bytes,
        "entries": entries,
    });
    node_with(&joined(&entry.path), fields)
}

fn entry_id(text: &str) -> Answer<u64> {
    text.parse().map_err(|_| HttpError::invalid("'id' must be that of an entry of the trash"))
}

/// Deletes the entries of the trash at and below a path, or one of them.
pub async fn purge(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let query = query.only(&["id"])?;
    let id = query.all("id").next().is_some().then(|| entry_id(query.text("id")?)).transpose()?;
    let done = Box::pin(http.paths.purge_entry(&http.user, &place, id)).await?;
    Ok(json_of(&json!({ "purged": done.purged })))
}

/// Lists the snapshots of a path, of its ancestors, and the caller's own below it.
pub async fn snapshots(State(http): State<Http>, At(place): At, _: NoQuery) -> Answer {
    let (found, _) = Box::pin(http.paths.snapshots((&http.user, http.is_admin()), &place)).await?;
    Ok(json_of(&json!({ "snapshots": found.into_iter().map(snapshot).collect::<Value>() })))
}

fn snapshot(Listed { path, is_removed, record }: Listed<Point>) -> Value {
    let snapshot = record.snapshot.unwrap_or_default();
    let fields = json!({
        "name": snapshot.name,
        "time": time(record.taken),
        "creator": snapshot.creator,
        "scheduled": snapshot.scheduled,
        "removed": is_removed,
        "expires": time(snapshot.expires),
    });
    node_with(&path, fields)
}

fn snapshot_name(query: Query) -> Answer<String> {
    match query.only(&["name"])?.text("name")? {
        "" => Err(HttpError::invalid("the parameter 'name' is missing")),
        name => Ok(name.into()),
    }
}

/// Takes a snapshot of a directory.
pub async fn create_snapshot(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let name = snapshot_name(query)?;
    Box::pin(http.paths.create_snapshot((&http.user, http.is_admin()), &place, &name)).await?;
    Ok(StatusCode::CREATED.into_response())
}

/// Deletes a snapshot of a directory.
pub async fn delete_snapshot(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let name = snapshot_name(query)?;
    Box::pin(http.paths.delete_snapshot((&http.user, http.is_admin()), &place, &name)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The body of a restore. Both paths are percent-encoded.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Restore {
    path: String,
    to: Option<String>,
    version: Option<String>,
    snapshot: Option<String>,
    #[serde(default)]
    trash: bool,
    /// With `trash`, the entry.
    id: Option<String>,
}

/// Restores a path from a version, a snapshot or the trash. A disconnect does not stop it.
pub async fn restore(State(http): State<Http>, _: NoQuery, body: Body) -> Answer {
    let Restore { path, to, version, snapshot, trash, id } = document(body, DOCUMENT_MAX).await?;
    let entry = id.as_deref().map(entry_id).transpose()?;
    let source = match (version, snapshot, trash) {
        (_, _, false) if entry.is_some() => {
            return Err(HttpError::invalid("'id' needs 'trash'"));
        }
        (Some(id), None, false) => RestoreSource::Version(id),
        (None, Some(name), false) => RestoreSource::Snapshot(name),
        (None, None, true) => entry.map_or(RestoreSource::Trash, RestoreSource::TrashEntry),
        _ => {
            return Err(HttpError::invalid(
                "give exactly one of 'version', 'snapshot' and 'trash'",
            ));
        }
    };
    let places = (url::place(&path)?, to.as_deref().map(url::place).transpose()?);
    let done = http.paths.restore_to_end(http.user.clone(), places, source).await?;
    let skipped = done.skipped.iter().take(SKIPPED_MAX);
    let skipped: Value = skipped.map(|path| node(path, None)["path"].take()).collect();
    Ok(json_of(&json!({
        "restored": done.restored,
        "removed": done.removed,
        "skipped": done.skipped.len(),
        "skipped_paths": skipped,
        "undo_snapshot": done.undo_snapshot,
        "left_in_trash": done.left_in_trash,
        "purged": done.purged,
        "without_owner": done.without_owner,
    })))
}
