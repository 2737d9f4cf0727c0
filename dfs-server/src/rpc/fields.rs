//! Bounds the number of fields in a request before it is decoded.
//!
//! An empty element of a list takes two bytes on the wire and hundreds in memory, so the limit on
//! the size of a message is not enough where the elements are large.

use axum::http::Request;
use dfs_core::limits::{MESSAGE_MAX, TXN_PARTS};
use dfs_core::{Code, FsError, Result};
use futures_util::StreamExt;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

/// Top-level fields of one message. No valid element of a list is shorter than 8 bytes.
pub const FIELDS_MAX: usize = MESSAGE_MAX / 8;
/// The same for a transaction: all its parts, and its other fields.
pub const TXN_FIELDS_MAX: usize = TXN_PARTS + 64;
/// A gRPC message follows a flag and four bytes of length.
const PREFIX_LEN: u8 = 5;

/// A service whose requests fail at the first message with more fields than this.
#[derive(Clone)]
pub struct FieldLimit<S>(pub usize, pub S);

impl<S: NamedService> NamedService for FieldLimit<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<Request<Body>>> Service<Request<Body>> for FieldLimit<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.1.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> S::Future {
        let max = self.0;
        self.1.call(request.map(|body| {
            let mut counter = Counter { max, ..Counter::default() };
            let chunks = axum::body::Body::new(body).into_data_stream().map(move |chunk| {
                let chunk = chunk.map_err(axum::Error::into_inner)?;
                counter.scan(&chunk).map_err(|error| dfs_proto::status::malformed(&error))?;
                Ok::<_, axum::BoxError>(chunk)
            });
            Body::new(axum::body::Body::from_stream(chunks))
        }))
    }
}

/// Follows the framing of gRPC and the top level of Protocol Buffers through a stream of bytes.
#[derive(Default)]
struct Counter {
    max: usize,
    prefix_read: u8,
    /// Bytes of the current message that are still to come.
    left: u64,
    fields: usize,
    next: Next,
    /// The varint that is being read, and its bits so far.
    varint: (u64, u32),
}

#[derive(Clone, Copy, Default)]
enum Next {
    #[default]
    Tag,
    Number,
    Length,
    Bytes(u64),
}

impl Counter {
    fn scan(&mut self, mut bytes: &[u8]) -> Result<()> {
        while let Some(&byte) = bytes.first() {
            let mut used = 1;
            if self.prefix_read < PREFIX_LEN {
                self.left =
                    if self.prefix_read == 0 { 0 } else { self.left << 8 | u64::from(byte) };
                self.prefix_read += 1;
            } else if let Next::Bytes(len) = self.next {
                used = len.min(self.left).min(bytes.len() as u64);
                self.left -= used;
                self.next = if used == len { Next::Tag } else { Next::Bytes(len - used) };
            } else {
                self.left -= 1;
                self.read_varint(byte)?;
            }
            bytes = &bytes[used as usize..];
            if self.prefix_read == PREFIX_LEN && self.left == 0 {
                *self = Counter { max: self.max, ..Counter::default() };
            }
        }
        Ok(())
    }

    /// Malformed input is left to the decoder.
    fn read_varint(&mut self, byte: u8) -> Result<()> {
        let (value, bits) = self.varint;
        let value = value | u64::from(byte & 0x7f).checked_shl(bits).unwrap_or(0);
        if byte & 0x80 != 0 {
            self.varint = (value, bits.saturating_add(7));
            return Ok(());
        }
        self.varint = (0, 0);
        self.fields += usize::from(matches!(self.next, Next::Tag));
        self.next = match (self.next, value & 7) {
            (Next::Tag, 0) => Next::Number,
            (Next::Tag, 1) => Next::Bytes(8),
            (Next::Tag, 2) => Next::Length,
            (Next::Tag, 5) => Next::Bytes(4),
            (Next::Length, _) => Next::Bytes(value),
            _ => Next::Tag,
        };
        if self.fields > self.max {
            let text = format!("a message has at most {} fields", self.max);
            return Err(FsError::new(Code::ArgumentsTooLong, text));
        }
        Ok(())
    }
}

#[test]
fn fields_are_counted_per_message_however_the_stream_is_cut() {
    let framed = |fields: usize| {
        // A number, bytes that look like fields, and empty elements.
        let message =
            [&[8, 0x81, 1, 18, 4, 26, 0, 26, 0][..], &[26, 0].repeat(fields - 2)].concat();
        [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()
    };
    let accepts = |stream: &[u8], len| {
        let mut counter = Counter { max: 100, ..Counter::default() };
        stream.chunks(len).all(|chunk| counter.scan(chunk).is_ok())
    };
    let valid = [framed(100), vec![0; 5], framed(100)].concat();
    for len in [1, 7, valid.len()] {
        assert!(accepts(&valid, len) && !accepts(&framed(101), len));
    }
}
