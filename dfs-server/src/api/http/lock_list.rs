//! `GET /v1/locks`: the locks of all files.

use super::Http;
use super::accounts::{USER, add_names};
use super::response::{Answer, json_text};
use super::url::Query;
use crate::api::log_refusal;
use crate::nameserver::locks::list::LockTypes;
use axum::body::Body;
use axum::extract::State;
use dfs_core::page::{Key, PageRequest};
use dfs_core::{FsError, Ino, Result};
use dfs_proto::json;
use dfs_proto::v1::LockInfo;
use futures_util::stream::{self, StreamExt, unfold};
use std::collections::{BTreeMap, BTreeSet};

/// Lists record locks and persistent locks as one JSON array, and with `all=true` also leases.
pub async fn list(State(http): State<Http>, query: Query) -> Answer {
    let types = LockTypes { persistent: true, leases: query.only(&["all"])?.flag("all")? };
    let mut listing =
        Listing { http, types, next: Some(Key::default()), separator: "", has_paths: false };
    // The first page is read before the response starts, so that its error becomes the status.
    let first = format!("[{}", Box::pin(listing.page()).await?.unwrap_or_default());
    let rest = unfold(listing, async |mut listing| {
        let text = Box::pin(listing.page()).await.transpose()?;
        if let Err(error) = &text {
            log_refusal("http.locks", 0, error);
        }
        Some((text, listing))
    });
    Ok(json_text(Body::from_stream(stream::iter([Ok::<_, FsError>(first)]).chain(rest))))
}

/// The state of a response. Each page is fetched when the reader has taken the previous one.
struct Listing {
    http: Http,
    types: LockTypes,
    next: Option<Key>,
    separator: &'static str,
    /// Paths were already resolved for one page.
    has_paths: bool,
}

impl Listing {
    async fn page(&mut self) -> Result<Option<String>> {
        let Some(start) = self.next.take() else { return Ok(None) };
        let page =
            self.http.server.lock_list.list_locks(self.types, PageRequest::at(start)).await?;
        let (paths, mut text) = (self.paths(&page.entries).await, String::new());
        let mut entries = Vec::from_iter(page.entries.iter().map(json::lock));
        add_names(&self.http, &mut entries, &[USER]).await;
        for (lock, mut entry) in page.entries.iter().zip(entries) {
            entry["path"] = paths.get(&lock.ino).cloned().into();
            text += std::mem::replace(&mut self.separator, ",");
            text += &entry.to_string();
        }
        self.next = page.next;
        if self.next.is_none() {
            text += "]\n";
        }
        Ok(Some(text))
    }

    /// The paths of files with persistent locks. Resolving them scans all directory entries, so it
    /// is done for only one page of a response.
    async fn paths(&mut self, locks: &[LockInfo]) -> BTreeMap<u64, String> {
        let persistent = locks.iter().filter(|lock| lock.persistent.is_some());
        let inos: BTreeSet<Ino> = persistent.map(|lock| Ino(lock.ino)).collect();
        if inos.is_empty() || std::mem::replace(&mut self.has_paths, true) {
            return BTreeMap::new();
        }
        // The list is still useful without paths.
        let names = self.http.paths.names(&self.http.user, inos).await;
        let names = names.inspect_err(|error| log_refusal("http.locks", 0, error));
        let names = names.unwrap_or_default().into_iter();
        names
            .map(|(place, attr)| {
                (attr.ino.0, format!("/{}", String::from_utf8_lossy(&place.path())))
            })
            .collect()
    }
}
