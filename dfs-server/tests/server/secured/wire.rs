//! Sends raw bytes to any call of any service.

use bytes::{Buf, BufMut};
use dfs_proto::v1::Fail;
use prost::Message;
use protox::prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, Value};
use std::time::Duration;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};

/// A connection.
#[derive(Clone)]
pub struct Wire(pub Channel);

/// The outcome of a call.
#[derive(Debug)]
pub enum Outcome {
    /// The call succeeded.
    Done(DynamicMessage),
    /// Refused by the file system.
    #[allow(dead_code)] // shown when a test fails
    Refused(Fail),
    /// Refused with a gRPC status.
    NoCall(Status),
}

/// All calls of all services.
pub fn methods() -> Vec<MethodDescriptor> {
    static POOL: std::sync::LazyLock<DescriptorPool> =
        std::sync::LazyLock::new(|| DescriptorPool::decode(dfs_proto::v1::DESCRIPTORS).unwrap());
    let services: Vec<_> = POOL.services().collect();
    let remote = services.iter().filter(|service| service.name() != "Mount");
    remote.flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

impl Wire {
    /// Sends one message and receives the first message of the reply.
    pub async fn call(&self, method: &MethodDescriptor, request: Vec<u8>) -> Outcome {
        self.call_within(Duration::from_secs(10), method, request).await
    }

    /// Like [`Wire::call`], with another deadline.
    pub async fn call_within(
        &self,
        limit: Duration,
        method: &MethodDescriptor,
        request: Vec<u8>,
    ) -> Outcome {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut grpc = Grpc::new(self.0.clone());
        let answer = async {
            grpc.ready().await.map_err(|e| Status::unavailable(format!("{e:?}")))?;
            let request = Request::new(tokio_stream::once(request));
            let answer = grpc.streaming(request, path.parse().unwrap(), Raw).await?;
            answer.into_inner().message().await
        };
        let answer = tokio::time::timeout(limit, answer).await;
        match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
            Err(status) => Outcome::NoCall(status),
            Ok(bytes) => {
                let bytes = bytes.unwrap_or_default();
                let message = DynamicMessage::decode(method.output(), &bytes[..]).unwrap();
                match refusal(&message) {
                    Some(fail) => Outcome::Refused(fail),
                    None => Outcome::Done(message),
                }
            }
        }
    }
}

/// The error in a reply, or in one of its nested messages.
fn refusal(message: &DynamicMessage) -> Option<Fail> {
    message.fields().find_map(|(field, value)| match value {
        Value::Message(fail) if field.name() == "fail" => Some(fail.transcode_to().unwrap()),
        Value::Message(part) => refusal(part),
        Value::List(parts) => parts.iter().filter_map(Value::as_message).find_map(refusal),
        _ => None,
    })
}

/// A codec that passes bytes through unchanged.
#[derive(Clone, Copy)]
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining()).to_vec()))
    }
}

/// Encodes a message.
pub fn bytes(message: impl Message) -> Vec<u8> {
    message.encode_to_vec()
}
