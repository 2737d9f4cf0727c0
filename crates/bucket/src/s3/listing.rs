//! Pages of a listing. `object_store` takes each reply without a continuation token for the last
//! page. A server that has only the first version of ListObjects never sends such a token.

use super::{invalid, xml};
use crate::Page;
use dfs_core::Result;
use object_store::list::{PaginatedListOptions, PaginatedListResult};

/// The first character of [`Page::next`] says whether the server's token or the last key follows.
const TOKEN: char = 't';
const MARKER: char = 'm';

/// The reply's `IsTruncated` and `NextMarker`, as an extension of the response.
#[derive(Clone)]
pub(super) struct IsTruncated(bool, Option<String>);

impl IsTruncated {
    /// `None` unless the body is a whole listing. `object_store` would take any other document,
    /// such as a proxy's web page, for an empty one.
    pub(super) fn of(body: &str) -> Option<IsTruncated> {
        let root = xml::root(body).filter(|name| name.starts_with("List"))?;
        // The reply to a request that names no bucket.
        let root = Some(root).filter(|name| *name != "ListAllMyBucketsResult")?;
        let end = body.trim_end();
        let is_whole =
            end.ends_with(&format!("{root}>")) || end.ends_with("/>") && !body.contains("</");
        let says = |value: &&str| value.eq_ignore_ascii_case("true");
        let marker = xml::text(body, "NextMarker").filter(|it| !it.is_empty());
        let flags = xml::elements(body, "IsTruncated");
        is_whole.then(|| IsTruncated(flags.first().map_or(marker.is_some(), says), marker))
    }
}

/// The request for the page that `position`, a [`Page::next`], refers to.
pub(super) fn options(position: Option<&str>) -> PaginatedListOptions {
    let part = |kind| position.and_then(|it| it.strip_prefix(kind)).map(str::to_owned);
    PaginatedListOptions { page_token: part(TOKEN), offset: part(MARKER), ..Default::default() }
}

/// Fails with `Invalid` if the listing is incomplete and cannot be continued.
pub(super) fn page(position: Option<&str>, reply: PaginatedListResult) -> Result<Page> {
    let IsTruncated(is_truncated, next_marker) =
        reply.result.extensions.get().cloned().unwrap_or(IsTruncated(true, None));
    let objects = reply.result.objects.into_iter();
    let keys = Vec::from_iter(objects.map(|it| (String::from(it.location), it.size)));
    let next = match reply.page_token.filter(|token| !token.is_empty()) {
        Some(token) => Some(format!("{TOKEN}{token}")),
        None if !is_truncated => None,
        None if keys.is_empty() => next_marker.map(|key| format!("{MARKER}{key}")),
        // A marker skips keys unless they are in order.
        None if keys.is_sorted() => keys.last().map(|(key, _)| format!("{MARKER}{key}")),
        None => None,
    };
    let next = next.filter(|next| Some(next.as_str()) != position);
    let marker = position.and_then(|it| it.strip_prefix(MARKER));
    let has_restarted = marker.is_some_and(|it| keys.iter().any(|(key, _)| key.as_str() < it));
    if has_restarted || is_truncated && next.is_none() {
        return Err(invalid("the storage truncates the listing, and does not continue it"));
    }
    Ok(Page { keys, next })
}
