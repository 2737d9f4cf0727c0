//! Decodes messages from a received body.

use super::{Bulk, DATA, PREFIX};
use crate::status;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::Body as _;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use tonic::Status;
use tonic::body::Body;

/// A stream of messages. A payload that arrived in one piece is not copied.
pub struct MessageReader<M> {
    body: Body,
    /// Received bytes that have not been decoded yet.
    buffered: Rope,
    message_max: usize,
    message: PhantomData<fn() -> M>,
}

impl<M: Bulk> MessageReader<M> {
    /// Messages of up to `message_max` bytes.
    pub(super) fn new(body: Body, message_max: usize) -> MessageReader<M> {
        MessageReader { body, buffered: Rope::default(), message_max, message: PhantomData }
    }

    /// The next message; `None` at a clean end of the stream.
    ///
    /// Fails with the call's final status, `Unavailable` (truncated message), `OutOfRange` (too
    /// long) or `Internal` (malformed).
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        let cut_off = || status::ended("a message was truncated");
        if !self.gather(PREFIX).await? {
            return if self.buffered.len == 0 { Ok(None) } else { Err(cut_off()) };
        }
        let (compressed, len) = (self.buffered.get_u8() != 0, self.buffered.get_u32() as usize);
        if compressed {
            return Err(status::internal("compressed messages are not supported"));
        }
        if len > self.message_max {
            return Err(status::too_long(len));
        }
        if !self.gather(len).await? {
            return Err(cut_off());
        }
        let message = decode((&mut self.buffered).take(len));
        message.map(Some).map_err(|error| status::internal(&error.to_string()))
    }

    /// Buffers at least `len` bytes. Returns false if the body ends first.
    async fn gather(&mut self, len: usize) -> Result<bool, Status> {
        while self.buffered.len < len {
            let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await;
            let Some(frame) = frame.transpose()? else { return Ok(false) };
            match frame.into_data() {
                Ok(data) => self.buffered.push(data),
                Err(frame) => {
                    if let Some(failure) = frame.trailers_ref().and_then(status::of_trailers) {
                        return Err(failure);
                    }
                }
            }
        }
        Ok(true)
    }
}

/// Decodes a message (protocol buffers, "Encoding") without copying its payload.
fn decode<M: Bulk>(mut message: impl Buf) -> Result<M, prost::DecodeError> {
    let (mut rest, mut payload) = (BytesMut::new(), Bytes::new());
    while message.has_remaining() {
        let (field, wire_type) = decode_key(&mut message)?;
        if wire_type != WireType::LengthDelimited {
            encode_key(field, wire_type, &mut rest);
            let value = match wire_type {
                WireType::Varint => {
                    encode_varint(decode_varint(&mut message)?, &mut rest);
                    continue;
                }
                WireType::ThirtyTwoBit => 4,
                WireType::SixtyFourBit => 8,
                // A group, which no dfs message has. The decoder rejects or skips it.
                _ => message.remaining(),
            };
            rest.put((&mut message).take(value));
            continue;
        }
        let len = decode_varint(&mut message)?;
        // The decoder rejects a length that exceeds the message.
        let value = message.copy_to_bytes(len.min(message.remaining() as u64) as usize);
        if field == DATA && value.len() as u64 == len {
            payload = value;
        } else {
            encode_key(field, wire_type, &mut rest);
            encode_varint(len, &mut rest);
            rest.put(value);
        }
    }
    let mut message = M::decode(rest)?;
    *message.data() = payload;
    Ok(message)
}

/// A byte buffer made of separate pieces.
#[derive(Default)]
struct Rope {
    pieces: VecDeque<Bytes>,
    len: usize,
}

impl Rope {
    fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.len += piece.len();
            self.pieces.push_back(piece);
        }
    }
}

impl Buf for Rope {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece)
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len, "advanced over the end");
        self.len -= count;
        while let Some(piece) = self.pieces.front_mut().filter(|_| count > 0) {
            let now = count.min(piece.len());
            piece.advance(now);
            count -= now;
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
    }

    /// Does not copy if the bytes are in one piece.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        assert!(count <= self.len, "took more than there is");
        match self.pieces.front_mut().filter(|piece| piece.len() >= count) {
            Some(piece) => {
                let bytes = piece.slice(..count);
                self.advance(count);
                bytes
            }
            None => {
                let mut bytes = BytesMut::with_capacity(count);
                bytes.put(self.take(count));
                bytes.freeze()
            }
        }
    }
}
