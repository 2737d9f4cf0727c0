//! Handlers for attributes, listings, directory creation and renames.

use super::Http;
use super::accounts::{OWNERS, add_names, named};
use super::conditions::{Preconditions, etag};
use super::document::document;
use super::response::{Answer, HttpError, json_of, json_with};
use super::url::{self, At, NoQuery, Query};
use crate::paths::{ANY_DIR_MODE, Filter, Step};
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Code, Ino, hex};
use serde::Deserialize;
use serde_json::{Value, json};

/// The longest request body in bytes: two fully percent-encoded paths.
pub const DOCUMENT_MAX: usize = 64 * 1024;

/// The JSON for a path. `attr` is `None` if the user may not see the attributes.
pub fn node(path: &[u8], attr: Option<&Attr>) -> Value {
    let mut value = node_with(path, json!({}));
    let Some(attr) = attr else { return value };
    value["kind"] = attr.kind.name().into();
    value["size"] = attr.size.into();
    value["mode"] = format!("{:04o}", attr.mode).into();
    value["uid"] = attr.uid.into();
    value["gid"] = attr.gid.into();
    value["links"] = attr.nlink.into();
    value["inode"] = attr.ino.0.into();
    value["mtime"] = attr.mtime.to_string().into();
    value["ctime"] = attr.ctime.to_string().into();
    value["atime"] = attr.atime.to_string().into();
    value["btime"] = attr.btime.to_string().into();
    match attr.kind {
        Kind::File => value["etag"] = etag(attr).into(),
        Kind::Symlink => value["target"] = String::from_utf8_lossy(&attr.link_target).into(),
        _ => {}
    }
    value
}

/// Adds `path` and `url_path` to the object `fields`.
pub fn node_with(path: &[u8], mut fields: Value) -> Value {
    fields["path"] = format!("/{}", String::from_utf8_lossy(path)).into();
    fields["url_path"] = format!("/{}", url::encode(path)).into();
    fields
}

/// Returns the attributes of a path.
pub async fn stat(State(http): State<Http>, At(place): At, _: NoQuery) -> Answer {
    let attr = http.paths.stat(&http.user, &place).await?;
    let mut found = [node(&place.path(), Some(&attr))];
    add_names(&http, &mut found, &OWNERS).await;
    Ok(json_of(&found[0]))
}

/// Lists one page of a directory, optionally recursively.
pub async fn list(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let query = query.only(&["recursive", "glob", "limit", "after"])?;
    let filter = Filter::new(query.flag("recursive")?, query.text("glob")?)?;
    let (limit, after) = (query.number("limit")?, steps(query.text("after")?)?);
    let page = Box::pin(http.paths.list(&http.user, &place, &filter, limit, after)).await?;
    let above = place.path();
    let whole = |path: &[u8]| below(&above, path);
    let entries = page.found.iter().map(|(path, attr)| node(&whole(path), attr.as_ref()));
    let entries = named(&http, entries.collect(), &OWNERS).await;
    let closed = page.closed.iter().map(|path| node(&whole(path), None));
    Ok(json_of(&json!({
        "entries": entries,
        "closed": closed.collect::<Value>(),
        "after": (!page.next.is_empty()).then(|| token(&page.next)),
    })))
}

/// Joins a directory's path and a path relative to it.
pub fn below(above: &[u8], path: &[u8]) -> Vec<u8> {
    if above.is_empty() { path.to_vec() } else { [above, path].join(&b'/') }
}

/// Encodes a listing cursor with URL-safe characters.
fn token(steps: &[Step]) -> String {
    let step =
        |step: &Step| format!("{:x}-{:x}-{}", step.dir.0, step.cookie, hex::encode(&step.name));
    steps.iter().map(step).collect::<Vec<_>>().join(".")
}

fn steps(token: &str) -> Answer<Vec<Step>> {
    let step = |text: &str| {
        let mut parts = text.splitn(3, '-');
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        let (dir, cookie) = (Ino(number()?), number()?);
        Some(Step { dir, cookie, name: hex::decode(parts.next()?.as_bytes())? })
    };
    let steps = token.split('.').filter(|text| !text.is_empty()).map(step).collect::<Option<_>>();
    steps.ok_or_else(|| {
        HttpError::invalid("after must be the value of 'after' in the previous page")
    })
}

/// Creates a directory.
pub async fn make(
    State(http): State<Http>,
    At(place): At,
    query: Query,
    headers: HeaderMap,
) -> Answer {
    let parents = query.only(&["parents"])?.flag("parents")?;
    let preconditions = Preconditions::of(&Method::POST, &headers);
    if !preconditions.is_empty() {
        match http.paths.stat(&http.user, &place).await {
            Err(error) if error.code == Code::NotFound => preconditions.check(None)?,
            found => preconditions.check(Some(&found?))?,
        }
    }
    let made = Box::pin(http.paths.make_dir(&http.user, &place, ANY_DIR_MODE, parents)).await?;
    Ok(json_with(StatusCode::CREATED, &node(&place.path(), Some(&made))))
}

/// The body of a rename. Both paths are percent-encoded.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Move {
    from: String,
    to: String,
    #[serde(default)]
    noreplace: bool,
}

/// Renames a file or directory.
pub async fn rename(State(http): State<Http>, query: Query, body: Body) -> Answer {
    let user = super::caller::user(&http, &query.only(&["client"])?)?;
    let Move { from, to, noreplace } = document(body, DOCUMENT_MAX).await?;
    let (from, to) = (url::place(&from)?, url::place(&to)?);
    let moved = Box::pin(http.paths.rename(&user, &from, &to, noreplace)).await?;
    Ok(json_of(&node(&to.path(), Some(&moved))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_cursor_round_trips() {
        let way = vec![
            Step { dir: Ino(1), name: Vec::new(), cookie: u64::MAX },
            Step { dir: Ino(77), name: b"a.b-\xff".to_vec(), cookie: 0 },
        ];
        assert_eq!(steps(&token(&way)).unwrap(), way);
        assert_eq!(steps("").unwrap(), []);
        for broken in ["x", "1", "1-2", "1-2-3", "1-2-zz"] {
            assert!(steps(broken).is_err(), "{broken}");
        }
    }
}
