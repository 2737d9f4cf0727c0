//! Recognizes a sequential reader.

/// The shortest read-ahead in bytes.
const AHEAD_MIN: u64 = 256 * 1024;

/// The recent reads of one file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sequence {
    /// The next offset of a sequential reader, and the length of its run.
    next: u64,
    run: u64,
}

impl Sequence {
    /// Records a read from `off` to `end`. Returns zero unless the reader is sequential, and then
    /// twice the length of its run.
    pub fn ahead(&mut self, off: u64, end: u64) -> u64 {
        let len = end - off;
        // A sequential reader has several requests in flight, which arrive in any order.
        let slack = if self.run > 0 { 2 * len } else { 0 };
        let goes_on = off.abs_diff(self.next) <= slack;
        if goes_on && end <= self.next {
            return 0;
        }
        self.run = if goes_on { self.run + len } else { 0 };
        self.next = end;
        if goes_on { AHEAD_MIN.max(2 * self.run) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// The read-ahead windows after reads of `len` bytes at `offsets`, in units of `len`.
    fn ahead<const N: usize>(len: u64, offsets: [u64; N]) -> [u64; N] {
        let mut sequence = Sequence::default();
        offsets.map(|off| sequence.ahead(off * len, (off + 1) * len))
    }

    #[test]
    fn read_ahead_window_is_twice_the_sequential_run() {
        assert_eq!(ahead(MIB, [0, 1, 2]), [2 * MIB, 4 * MIB, 6 * MIB]);
        assert_eq!(ahead(4096, [0, 1]), [AHEAD_MIN, AHEAD_MIN]);
        assert_eq!(ahead(4096, [7, 8, 9]), [0, AHEAD_MIN, AHEAD_MIN], "a run starts at any offset");
        assert_eq!(Sequence::default().ahead(0, 0), 0, "an empty file");
    }

    #[test]
    fn read_ahead_tolerates_reordered_requests() {
        let ahead = ahead(MIB, [0, 1, 3, 2, 4, 5]);
        assert_eq!(ahead, [2, 4, 6, 0, 8, 10].map(|mib| mib * MIB));
    }

    #[test]
    fn read_ahead_stops_on_random_access() {
        assert_eq!(ahead(MIB, [0, 1, 9, 30, 3]), [2 * MIB, 4 * MIB, 0, 0, 0]);
        assert_eq!(ahead(MIB, [0, 1, 9, 10]), [2 * MIB, 4 * MIB, 0, 2 * MIB]);
        let back = ahead(4096, [9, 8, 7, 6, 5]);
        assert_eq!(back, [0; 5], "backwards");
    }
}
