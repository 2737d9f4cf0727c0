//! Conditional and range requests (RFC 9110, 13 and 14).

use super::response::HttpError;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dfs_core::attr::{Attr, Kind};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use headers::{
    ETag, Header, HeaderMapExt, IfMatch, IfModifiedSince, IfNoneMatch, IfRange, IfUnmodifiedSince,
    LastModified,
};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The routes whose handlers evaluate preconditions against a file or directory.
const WITH_VALIDATORS: [&str; 5] = ["files", "ids", "fetch", "store", "directories"];

/// The entity tag of a file: its inode number and its content version, which is never reused.
pub fn etag(attr: &Attr) -> String {
    format!("\"{}-{}\"", attr.ino.0, attr.content_ver)
}

/// The entity tag and date that preconditions are compared with.
#[derive(Default)]
pub struct Validators {
    etag: Option<ETag>,
    modified: Option<SystemTime>,
    /// Whether the second of `modified` is over, so that no later write gets the same date.
    is_date_strong: bool,
}

impl Validators {
    /// The validators of a file or directory. The date is clamped to between 1970 and now
    /// (8.8.2.1).
    pub fn of(attr: &Attr, now: SystemTime) -> Validators {
        let now_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let modified_s = u64::try_from(attr.mtime.seconds).unwrap_or(0).min(now_s);
        Validators {
            etag: etag(attr).parse().ok().filter(|_| attr.kind == Kind::File),
            modified: Some(UNIX_EPOCH + Duration::from_secs(modified_s)),
            is_date_strong: modified_s < now_s && attr.mtime.seconds >= 0,
        }
    }

    /// Adds `ETag` and `Last-Modified` to a response.
    pub fn add_to(&self, response: &mut Response) {
        let headers = response.headers_mut();
        self.etag.iter().for_each(|etag| headers.typed_insert(etag.clone()));
        self.modified.iter().for_each(|time| headers.typed_insert(LastModified::from(*time)));
    }
}

/// The result of evaluating preconditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Execute the request.
    Proceed,
    /// 304.
    NotModified,
    /// 412, because of this header.
    Failed(&'static str),
}

impl Verdict {
    /// Fails with `StaleVersion`, which is 412.
    pub fn into_result(self) -> Result<()> {
        let Verdict::Failed(name) = self else { return Ok(()) };
        Err(FsError::new(Code::StaleVersion, format!("the precondition {name} does not hold")))
    }
}

/// The preconditions of a request. Invalid dates are ignored, and invalid tags match nothing.
pub struct Preconditions {
    if_match: Option<IfMatch>,
    if_none_match: Option<IfNoneMatch>,
    if_unmodified_since: Option<IfUnmodifiedSince>,
    if_modified_since: Option<IfModifiedSince>,
    is_read: bool,
}

impl Preconditions {
    /// Parses the headers.
    pub fn of(method: &Method, headers: &HeaderMap) -> Preconditions {
        let is_read = [Method::GET, Method::HEAD].contains(method);
        Preconditions {
            if_match: tags(headers),
            if_none_match: tags(headers),
            if_unmodified_since: headers.typed_get(),
            if_modified_since: headers.typed_get().filter(|_| is_read),
            is_read,
        }
    }

    /// Whether the request is unconditional.
    pub fn is_empty(&self) -> bool {
        let has_tags = self.if_match.is_some() || self.if_none_match.is_some();
        !has_tags && self.if_unmodified_since.is_none() && self.if_modified_since.is_none()
    }

    /// Evaluates them in the order of 13.2.2. `current` is none if the resource does not exist.
    pub fn evaluate(&self, current: Option<&Validators>) -> Verdict {
        let etag = current.and_then(|current| current.etag.as_ref());
        let modified = current.and_then(|current| current.modified);
        if let Some(wanted) = &self.if_match {
            let is_listed = etag.is_some_and(|etag| wanted.precondition_passes(etag));
            if !(is_listed || wanted.is_any() && current.is_some()) {
                return Verdict::Failed("If-Match");
            }
        } else if let (Some(since), Some(modified)) = (self.if_unmodified_since, modified)
            && !since.precondition_passes(modified)
        {
            return Verdict::Failed("If-Unmodified-Since");
        }
        let is_known = match (&self.if_none_match, self.if_modified_since.zip(modified)) {
            (Some(known), _) if *known == IfNoneMatch::any() => current.is_some(),
            (Some(known), _) => etag.is_some_and(|etag| !known.precondition_passes(etag)),
            (None, dates) => dates.is_some_and(|(since, modified)| !since.is_modified(modified)),
        };
        match (is_known, self.is_read) {
            (false, _) => Verdict::Proceed,
            (true, true) => Verdict::NotModified,
            (true, false) => Verdict::Failed("If-None-Match"),
        }
    }

    /// Fails unless the preconditions hold for `current`.
    pub fn check(&self, current: Option<&Attr>) -> Result<()> {
        let current = current.map(|attr| Validators::of(attr, SystemTime::now()));
        self.evaluate(current.as_ref()).into_result()
    }
}

/// Parses a list of entity tags. `headers` asserts that a tag contains no white space, so such
/// elements are dropped first.
fn tags<H: Header>(headers: &HeaderMap) -> Option<H> {
    headers.get(H::name())?;
    let lines = headers.get_all(H::name()).into_iter().map(HeaderValue::as_bytes);
    let elements = lines.flat_map(|line| line.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    let valid: Vec<&[u8]> = elements.filter(|element| !has_space(element)).collect();
    let list = HeaderValue::from_bytes(&valid.join(&b',')).ok()?;
    H::decode(&mut std::iter::once(&list)).ok()
}

fn has_space(bytes: &[u8]) -> bool {
    bytes.iter().any(u8::is_ascii_whitespace)
}

/// Evaluates the preconditions of resources that have neither an entity tag nor a date.
pub async fn without_validators(request: Request, next: Next) -> Response {
    let preconditions = Preconditions::of(request.method(), request.headers());
    let route = request.uri().path().strip_prefix("/v1/").and_then(|path| path.split('/').next());
    if preconditions.is_empty() || route.is_some_and(|route| WITH_VALIDATORS.contains(&route)) {
        return next.run(request).await;
    }
    // POST and PUT of these routes create something.
    let exists = preconditions.is_read || request.method() == Method::DELETE;
    let verdict = preconditions.evaluate(exists.then(Validators::default).as_ref());
    // An error takes precedence over a precondition (13.2.1).
    if verdict == Verdict::Proceed || preconditions.is_read {
        let response = next.run(request).await;
        if verdict == Verdict::Proceed || !response.status().is_success() {
            return response;
        }
    }
    verdict
        .into_result()
        .map(|()| StatusCode::NOT_MODIFIED)
        .map_err(HttpError::from)
        .into_response()
}

/// The value of a header as text.
fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Whether `If-Range` is absent, or is exactly a strong validator of this version (13.1.5).
fn is_range_current(headers: &HeaderMap, current: &Validators) -> bool {
    let Some(value) = headers.get(header::IF_RANGE).map(HeaderValue::as_bytes) else { return true };
    if value.ends_with(b"\"") && has_space(value) {
        return false;
    }
    let date = current.modified.filter(|_| current.is_date_strong).map(IfRange::date);
    let strong = [current.etag.clone().map(IfRange::etag), date];
    headers.typed_get::<IfRange>().is_some_and(|sent| strong.contains(&Some(sent)))
}

/// The requested range; empty if it starts beyond the end. `None` means the whole file, also for an
/// unsupported `Range` or a stale `If-Range`.
pub fn part(headers: &HeaderMap, current: &Validators, size: u64) -> Option<Range> {
    if !is_range_current(headers, current) {
        return None;
    }
    let (first, last) = text(headers, header::RANGE)?.strip_prefix("bytes=")?.split_once('-')?;
    if first.is_empty() {
        let len: u64 = last.parse().ok()?;
        return Some(Range::new(size.saturating_sub(len), size));
    }
    let first = first.parse().ok()?;
    let last = if last.is_empty() { u64::MAX } else { last.parse().ok()? };
    (first <= last).then(|| Range::new(first, size.min(last.saturating_add(1))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_clamped_or_ignored() {
        let part = |range: &str| {
            let headers = HeaderMap::from_iter([(header::RANGE, range.parse().unwrap())]);
            part(&headers, &Validators::default(), 10).map(|range| (range.start, range.end))
        };
        for (range, wanted) in [
            ("bytes=0-0", Some((0, 1))),
            ("bytes=2-", Some((2, 10))),
            ("bytes=2-99", Some((2, 10))),
            ("bytes=-3", Some((7, 10))),
            ("bytes=-99", Some((0, 10))),
            ("bytes=10-", Some((10, 10))),
            ("bytes=-0", Some((10, 10))),
            ("bytes=3-2", None),
            ("bytes=0-1,4-5", None),
            ("lines=1-2", None),
        ] {
            assert_eq!(part(range), wanted, "{range}");
        }
    }
}
