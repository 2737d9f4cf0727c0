//! Zero-copy transfer of messages with large payloads. The generated gRPC encoder and decoder each
//! copy every message.
//!
//! On the wire a message is a prefix (gRPC over HTTP/2, "Length-Prefixed-Message") and fields in
//! any order. The sender differs from the generated code only in field order: a head with all other
//! fields comes first, then the uncopied payload. The receiver accepts any order.

mod body;
mod bypass;
mod reader;

pub use body::MessageBody;
pub use bypass::{BodySlot, BypassCodec, CaptureResponse, WithBody};
pub use reader::MessageReader;

use crate::v1::{CreateObjectReq, ReadObjectRep};
use bytes::Bytes;
use prost::Message;

/// The length of the message prefix: the compression flag and the message length.
const PREFIX: usize = 5;
/// The field number of the payload.
const DATA: u32 = 2;

/// A message with a payload in its field 2, `data`.
pub trait Bulk: Message + Default {
    /// The payload.
    fn data(&mut self) -> &mut Bytes;
}

impl Bulk for CreateObjectReq {
    fn data(&mut self) -> &mut Bytes {
        &mut self.data
    }
}

impl Bulk for ReadObjectRep {
    fn data(&mut self) -> &mut Bytes {
        &mut self.data
    }
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::{
    BodySlot as Handed, BypassCodec as Passing, CaptureResponse as Keeping, MessageBody as Sending,
    MessageReader as Receiving,
};

#[cfg(test)]
mod tests;
