//! Cuts the consecutive data and holes of a file into the segments that become its objects.

use crate::limits::STRIPE_UNIT;
use crate::range::Range;
use bytes::{Bytes, BytesMut};

/// Shorter holes are stored as zeros, so that a file is not cut into many objects.
const HOLE_MIN: u64 = 64 * 1024;

/// Consecutive bytes of a file within one stripe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Their position in the file.
    pub range: Range,
    /// The bytes.
    pub bytes: Bytes,
}

/// Buffers up to one stripe. Segments that contain only zeros are left out, as holes.
#[derive(Debug, Default)]
pub struct Segmenter {
    /// Bytes from `start` on, fewer than a stripe.
    buffer: BytesMut,
    start: u64,
}

impl Segmenter {
    /// The length of everything that was added.
    pub fn end(&self) -> u64 {
        self.start + self.buffer.len() as u64
    }

    /// Bytes until the next stripe boundary.
    pub fn room(&self) -> u64 {
        STRIPE_UNIT - self.end() % STRIPE_UNIT
    }

    /// The number of buffered bytes.
    pub fn buffered(&self) -> u64 {
        self.buffer.len() as u64
    }

    /// Consumes `bytes` until a segment is complete. `None` means that all of them are consumed.
    pub fn add(&mut self, bytes: &mut Bytes) -> Option<Segment> {
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(self.room() as usize));
            self.buffer.extend_from_slice(&part);
            if self.end().is_multiple_of(STRIPE_UNIT)
                && let Some(segment) = self.flush()
            {
                return Some(segment);
            }
        }
        None
    }

    /// Adds a hole, which may complete a segment.
    pub fn skip(&mut self, len: u64) -> Option<Segment> {
        if len < HOLE_MIN && !self.buffer.is_empty() {
            let mut zeros = Bytes::from(vec![0; len as usize]);
            let segment = self.add(&mut zeros);
            self.buffer.extend_from_slice(&zeros);
            return segment;
        }
        let segment = self.flush();
        self.start += len;
        segment
    }

    /// Ends the current segment early.
    pub fn flush(&mut self) -> Option<Segment> {
        self.take().filter(|segment| segment.bytes.iter().any(|byte| *byte != 0))
    }

    /// Takes the buffered bytes, even if they are all zeros.
    pub fn take(&mut self) -> Option<Segment> {
        let bytes = std::mem::take(&mut self.buffer).freeze();
        let range = Range::of_len(self.start, bytes.len() as u64);
        self.start = range.end;
        (!bytes.is_empty()).then_some(Segment { range, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_end_at_stripe_boundaries_and_long_holes() {
        const UNIT: u64 = STRIPE_UNIT;
        let mut segmenter = Segmenter::default();
        let data = |byte, len: u64| Bytes::from(vec![byte; len as usize]);
        let range = |segment: Option<Segment>| segment.map(|segment| segment.range);
        assert_eq!(segmenter.add(&mut data(0, UNIT)), None, "zeros become a hole");
        let mut bytes = data(1, 2 * UNIT - 5);
        assert_eq!(range(segmenter.add(&mut bytes)), Some(Range::new(UNIT, 2 * UNIT)));
        assert_eq!((segmenter.add(&mut bytes), bytes.len()), (None, 0));
        let padded = segmenter.skip(8).unwrap();
        assert_eq!(padded.range, Range::new(2 * UNIT, 3 * UNIT));
        assert!(padded.bytes.ends_with(&[1, 0, 0, 0, 0, 0]));
        assert_eq!(segmenter.add(&mut data(2, 1)), None);
        assert_eq!(segmenter.skip(HOLE_MIN).unwrap().bytes, [0, 0, 0, 2][..]);
        assert_eq!((segmenter.take(), segmenter.end()), (None, 3 * UNIT + 4 + HOLE_MIN));
    }
}
