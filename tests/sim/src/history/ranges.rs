//! Checks that reads and writes of byte ranges are linearizable, and so sequentially consistent.
//!
//! A file consists of cells, and each write fills some of them with a unique value. Real time and
//! the values that were read force an order on the calls. A cycle in that order is a violation.

use super::{History, LogicalTime, NEVER};
use dfs_core::Ino;

/// The value of a cell that was never written.
pub const UNWRITTEN: u64 = 0;

/// One read or write.
#[derive(Clone, Debug)]
pub struct RangeCall {
    pub machine: String,
    pub from: LogicalTime,
    pub is_write: bool,
    /// The cells, each with the value that was read or written.
    pub cells: Vec<(usize, u64)>,
}

#[derive(Debug)]
pub(super) struct RecordedCall {
    call: RangeCall,
    /// `NEVER` for a write that may take effect at any later time, or not at all.
    to: LogicalTime,
    line: usize,
}

impl History {
    /// Records the start of a call, and returns its index.
    pub fn range_call(&self, ino: Ino, call: RangeCall) -> usize {
        let line = self.note(format_args!("{call:?}"));
        let mut past = self.0.borrow_mut();
        let calls = past.ranges.entry(ino).or_default();
        calls.push(RecordedCall { call, to: NEVER, line });
        calls.len() - 1
    }

    /// Records that a call took effect before `to`, and that no crash can undo it.
    pub fn range_done(&self, ino: Ino, index: usize, to: LogicalTime) {
        self.0.borrow_mut().ranges.get_mut(&ino).expect("it has begun")[index].to = to;
    }
}

/// A transitively closed relation: `before[a][b]` says that call `a` precedes call `b`.
struct Order {
    before: Vec<Vec<bool>>,
}

impl Order {
    /// Adds a pair. Returns whether it is new, or the pair itself if it closes a cycle.
    fn require(&mut self, first: usize, second: usize) -> Result<bool, [usize; 2]> {
        if self.before[second][first] {
            return Err([first, second]);
        }
        if self.before[first][second] {
            return Ok(false);
        }
        let all = 0..self.before.len();
        let later: Vec<usize> = all.filter(|b| *b == second || self.before[second][*b]).collect();
        for (a, row) in self.before.iter_mut().enumerate() {
            if (a == first || row[first]) && !row[second] {
                later.iter().for_each(|b| row[*b] = true);
            }
        }
        Ok(true)
    }
}

/// The first violation, with the log lines of the calls that cannot be ordered.
pub(super) fn check(calls: &[RecordedCall]) -> Result<(), (String, Vec<usize>)> {
    let lines = |pair: [usize; 2]| pair.map(|index| calls[index].line).to_vec();
    order(calls).map_err(|pair| ("no order of the calls explains these".to_owned(), lines(pair)))
}

fn order(calls: &[RecordedCall]) -> Result<(), [usize; 2]> {
    let in_real_time = |a: &RecordedCall| calls.iter().map(|b| a.to < b.call.from).collect();
    let mut order = Order { before: calls.iter().map(in_real_time).collect() };
    let writes_to = |cell: usize| {
        let writes = calls.iter().enumerate().filter(|(_, other)| other.call.is_write);
        writes.filter_map(move |(index, write)| {
            Some((index, write.call.cells.iter().find(|(of, _)| *of == cell)?.1))
        })
    };
    loop {
        let mut has_grown = false;
        for (read, RecordedCall { call, .. }) in calls.iter().enumerate() {
            for &(cell, value) in call.cells.iter().filter(|_| !call.is_write) {
                let source = writes_to(cell).find(|(_, written)| *written == value);
                let source = source.map(|(index, _)| index);
                match source.map(|index| (index, &calls[index])) {
                    None if value != UNWRITTEN => return Err([read, read]),
                    None => {}
                    // A buffered write can be read on its machine, and then be lost.
                    Some((_, it)) if it.to == NEVER && it.call.machine == call.machine => continue,
                    Some((index, _)) => has_grown |= order.require(index, read)?,
                }
                for (other, _) in writes_to(cell).filter(|(other, _)| Some(*other) != source) {
                    has_grown |= match source {
                        Some(source) if order.before[other][read] => {
                            order.require(other, source)?
                        }
                        Some(source) if !order.before[source][other] => false,
                        _ => order.require(read, other)?,
                    };
                }
            }
        }
        if !has_grown {
            return Ok(());
        }
    }
}

#[test]
fn stale_torn_and_reordered_reads_are_violations() {
    let is_consistent = |calls: &[(LogicalTime, LogicalTime, bool, [u64; 2])]| {
        let record =
            |&(from, to, is_write, values): &(LogicalTime, LogicalTime, bool, [u64; 2])| {
                let (machine, cells) = (from.to_string(), values.into_iter().enumerate().collect());
                RecordedCall { call: RangeCall { machine, from, is_write, cells }, to, line: 0 }
            };
        check(&calls.iter().map(record).collect::<Vec<_>>()).is_ok()
    };
    let (first, slow) = ((1, 2, true, [1, 1]), (3, 20, true, [2, 2]));
    assert!(is_consistent(&[first, slow, (4, 5, false, [1, 1]), (6, 7, false, [2, 2])]));
    assert!(!is_consistent(&[first, slow, (4, 5, false, [2, 2]), (6, 7, false, [1, 1])]));
    assert!(!is_consistent(&[first, slow, (4, 5, false, [1, 2])]), "torn");
    assert!(!is_consistent(&[first, slow, (21, 22, false, [1, 1])]), "stale");
    assert!(!is_consistent(&[first, (3, 4, false, [0, 0])]), "lost");
    assert!(!is_consistent(&[first, (3, 4, false, [9, 9])]), "never written");
    assert!(is_consistent(&[first, (3, NEVER, true, [2, 2]), (21, 22, false, [1, 1])]));
}
