//! HTTP requests whose bodies report their progress and obey the rate limit.

use crate::transfer::Progress;
use bytes::Bytes;
use futures_util::StreamExt;
use http_body::{Body, Frame, SizeHint};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::time::{Sleep, sleep_until};

/// A download that breaks continues at its offset if it has gained this many bytes.
const RESUME_MIN: usize = 64 << 10;
/// Most bytes that are allocated because the server announces them.
const PREALLOCATION_MAX: u64 = 32 << 20;

/// Sends a request as part of the attempt that this task runs.
pub(crate) async fn send(
    client: &reqwest::Client,
    request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    let ((parts, body), progress) = (request.into_parts(), Progress::current());
    let url = reqwest::Url::parse(&parts.uri.to_string())
        .map_err(|error| HttpError::new(HttpErrorKind::InvalidRequest, error))?;
    let mut request = reqwest::Request::new(parts.method, url);
    *request.headers_mut() = parts.headers;
    *request.body_mut() = Some(match body.content_length() {
        0 => Bytes::new().into(),
        _ => reqwest::Body::wrap(Metered::new(body, progress.clone(), Progress::sent)),
    });
    let response = client.execute(request).await.map_err(|error| {
        let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request };
        HttpError::new(kind, error.without_url())
    })?;
    progress.iter().for_each(Progress::received);
    let metered = |body| Metered::new(body, progress, |progress, _| progress.received());
    Ok(http::Response::from(response).map(|body| HttpResponseBody::new(metered(body))))
}

/// Reads a whole value. It keeps the bytes that have arrived when a connection breaks.
pub(crate) async fn download(store: &impl ObjectStore, path: &Path) -> object_store::Result<Bytes> {
    let first = store.get_opts(path, GetOptions::default()).await?;
    let (size, e_tag) = (first.meta.size, first.meta.e_tag.clone());
    let mut value = Vec::with_capacity(size.min(PREALLOCATION_MAX) as usize);
    let (mut chunks, mut resumed_at) = (first.into_stream(), 0);
    loop {
        let error = match chunks.next().await {
            Some(Ok(chunk)) => {
                value.extend_from_slice(&chunk);
                continue;
            }
            Some(Err(error)) => error,
            None => return Ok(value.into()),
        };
        if e_tag.is_none() || value.len() < resumed_at + RESUME_MIN {
            return Err(error);
        }
        resumed_at = value.len();
        let range = Some((resumed_at as u64..size).into());
        match store.get_opts(path, GetOptions { range, ..GetOptions::default() }).await {
            // Parts of two versions of the value must not be joined.
            Ok(rest) if rest.meta.e_tag == e_tag => chunks = rest.into_stream(),
            _ => return Err(error),
        }
    }
}

/// A body that is passed on in chunks, each of which is paced and reported.
struct Metered<Inner> {
    inner: Inner,
    progress: Option<Progress>,
    report: fn(&Progress, u64),
    /// Bytes that were taken from `inner` and not yet passed on.
    rest: Bytes,
    /// The rate limit's delay of the next chunk.
    pause: Option<Pin<Box<Sleep>>>,
}

impl<Inner> Metered<Inner> {
    fn new(inner: Inner, progress: Option<Progress>, report: fn(&Progress, u64)) -> Self {
        Metered { inner, progress, report, rest: Bytes::new(), pause: None }
    }
}

impl<Inner> Body for Metered<Inner>
where
    Inner: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let this = self.get_mut();
        while this.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut this.inner).poll_frame(cx)) else {
                return Poll::Ready(None);
            };
            let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
            this.rest = frame.into_data().unwrap_or_default();
        }
        let mut len = this.rest.len();
        if let Some(progress) = &this.progress {
            len = len.min(progress.chunk_len());
            if this.pause.is_none() {
                this.pause = progress.pace(len as u64).map(|until| Box::pin(sleep_until(until)));
            }
            if let Some(pause) = &mut this.pause {
                ready!(pause.as_mut().poll(cx));
            }
            this.pause = None;
            (this.report)(progress, len as u64);
        }
        Poll::Ready(Some(Ok(Frame::data(this.rest.split_to(len)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let len = self.inner.size_hint().exact().map(|len| len + self.rest.len() as u64);
        len.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
