//! A flat listing that maps the path of every file to its inode number.

use super::Http;
use super::directories::below;
use super::response::{Answer, json_text};
use super::url::{self, At, NoQuery};
use crate::api::log_refusal;
use crate::paths::{Filter, Place, Step};
use axum::body::Body;
use axum::extract::State;
use dfs_core::attr::{Attr, Kind};
use dfs_core::{FsError, Ino, Result};
use futures_util::stream::{self, StreamExt, unfold};

/// Returns all files below a directory, or a single file, as a JSON object.
pub async fn all(State(http): State<Http>, At(place): At, _: NoQuery) -> Answer {
    let attr = http.paths.stat(&http.user, &place).await?;
    if attr.kind != Kind::Directory {
        let line = line(&place.path(), attr.ino);
        return Ok(json_text(Body::from(format!("{{{line}}}\n"))));
    }
    let mut listing = Listing { http, place, after: Some(Vec::new()), sign: "{" };
    // Fetch the first page before responding, so that an error gets its status code.
    let first = listing.next().await?;
    let rest = unfold(listing, async |mut listing| {
        let text = listing.next().await.transpose()?;
        if let Err(error) = &text {
            log_refusal("http.names", 0, error);
        }
        Some((text, listing))
    });
    let text = stream::iter(first.map(Ok::<_, FsError>)).chain(rest);
    Ok(json_text(Body::from_stream(text)))
}

fn line(path: &[u8], ino: Ino) -> String {
    format!("\"/{}\":{}", url::encode(path), ino.0)
}

/// A JSON object that is streamed page by page, because a tree can be arbitrarily large.
struct Listing {
    http: Http,
    place: Place,
    /// The cursor of the next page; `None` at the end.
    after: Option<Vec<Step>>,
    /// The separator before the next entry.
    sign: &'static str,
}

impl Listing {
    async fn next(&mut self) -> Result<Option<String>> {
        let Some(after) = self.after.take() else { return Ok(None) };
        let (paths, user) = (&self.http.paths, &self.http.user);
        let filter = Filter::new(true, "")?;
        let page = Box::pin(paths.list(user, &self.place, &filter, 0, after)).await?;
        let (above, mut text) = (self.place.path(), String::new());
        let is_file = |attr: &Attr| attr.kind == Kind::File;
        for (path, attr) in &page.found {
            if let Some(attr) = attr.as_ref().filter(|attr| is_file(attr)) {
                text += self.sign;
                text += &line(&below(&above, path), attr.ino);
                self.sign = ",\n";
            }
        }
        if page.next.is_empty() {
            text += if self.sign == "{" { "{}\n" } else { "}\n" };
        } else {
            self.after = Some(page.next);
        }
        Ok(Some(text))
    }
}
