//! Applies the field limit and the memory budget to requests before they are decoded.

use super::fields::{Counter, FieldLimit};
use crate::auth::Peer;
use crate::request_memory::{RequestMemory, Reservation, receive};
use axum::BoxError;
use axum::body::BodyDataStream;
use axum::http::Request;
use bytes::Bytes;
use dfs_proto::link::Link;
use dfs_proto::status;
use futures_util::StreamExt;
use futures_util::stream::try_unfold;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::task::futures::TaskLocalFuture;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

/// Carries lease renewals and acknowledgements, so it never waits for the budget.
const CONTROL: &str = "/dfs.v1.Session/Control";

/// A service whose requests are bounded.
#[derive(Clone)]
pub struct Bounded<S> {
    memory: RequestMemory,
    fields: FieldLimit,
    service: S,
}

impl<S> Bounded<S> {
    /// Wraps `service`.
    pub fn new(memory: &RequestMemory, fields: FieldLimit, service: S) -> Bounded<S> {
        Bounded { memory: memory.clone(), fields, service }
    }
}

impl<S: NamedService> NamedService for Bounded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<Request<Body>>> Service<Request<Body>> for Bounded<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = TaskLocalFuture<Reservation, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let reservation = Reservation::new(self.memory.clone());
        let (head, body) = request.into_parts();
        let reader = Reader {
            chunks: axum::body::Body::new(body).into_data_stream(),
            rest: Bytes::new(),
            counter: Counter::new(self.fields),
            reservation: (head.uri.path() != CONTROL).then(|| reservation.clone()),
            is_large: false,
            link: head.extensions.get::<Arc<Peer>>().map(|peer| peer.link.clone()),
        };
        let pieces = try_unfold(reader, |mut reader| async move {
            reader.next().await.map(|piece| piece.map(|piece| (piece, reader)))
        });
        let body = Body::new(axum::body::Body::from_stream(pieces));
        reservation.scope(self.service.call(Request::from_parts(head, body)))
    }
}

/// Passes a request body on in pieces that never span two messages. So the decoder has delivered
/// all earlier messages when the reader waits for the budget.
struct Reader {
    chunks: BodyDataStream,
    /// The part of the last chunk that is not scanned yet.
    rest: Bytes,
    counter: Counter,
    /// `None`: the call is exempt from the budget.
    reservation: Option<Reservation>,
    /// The current message counts against the budget.
    is_large: bool,
    link: Option<Link>,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, BoxError> {
        if self.rest.is_empty() {
            let chunk = if self.is_large && self.counter.is_within_message() {
                // A sender that stalls here would keep its share of the budget forever.
                let link = self.link.clone().unwrap_or_default();
                let chunk = Box::pin(receive(&link, self.chunks.next())).await;
                chunk.map_err(|error| status::ended(&error.message))?
            } else {
                self.chunks.next().await
            };
            let Some(chunk) = chunk else { return Ok(None) };
            // The decoder would report the status of a cancelled request as its regular end.
            self.rest = chunk.map_err(|error| status::ended(&error.to_string()))?;
        }
        let (used, announced) =
            self.counter.scan(&self.rest).map_err(|error| status::malformed(&error))?;
        if let (Some(len), Some(reservation)) = (announced, &self.reservation) {
            self.is_large = reservation.begin_message(len).await;
        }
        Ok(Some(self.rest.split_to(used)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn regression_cancelled_request_does_not_end_like_a_complete_one() {
        let cancelled = futures_util::stream::iter([Err::<Bytes, _>(tonic::Status::cancelled(""))]);
        let mut reader = Reader {
            chunks: axum::body::Body::from_stream(cancelled).into_data_stream(),
            rest: Bytes::new(),
            counter: Counter::new(FieldLimit::REQUEST),
            reservation: None,
            is_large: false,
            link: None,
        };
        let status = tonic::Status::from_error(reader.next().await.unwrap_err());
        assert_eq!(status.code(), tonic::Code::Unavailable);
    }
}
