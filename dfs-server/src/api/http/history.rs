//! Handlers for versions, the trash, snapshots and restores.

use super::Http;
use super::accounts::{NameField, OWNERS, USER, named};
use super::directories::{DOCUMENT_MAX, node, node_with};
use super::document::document;
use super::response::{Answer, HttpError, json_of};
use super::url::{self, At, NoQuery, Query};
use crate::nameserver::old_paths::joined;
use crate::paths::{Listed, PurgePreview, RestoreSource, TrashedName, Version};
use crate::storage::disk::AccountKey;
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
const TRASH_NAMES: [NameField; 2] =
    [("remover", "remover_name", AccountKey::Uid), ("owner", "owner_name", AccountKey::Uid)];
const CREATOR: NameField = ("creator", "creator_name", AccountKey::Uid);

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
    let versions = found.into_iter().map(version).collect();
    Ok(json_of(&named(&http, versions, &OWNERS).await))
}

/// Lists the newest entries of the trash at and below a path, oldest first.
pub async fn trash(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let query = query.only(&["recursive", "id"])?;
    let (recursive, id) = (query.flag("recursive")?, selected_entry(&query)?);
    let listed = http.paths.trash_with_preview(&http.user, &place, recursive, id);
    let (all, preview) = Box::pin(listed).await?;
    let omitted = all.len().saturating_sub(TRASH_ENTRIES_MAX);
    let entries = all.into_iter().skip(omitted).map(trash_entry).collect();
    let entries = named(&http, entries, &TRASH_NAMES).await;
    let purge = purge_preview(&http, preview).await;
    Ok(json_of(&json!({ "entries": entries, "omitted": omitted, "purge": purge })))
}

async fn purge_preview(http: &Http, preview: PurgePreview) -> Value {
    let (mut owners, mut all_entries, mut all_bytes) = (Vec::new(), 0, 0_u64);
    for (uid, (entries, bytes)) in preview {
        owners.push(json!({ "uid": uid, "entries": entries, "bytes": bytes }));
        (all_entries, all_bytes) = (all_entries + entries, all_bytes.saturating_add(bytes));
    }
    let owners = named(http, owners, &[USER]).await;
    json!({ "entries": all_entries, "bytes": all_bytes, "owners": owners })
}

fn trash_entry(TrashedName { entry, bytes, entries }: TrashedName) -> Value {
    let fields = json!({
        "id": entry.id.to_string(),
        "kind": entry.removal.inode_kind().name(),
        "time": time(entry.removal.time),
        "remover": entry.removal.remover,
        "owner": entry.removal.owner,
        "bytes": bytes,
        "entries": entries,
    });
    node_with(&joined(&entry.path), fields)
}

fn entry_id(text: &str) -> Answer<u64> {
    text.parse().map_err(|_| HttpError::invalid("'id' must be that of an entry of the trash"))
}

fn selected_entry(query: &Query) -> Answer<Option<u64>> {
    query.all("id").next().is_some().then(|| entry_id(query.text("id")?)).transpose()
}

/// Deletes the entries of the trash at and below a path, or one of them.
pub async fn purge(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let id = selected_entry(&query.only(&["id"])?)?;
    let done = Box::pin(http.paths.purge_entry(&http.user, &place, id)).await?;
    Ok(json_of(&json!({ "purged": done.purged })))
}

/// Lists the snapshots of a path, of its ancestors, and the caller's own below it.
pub async fn snapshots(State(http): State<Http>, At(place): At, _: NoQuery) -> Answer {
    let (found, _) = Box::pin(http.paths.snapshots((&http.user, http.is_admin()), &place)).await?;
    let snapshots = named(&http, found.into_iter().map(snapshot).collect(), &[CREATOR]).await;
    Ok(json_of(&json!({ "snapshots": snapshots })))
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
    let report = http.paths.restore_and_report(http.user.clone(), places, source).await?;
    let done = &report.done;
    let skipped = done.skipped.iter().take(SKIPPED_MAX);
    let skipped: Value = skipped.map(|path| node(path, None)["path"].take()).collect();
    Ok(json_of(&json!({
        "restored": done.restored,
        "removed": done.removed,
        "skipped": report.skipped(),
        "skipped_paths": skipped,
        "undo_snapshot": done.undo_snapshot,
        "left_in_trash": done.left_in_trash,
        "purged": done.purged,
        "without_owner": done.without_owner,
        "left_of_others": report.left_of_others,
        "without_permissions": report.without_permissions,
    })))
}
