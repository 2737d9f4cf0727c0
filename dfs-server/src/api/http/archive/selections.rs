//! Lists of entries that are too long for a URL. A browser saves a download only from a `GET`, so
//! the list is sent first, and the URL names it.

use crate::api::http::Http;
use crate::api::http::document::document;
use crate::api::http::response::{Answer, HttpError, json_of};
use crate::api::http::url::{self, NoQuery};
use axum::body::Body;
use axum::extract::State;
use dfs_core::{Code, FsError, hex};
use serde::Deserialize;
use serde_json::json;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

/// The longest request body in bytes.
const DOCUMENT_MAX: usize = 4 << 20;
/// The server remembers this many of the latest selections.
const KEPT: usize = 16;

/// An ID, and paths that are separated by zero bytes.
type StoredSelection = (String, Vec<u8>);

/// The selections, oldest first.
#[derive(Clone, Default)]
pub struct Selections(Arc<Mutex<VecDeque<StoredSelection>>>);

impl Selections {
    fn lock(&self) -> MutexGuard<'_, VecDeque<StoredSelection>> {
        self.0.lock().expect("no panic under this lock")
    }

    /// The paths of a selection. Fails with `NotFound`.
    pub(super) fn get(&self, id: &[u8]) -> dfs_core::Result<Vec<Vec<u8>>> {
        let all = self.lock();
        let expired = || FsError::new(Code::NotFound, "the selection has expired: send it again");
        let (_, paths) = all.iter().find(|(own, _)| own.as_bytes() == id).ok_or_else(expired)?;
        Ok(paths.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    /// Percent-encoded, and relative to the directory of the archive.
    paths: Vec<String>,
}

/// Remembers a selection, and returns its ID. The download checks the permissions.
pub async fn select(State(http): State<Http>, _: NoQuery, body: Body) -> Answer {
    let Selection { paths } = document(body, DOCUMENT_MAX).await?;
    let paths =
        paths.iter().map(|path| Ok(url::place(path)?.path())).collect::<Answer<Vec<_>>>()?;
    if paths.is_empty() || paths.iter().any(Vec::is_empty) {
        return Err(HttpError::invalid("'paths' must name entries below the directory"));
    }
    let (id, mut all) = (hex::encode(&rand::random::<[u8; 16]>()), http.selections.lock());
    if all.len() == KEPT {
        all.pop_front();
    }
    all.push_back((id.clone(), paths.join(&0)));
    Ok(json_of(&json!({ "selection": id })))
}
