//! Locks that outlive a request: timed locks from a fetch for writing, and persistent locks by
//! inode number.

use super::accounts::{USER, named};
use super::guard::is_same_origin;
use super::response::{Answer, HttpError, json_of};
use super::url::{NoQuery, Query};
use super::{Http, caller};
use crate::paths::{Fetched, Place, TimedLock, User};
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri};
use axum::response::IntoResponse;
use dfs_core::attr::Attr;
use dfs_core::file_lock::Token;
use dfs_core::limits::LEASE_WAIT_MAX;
use dfs_core::persistent_lock::Holder;
use dfs_core::range::Range;
use dfs_core::{Code, Ino};
use serde_json::json;
use std::time::Duration;

/// The token of a timed lock, in requests and responses.
const LOCK_TOKEN: HeaderName = HeaderName::from_static("lock-token");
/// The seconds after which an unused lock expires.
const LOCK_TERM: HeaderName = HeaderName::from_static("lock-term");

/// The lock that a request uses, if any.
pub fn token(headers: &HeaderMap) -> Answer<Option<Token>> {
    let Some(value) = headers.get(LOCK_TOKEN) else { return Ok(None) };
    Ok(Some(value.to_str().unwrap_or_default().parse()?))
}

/// The response headers that describe a lock.
pub fn headers(lock: TimedLock) -> [(HeaderName, String); 2] {
    [(LOCK_TOKEN, lock.token.to_string()), (LOCK_TERM, lock.term.as_secs().to_string())]
}

/// Fetches a file; with `mode=w`, under a timed lock.
pub async fn fetch(
    http: &Http,
    user: &User,
    place: &Place,
    (query, headers): (&Query, &HeaderMap),
    part: impl Fn(&Attr) -> Range,
) -> Answer<(Fetched, Option<TimedLock>)> {
    let term = Duration::from_secs(query.number("term")? as u64);
    match query.text("mode")? {
        "" | "r" => Ok((http.paths.fetch(user, place, part).await?, None)),
        "w" if !is_same_origin(headers) => {
            let text = "cross-origin requests cannot lock a file";
            Err(HttpError::new(StatusCode::FORBIDDEN, Code::AccessDenied, text))
        }
        "w" => {
            let how = (token(headers)?, term);
            let (fetched, lock) = http.paths.fetch_to_write(user, place, how, part).await?;
            Ok((fetched, Some(lock)))
        }
        other => Err(HttpError::invalid(format!("mode must be r or w, not '{other}'"))),
    }
}

/// Releases a timed lock by token, or one hold of a persistent lock by inode number.
pub async fn unlock(State(http): State<Http>, uri: Uri, query: Query) -> Answer {
    let query = query.only(&["client"])?;
    match number(&uri) {
        Ok(ino) => http.paths.unlock_persistent(&caller::user(&http, &query)?, ino).await?,
        Err(_) => http.paths.unlock(&http.user, last(&uri).parse()?)?,
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Takes a persistent lock on an inode.
pub async fn lock(State(http): State<Http>, uri: Uri, query: Query) -> Answer {
    let query = query.only(&["client", "mode", "wait"])?;
    let write = match query.text("mode")? {
        "w" => true,
        "r" => false,
        other => return Err(HttpError::invalid(format!("mode must be r or w, not '{other}'"))),
    };
    let wait = match query.text("wait")? {
        "" => LEASE_WAIT_MAX,
        _ => Duration::from_secs(query.number("wait")? as u64),
    };
    let user = caller::user(&http, &query)?;
    Box::pin(http.paths.lock_persistent(&user, number(&uri)?, write, wait)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Lists the holders of an inode's persistent lock.
pub async fn holders(State(http): State<Http>, uri: Uri, _: NoQuery) -> Answer {
    let holders = http.paths.persistent_holders(&http.user, number(&uri)?).await?;
    let holder = |Holder { owner, write, count }| {
        json!({
            "uid": owner.uid,
            "client": owner.client,
            "mode": if write { "w" } else { "r" },
            "count": count,
        })
    };
    let holders = holders.0.into_iter().map(holder).collect();
    Ok(json_of(&named(&http, holders, &[USER]).await))
}

fn last(uri: &Uri) -> &str {
    uri.path().rsplit('/').next().unwrap_or_default()
}

fn number(uri: &Uri) -> Answer<Ino> {
    last(uri)
        .parse()
        .map(Ino)
        .map_err(|_| HttpError::invalid("a lock needs the file's inode number"))
}
