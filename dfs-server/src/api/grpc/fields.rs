//! Bounds the number of fields in a request before it is decoded.
//!
//! An empty element of a list takes two bytes on the wire and hundreds in memory, so the limit on
//! the size of a message is not enough where the elements are large.

use dfs_core::Result;
use dfs_core::limits::{BATCH_FILES, MESSAGE_MAX, TXN_PARTS};

/// Top-level fields of one message. No valid element of a list is shorter than 8 bytes.
const FIELDS_MAX: usize = MESSAGE_MAX / 8;
/// The same for a transaction: all its parts, and its other fields.
const TXN_FIELDS_MAX: usize = TXN_PARTS + 64;
/// A gRPC message follows a flag and four bytes of length.
const PREFIX_LEN: u8 = 5;

/// The limit for the messages of one service.
#[derive(Clone, Copy, Default)]
pub struct FieldLimit {
    max: usize,
    /// Each message wraps a request, whose fields count as well.
    is_envelope: bool,
}

impl FieldLimit {
    /// For most services.
    pub const REQUEST: FieldLimit = FieldLimit { max: FIELDS_MAX, is_envelope: false };
    /// For `Calls`.
    pub const ENVELOPE: FieldLimit = FieldLimit { max: FIELDS_MAX, is_envelope: true };
    /// For `Transfers`. A batch that is slightly too long still gets a precise error.
    pub const BATCH: FieldLimit = FieldLimit { max: 16 * BATCH_FILES, is_envelope: false };
    /// For `Transactions`.
    pub const TRANSACTION: FieldLimit = FieldLimit { max: TXN_FIELDS_MAX, is_envelope: false };
}

/// Follows the framing of gRPC and the top level of Protocol Buffers through a stream of bytes.
#[derive(Default)]
pub struct Counter {
    limit: FieldLimit,
    /// The value of `left` at the end of the last wrapped request.
    wrapped_end: Option<u64>,
    prefix_read: u8,
    /// Bytes of the current message that are still to come.
    left: u64,
    fields: usize,
    next: NextToken,
    /// The varint that is being read, and its bits so far.
    varint: (u64, u32),
}

#[derive(Clone, Copy, Default)]
enum NextToken {
    #[default]
    Tag,
    Number,
    Length,
    Bytes(u64),
}

impl Counter {
    /// A counter at the start of a stream.
    pub fn new(limit: FieldLimit) -> Counter {
        Counter { limit, ..Counter::default() }
    }

    /// Scans up to the end of the current message. Returns the number of bytes scanned, and the
    /// length of the message if they complete its prefix.
    pub fn scan(&mut self, bytes: &[u8]) -> Result<(usize, Option<u32>)> {
        let (mut at, mut announced) = (0, None);
        while let Some(&byte) = bytes.get(at) {
            let mut used = 1;
            if self.prefix_read < PREFIX_LEN {
                self.left =
                    if self.prefix_read == 0 { 0 } else { self.left << 8 | u64::from(byte) };
                self.prefix_read += 1;
                announced = (self.prefix_read == PREFIX_LEN).then_some(self.left as u32);
            } else if let NextToken::Bytes(len) = self.next {
                used = len.min(self.left).min((bytes.len() - at) as u64);
                self.left -= used;
                self.next = if used == len { NextToken::Tag } else { NextToken::Bytes(len - used) };
            } else {
                self.left -= 1;
                self.read_varint(byte)?;
            }
            at += used as usize;
            if self.prefix_read == PREFIX_LEN && self.left == 0 {
                *self = Counter::new(self.limit);
                break;
            }
        }
        Ok((at, announced))
    }

    /// Whether a part of the current message is still to come.
    pub fn is_within_message(&self) -> bool {
        self.prefix_read == PREFIX_LEN
    }

    fn is_in_envelope(&self) -> bool {
        self.limit.is_envelope && self.wrapped_end.is_none_or(|end| self.left <= end)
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
        self.fields += usize::from(matches!(self.next, NextToken::Tag));
        self.next = match (self.next, value & 7) {
            (NextToken::Tag, 0) => NextToken::Number,
            (NextToken::Tag, 1) => NextToken::Bytes(8),
            (NextToken::Tag, 2) => NextToken::Length,
            (NextToken::Tag, 5) => NextToken::Bytes(4),
            (NextToken::Length, _) if self.is_in_envelope() => {
                self.wrapped_end = Some(self.left.saturating_sub(value));
                NextToken::Tag
            }
            (NextToken::Length, _) => NextToken::Bytes(value),
            _ => NextToken::Tag,
        };
        if self.fields > self.limit.max {
            fail!(ArgumentsTooLong, "a message has at most {} fields", self.limit.max);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A number, bytes that look like fields, and empty elements.
    fn message(fields: usize) -> Vec<u8> {
        [&[8, 0x81, 1, 18, 4, 26, 0, 26, 0][..], &[26, 0].repeat(fields - 2)].concat()
    }

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
    }

    /// The lengths of the messages in a stream that arrives in chunks of `len` bytes.
    fn lengths(limit: FieldLimit, stream: &[u8], len: usize) -> Result<Vec<u32>> {
        let (mut counter, mut lengths) = (Counter::new(limit), Vec::new());
        for mut chunk in stream.chunks(len) {
            while !chunk.is_empty() {
                let (used, announced) = counter.scan(chunk)?;
                lengths.extend(announced);
                chunk = &chunk[used..];
            }
        }
        Ok(lengths)
    }

    #[test]
    fn fields_are_counted_per_message_however_the_stream_is_cut() {
        let limit = FieldLimit { max: 100, is_envelope: false };
        let valid = [framed(&message(100)), vec![0; 5], framed(&message(100))].concat();
        for len in [1, 7, valid.len()] {
            assert_eq!(lengths(limit, &valid, len).unwrap(), [205, 0, 205]);
            assert!(lengths(limit, &framed(&message(101)), len).is_err());
        }
    }

    #[test]
    fn fields_of_wrapped_requests_are_counted() {
        let limit = FieldLimit { max: 42, is_envelope: true };
        let wrap = |fields| [vec![18, message(fields).len() as u8], message(fields)].concat();
        for len in [1, 7, 1000] {
            assert!(lengths(limit, &framed(&[wrap(20), wrap(20)].concat()), len).is_ok());
            assert!(lengths(limit, &framed(&[wrap(20), wrap(21)].concat()), len).is_err());
        }
    }
}
