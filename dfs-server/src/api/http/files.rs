//! Handlers that read, write and remove files.

use super::conditions::{Preconditions, Validators, Verdict, part};
use super::response::{Answer, HttpError};
use super::url::{At, Query};
use super::{Http, auth, locks, sessions};
use crate::api::log_refusal;
use crate::nameserver::session::traffic::Counts;
use crate::paths::{self, ANY_FILE_MODE, Fetched, Piece, Place, StoreOptions, TargetCheck};
use axum::body::{Body, BodyDataStream, HttpBody};
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dfs_core::attr::Attr;
use dfs_core::range::Range;
use dfs_core::{Code, FsError};
use futures_util::stream::{BoxStream, StreamExt, unfold};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// How long the body of a rejected upload is drained.
const PATIENCE: Duration = Duration::from_secs(30);
/// The refusal of a longer body does not wait until it is drained.
const DRAINED_FIRST_MAX: u64 = 64 << 20;
/// The buffer from which holes are sent.
pub static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
/// File extensions that a browser may display inline because they cannot contain scripts.
const SHOWN: [(&str, &str); 11] = [
    ("csv", "text/plain; charset=utf-8"),
    ("gif", "image/gif"),
    ("jpeg", "image/jpeg"),
    ("jpg", "image/jpeg"),
    ("json", "application/json"),
    ("log", "text/plain; charset=utf-8"),
    ("md", "text/plain; charset=utf-8"),
    ("png", "image/png"),
    ("toml", "text/plain; charset=utf-8"),
    ("txt", "text/plain; charset=utf-8"),
    ("webp", "image/webp"),
];

/// `GET` and `HEAD` of a file or a range of it, always from a single version.
pub async fn read(
    State(http): State<Http>,
    At(place): At,
    query: Query,
    method: Method,
    headers: HeaderMap,
) -> Answer {
    let query = query.only(&["mode", "term", "client"])?;
    // One time for all evaluations: they must agree on the range.
    let now = SystemTime::now();
    let choose = |attr: &Attr| select(&method, &headers, &Validators::of(attr, now), attr.size);
    // Fetch even if no bytes are needed, because the fetch checks read permission.
    let sent = |attr: &Attr| match method == Method::HEAD {
        true => Range::new(0, 0),
        false => choose(attr).map_or(Range::new(0, 0), |(_, range)| range),
    };
    let user = sessions::user(&http, &place, &query).await?;
    let asked = (&query, &headers);
    let (fetched, lock) = Box::pin(locks::fetch(&http, &user, &place, asked, sent)).await?;
    let Fetched { attr, pieces } = fetched;
    let (status, range) = choose(&attr).inspect_err(|_| {
        if let Some(lock) = lock.filter(|_| matches!(locks::token(&headers), Ok(None))) {
            // The client never learns the token of this new lock, which may also have expired.
            let _ = http.paths.unlock(&user, lock.token);
        }
    })?;
    let (mut response, place_of_part) = match status {
        StatusCode::NOT_MODIFIED => (status.into_response(), None),
        StatusCode::RANGE_NOT_SATISFIABLE => {
            let text = format!("the file has {} bytes", attr.size);
            let refusal = HttpError::new(status, Code::OutOfRange, text);
            (refusal.into_response(), Some(format!("bytes */{}", attr.size)))
        }
        _ => {
            let part = format!("bytes {}-{}/{}", range.start, range.end.max(1) - 1, attr.size);
            let part = (status == StatusCode::PARTIAL_CONTENT).then_some(part);
            let body = body(checked(&http, pieces), http.server.traffic.program(&user.client));
            (content(status, &place, range.len(), body), part)
        }
    };
    let place_of_part = place_of_part.map(|text| (header::CONTENT_RANGE, text));
    let known = [(header::ACCEPT_RANGES, "bytes".into())];
    Validators::of(&attr, now).add_to(&mut response);
    let lock = lock.into_iter().flat_map(locks::headers);
    for (name, value) in known.into_iter().chain(place_of_part).chain(lock) {
        // These values are always valid headers.
        response.headers_mut().extend(value.parse().ok().map(|value| (name, value)));
    }
    Ok(response)
}

/// The status and the bytes of the response for one version. Fails if a precondition does.
fn select(
    method: &Method,
    headers: &HeaderMap,
    current: &Validators,
    size: u64,
) -> dfs_core::Result<(StatusCode, Range)> {
    let verdict = Preconditions::of(method, headers).evaluate(Some(current));
    verdict.into_result()?;
    Ok(match part(headers, current, size).filter(|_| method == Method::GET) {
        _ if verdict == Verdict::NotModified => (StatusCode::NOT_MODIFIED, Range::new(0, 0)),
        Some(part) if part.is_empty() => (StatusCode::RANGE_NOT_SATISFIABLE, part),
        Some(part) => (StatusCode::PARTIAL_CONTENT, part),
        None => (StatusCode::OK, Range::new(0, size)),
    })
}

/// A response with file data. It is an attachment unless its type is known to be safe.
fn content(status: StatusCode, place: &Place, len: u64, body: Body) -> Response {
    let path = PathBuf::from(OsString::from_vec(place.path().to_ascii_lowercase()));
    let ending = path.extension().and_then(OsStr::to_str);
    let shown = SHOWN.iter().find(|(known, _)| ending == Some(known));
    let (kind, way) = match shown {
        Some((_, kind)) => (*kind, "inline"),
        None => ("application/octet-stream", "attachment"),
    };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_DISPOSITION, way),
        (header::CONTENT_LENGTH, &len.to_string()),
    ];
    (status, headers, body).into_response()
}

/// The pieces, until the token of the request is revoked.
fn checked(http: &Http, pieces: mpsc::Receiver<dfs_core::Result<Piece>>) -> Pieces {
    let state = (pieces, http.clone(), Instant::now());
    Box::pin(unfold(state, async |(mut pieces, http, mut checked)| {
        let mut piece = pieces.recv().await?;
        if checked.elapsed() >= paths::RECHECK_EVERY {
            (piece, checked) = (auth::recheck(&http).await.and(piece), Instant::now());
        }
        Some((piece, (pieces, http, checked)))
    }))
}

type Pieces = BoxStream<'static, dfs_core::Result<Piece>>;

/// Streams the pieces. An error truncates the body, which then falls short of `Content-Length`.
fn body(pieces: Pieces, counts: Arc<Counts>) -> Body {
    Body::from_stream(unfold((pieces, counts, 0), async |(mut pieces, counts, hole)| {
        let piece = match hole {
            0 => pieces.next().await?,
            hole => Ok(Piece::Hole(hole)),
        };
        Some(match piece {
            Ok(Piece::Data(bytes, _)) => {
                counts.read(bytes.len() as u64);
                (Ok(bytes), (pieces, counts, 0))
            }
            Ok(Piece::Hole(len)) => {
                let now = len.min(ZEROS.len() as u64);
                (Ok(Bytes::from_static(&ZEROS[..now as usize])), (pieces, counts, len - now))
            }
            Err(error) => {
                log_refusal("http.get", 0, &error);
                (Err(error), (pieces, counts, 0))
            }
        })
    }))
}

/// The body of a request.
struct Incoming {
    stream: BodyDataStream,
    /// Whether the client is sending; false while it waits for `100 Continue`.
    sent: bool,
    /// The counters of the client, once the request has named it.
    counts: Arc<Counts>,
    /// Its `Content-Length`.
    len: Option<u64>,
    http: Http,
}

impl Incoming {
    /// Drains the body. A client that is still sending when the connection closes misses the error.
    async fn discard(mut self) {
        let rest = async { while let Some(Ok(_)) = self.stream.next().await {} };
        if self.sent {
            // A slower client is disconnected.
            let _ = timeout(PATIENCE, rest).await;
        }
    }
}

impl paths::Source for Incoming {
    async fn next(&mut self) -> dfs_core::Result<Option<Piece>> {
        let cut = |error| {
            let text = format!("the body was truncated; nothing was changed: {error}");
            FsError::new(Code::Invalid, text)
        };
        self.sent = true;
        let bytes = self.stream.next().await.transpose().map_err(cut)?;
        self.counts.written(bytes.as_ref().map_or(0, Bytes::len) as u64);
        if bytes.is_none() {
            auth::recheck(&self.http).await?;
        }
        Ok(bytes.map(|bytes| Piece::Data(bytes, None)))
    }

    fn expected_len(&self) -> Option<u64> {
        self.len
    }
}

/// `PUT` of a whole file.
pub async fn write(
    State(http): State<Http>,
    At(place): At,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let sent = !headers.contains_key(header::EXPECT);
    let (len, stream) = (body.size_hint().exact(), body.into_data_stream());
    let mut source = Incoming { stream, sent, counts: Arc::default(), len, http: http.clone() };
    let answer = Box::pin(store(&http, &place, query, &headers, &mut source)).await;
    match answer {
        Ok(_) => {}
        Err(_) if len.is_some_and(|len| len > DRAINED_FIRST_MAX) => {
            drop(dfs_threads::spawn(source.discard()))
        }
        Err(_) => source.discard().await,
    }
    answer
}

async fn store(
    http: &Http,
    place: &Place,
    query: Query,
    headers: &HeaderMap,
    source: &mut Incoming,
) -> Answer {
    let user = super::caller::user(http, &query.only(&["client"])?)?;
    source.counts = http.server.traffic.program(&user.client);
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(HttpError::invalid("Content-Range is not supported: send the whole file"));
    }
    let is_new = matches!(place, Place::Path(_))
        && http.paths.stat(&http.user, place).await.is_err_and(|e| e.code == Code::NotFound);
    let how = StoreOptions {
        mode: ANY_FILE_MODE,
        lock: locks::token(headers)?,
        ..StoreOptions::default()
    };
    let preconditions = Preconditions::of(&Method::PUT, headers);
    let check = |current: Option<&Attr>| preconditions.check(current);
    let check = (!preconditions.is_empty()).then_some(&check as TargetCheck<'_>);
    let stored = http.paths.store_if(&user, place, (how, check), source).await;
    if stored.as_ref().is_err_and(|error| error.code == Code::Exists) {
        // Another client has created the file during the upload.
        preconditions.check(http.paths.stat(&http.user, place).await.ok().as_ref())?;
    }
    let status = if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    let mut response = status.into_response();
    Validators::of(&stored?, SystemTime::now()).add_to(&mut response);
    Ok(response)
}

/// `DELETE` of a file or a directory.
pub async fn remove(
    State(http): State<Http>,
    At(place): At,
    query: Query,
    headers: HeaderMap,
) -> Answer {
    let query = query.only(&["recursive"])?;
    let recursive = query.flag("recursive")?;
    let preconditions = Preconditions::of(&Method::DELETE, &headers);
    if preconditions.is_empty() {
        Box::pin(http.paths.remove(&http.user, &place, recursive)).await?;
    } else {
        let check = |current: Option<&Attr>| preconditions.check(current);
        Box::pin(http.paths.remove_if(&http.user, &place, recursive, &check)).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
