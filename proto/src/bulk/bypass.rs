//! Service wrappers that swap HTTP bodies, so that bulk data bypasses the generated codec.

use super::{Bulk, MessageBody, MessageReader};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

/// A body that bypasses the generated code, in the extensions of a request or response.
#[derive(Clone, Default)]
pub struct BodySlot(Arc<Mutex<Option<Body>>>);

impl BodySlot {
    /// A body to send.
    pub fn new<M, S>(body: MessageBody<S>) -> BodySlot
    where
        M: Bulk,
        S: Stream<Item = M> + Send + Unpin + 'static,
    {
        BodySlot(Arc::new(Mutex::new(Some(Body::new(body)))))
    }

    fn put(&self, body: Body) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(body);
    }

    fn take(&self) -> Option<Body> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The messages of the received body, or an empty stream if there is none. Messages over
    /// `message_max` bytes are rejected.
    pub fn received<M: Bulk>(&self, message_max: usize) -> MessageReader<M> {
        MessageReader::new(self.take().unwrap_or_default(), message_max)
    }
}

/// A channel that replaces the generated body of its next request.
pub struct WithBody<C> {
    channel: C,
    body: Option<Body>,
}

impl<C> WithBody<C> {
    /// Sends `body` over `channel`.
    pub fn new<M, S>(channel: C, body: MessageBody<S>) -> WithBody<C>
    where
        M: Bulk,
        S: Stream<Item = M> + Send + Unpin + 'static,
    {
        WithBody { channel, body: Some(Body::new(body)) }
    }
}

impl<C: Service<Request<Body>>> Service<Request<Body>> for WithBody<C> {
    type Response = C::Response;
    type Error = C::Error;
    type Future = C::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), C::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> C::Future {
        let body = self.body.take();
        self.channel.call(request.map(|generated| body.unwrap_or(generated)))
    }
}

/// A channel that withholds response bodies from the generated client.
pub struct CaptureResponse<C> {
    channel: C,
    captured: BodySlot,
}

impl<C> CaptureResponse<C> {
    /// Wraps `channel`. The returned [`BodySlot`] receives the body of the latest response.
    pub fn new(channel: C) -> (CaptureResponse<C>, BodySlot) {
        let kept = BodySlot::default();
        (CaptureResponse { channel, captured: kept.clone() }, kept)
    }
}

impl<C> Service<Request<Body>> for CaptureResponse<C>
where
    C: Service<Request<Body>, Response = Response<Body>>,
    C::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = C::Error;
    type Future = BoxFuture<Response<Body>, C::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), C::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (reply, kept) = (self.channel.call(request), self.captured.clone());
        Box::pin(async move { Ok(reply.await?.map(|body| replace(&kept, body))) })
    }
}

/// Wraps a generated server so that the request and response bodies of one method can bypass it.
#[derive(Clone)]
pub struct BypassCodec<S> {
    server: S,
    /// Name of the method.
    method: &'static str,
}

impl<S: NamedService> BypassCodec<S> {
    /// `method` is the name in the service definition. Its requests arrive with an empty body, and
    /// the real body is in their extensions as [`BodySlot`].
    pub fn new(server: S, method: &'static str) -> BypassCodec<S> {
        BypassCodec { server, method }
    }
}

impl<S: NamedService> NamedService for BypassCodec<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for BypassCodec<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<S::Response, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.server.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let path = request.uri().path();
        if path.rsplit_once('/').is_some_and(|(_, method)| method == self.method) {
            let slot = BodySlot::default();
            request = request.map(|body| replace(&slot, body));
            request.extensions_mut().insert(slot);
        }
        let reply = self.server.call(request);
        Box::pin(async move {
            let mut response = reply.await?;
            let slot = response.extensions_mut().remove::<BodySlot>();
            let body = slot.and_then(|slot| slot.take());
            Ok(response.map(|generated| body.unwrap_or(generated)))
        })
    }
}

/// Stores `body` in `slot` and returns an empty replacement.
fn replace(slot: &BodySlot, body: Body) -> Body {
    slot.put(body);
    Body::empty()
}
