//! The gRPC codec of the generated clients and servers. `build.rs` makes them use it.
//!
//! It sends the same bytes as `tonic-prost`, but compiles to much less code. Each message's encoder
//! and decoder are compiled once, in this crate, instead of in every crate that makes the call. All
//! unary calls share one instance of tonic's generic code, because their types are erased first.

use crate::status;
use bytes::{Buf, Bytes};
use std::marker::PhantomData;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, StdError};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

/// A message that can be sent.
pub(crate) trait Encode: Send + Sync + 'static {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>);
}

/// A message that can be received.
pub(crate) trait Decode: Sized + Send + 'static {
    fn decode_from(bytes: Bytes) -> Result<Self, Status>;
}

/// Implements both traits for the requests and replies of all calls.
macro_rules! messages {
    ($($message:ident)+) => {$(
        impl Encode for crate::v1::$message {
            #[inline(never)]
            fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
                // The buffer grows as needed.
                prost::Message::encode_raw(self, buffer);
            }
        }

        impl Decode for crate::v1::$message {
            #[inline(never)]
            fn decode_from(bytes: Bytes) -> Result<Self, Status> {
                prost::Message::decode(bytes).map_err(malformed)
            }
        }
    )+};
}

include!(concat!(env!("OUT_DIR"), "/messages.rs"));

fn malformed(error: prost::DecodeError) -> Status {
    status::internal(&error.to_string())
}

/// A message of any type.
pub(crate) struct Erased(Box<dyn Encode>);

impl Encode for Erased {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        self.0.encode_to(buffer);
    }
}

impl Decode for Bytes {
    fn decode_from(bytes: Bytes) -> Result<Self, Status> {
        Ok(bytes)
    }
}

/// Sends `E` and receives `D`.
pub(crate) struct Codec<E, D>(PhantomData<fn(E) -> D>);

impl<E, D> Default for Codec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Encode, D: Decode> tonic::codec::Codec for Codec<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<E: Encode, D> Encoder for Codec<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_to(buffer);
        Ok(())
    }
}

impl<E, D: Decode> Decoder for Codec<E, D> {
    type Item = D;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<D>, Status> {
        D::decode_from(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

/// Makes a unary call.
pub(crate) async fn call<T, Reply: Decode>(
    client: &mut Grpc<T>,
    request: Request<impl Encode>,
    path: PathAndQuery,
    codec: Codec<Erased, Bytes>,
) -> Result<Response<Reply>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: http_body::Body + Send + 'static,
    <T::ResponseBody as http_body::Body>::Error: Into<StdError>,
{
    let (metadata, extensions, message) = request.into_parts();
    let request = Request::from_parts(metadata, extensions, Erased(Box::new(message)));
    let (metadata, bytes, extensions) = client.unary(request, path, codec).await?.into_parts();
    Ok(Response::from_parts(metadata, Reply::decode_from(bytes)?, extensions))
}

type Answer = BoxFuture<Response<Erased>, Status>;

/// The handler of any unary call.
pub(crate) struct Handler(Box<dyn FnMut(Request<Bytes>) -> Result<Answer, Status> + Send>);

impl Handler {
    pub(crate) fn new<D: Decode, E: Encode>(
        mut service: impl UnaryService<D, Response = E, Future = BoxFuture<Response<E>, Status>>
        + Send
        + 'static,
    ) -> Handler {
        Handler(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let request = Request::from_parts(metadata, extensions, D::decode_from(bytes)?);
            Ok(erase_reply(service.call(request)))
        }))
    }
}

fn erase_reply<E: Encode>(reply: BoxFuture<Response<E>, Status>) -> Answer {
    Box::pin(async move {
        let (metadata, message, extensions) = reply.await?.into_parts();
        Ok(Response::from_parts(metadata, Erased(Box::new(message)), extensions))
    })
}

impl UnaryService<Bytes> for Handler {
    type Response = Erased;
    type Future = Answer;

    fn call(&mut self, request: Request<Bytes>) -> Answer {
        (self.0)(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}
