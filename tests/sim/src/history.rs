//! Records the calls of all programs, and checks that their results are consistent.
//!
//! Names and file contents are registers, written and read during time intervals. A read must
//! return a value whose write began before the read ended, and that no other write replaced before
//! the read began. One file is only appended to: a reader must find every line exactly once. Other
//! files are counters that are incremented under a lock.

mod calls;
mod lines;
mod races;
mod ranges;
mod register;
mod turns;

use dfs_core::Ino;
use races::Race;
pub use ranges::{RangeCall, UNWRITTEN};
pub use register::{Register, Value};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;
use turns::Turn;

/// A logical timestamp in the order of all events.
pub type LogicalTime = u64;
const NEVER: LogicalTime = LogicalTime::MAX;
const NOT_SAFE: Duration = Duration::MAX;

/// A read or write of a value during an interval.
#[derive(Clone, Debug)]
struct Access {
    from: LogicalTime,
    to: LogicalTime,
    value: Value,
    /// Other clients may never see this write, so it does not supersede earlier ones.
    passing: bool,
    /// The machine that wrote it, and the time when the write returned.
    by: Option<(String, Duration)>,
    /// The time from which no crash can undo it.
    safe: Duration,
    /// Its line in the log.
    line: usize,
}

#[derive(Default)]
struct Accesses {
    writes: Vec<Access>,
    reads: Vec<Access>,
}

/// The history of one simulation. Cheap to clone.
#[derive(Clone, Default)]
pub struct History(Rc<RefCell<EventLog>>);

#[derive(Default)]
struct EventLog {
    last: LogicalTime,
    registers: BTreeMap<Register, Accesses>,
    lines: lines::Lines,
    /// Exclusive creates, by name.
    races: BTreeMap<String, Race>,
    /// Lock tenures, by counter file.
    turns: BTreeMap<String, Vec<Turn>>,
    /// The last write of each machine to each file, unless it was lost: when it returned, and its
    /// tag.
    written: BTreeMap<(String, Ino), (LogicalTime, u64)>,
    /// Reads and writes of byte ranges, by file.
    ranges: BTreeMap<Ino, Vec<ranges::RecordedCall>>,
    log: Vec<String>,
    /// Calls that have not returned, by their start.
    running: BTreeMap<LogicalTime, calls::Call>,
    /// The first violation found, and a word that selects the relevant log lines.
    wrong: Option<(String, String)>,
}

/// A write that has begun. Until its outcome is recorded, it may take effect at any time.
#[must_use]
pub struct Write {
    history: History,
    machine: String,
    register: Register,
    index: usize,
}

/// A consistency violation.
#[derive(Debug)]
pub struct Violation {
    /// The description.
    pub text: String,
    /// The relevant log lines.
    pub lines: Vec<String>,
}

impl History {
    /// Returns a new timestamp.
    pub fn now(&self) -> LogicalTime {
        let mut past = self.0.borrow_mut();
        past.last += 1;
        past.last
    }

    /// The timestamp of the last event.
    pub fn last(&self) -> LogicalTime {
        self.0.borrow().last
    }

    /// Appends an event to the log, and returns its line number.
    pub fn note(&self, event: impl fmt::Display) -> usize {
        let mut past = self.0.borrow_mut();
        let time = crate::machine::time().as_secs_f64();
        past.log.push(format!("{time:8.3} {event}"));
        past.log.len() - 1
    }

    /// Records the start of a write.
    pub fn write(&self, machine: &str, register: Register, value: Value) -> Write {
        let from = self.now();
        let mut past = self.0.borrow_mut();
        let writes = &mut past.registers.entry(register.clone()).or_default().writes;
        let index = writes.len();
        writes.push(Access {
            from,
            to: NEVER,
            value,
            passing: true,
            by: None,
            safe: NOT_SAFE,
            line: 0,
        });
        Write { history: self.clone(), machine: machine.to_owned(), register, index }
    }

    /// Records a read that began at `from` and ends now.
    pub fn read(&self, register: Register, from: LogicalTime, value: Value, line: usize) {
        let to = self.now();
        let read = Access { from, to, value, passing: false, by: None, safe: NOT_SAFE, line };
        self.0.borrow_mut().registers.entry(register).or_default().reads.push(read);
    }

    /// Records the start of an append, and returns the number of the line.
    pub fn append(&self) -> u64 {
        let now = self.now();
        self.0.borrow_mut().lines.append(now);
        now
    }

    /// Records that the append has returned.
    pub fn appended(&self, line: u64) {
        let now = self.now();
        self.0.borrow_mut().lines.appended(line, now);
    }

    /// Checks a read of all lines that began at `from` and ends now.
    pub fn read_lines(&self, from: LogicalTime, found: &[u8], line: usize) {
        let now = self.now();
        let mut past = self.0.borrow_mut();
        if let Err(wrong) = past.lines.check(from, now, found) {
            let text = format!("{wrong}: {}", past.log[line]);
            past.wrong.get_or_insert((text, "append".to_owned()));
        }
    }

    /// Records the start of an exclusive create that other programs may attempt concurrently.
    pub fn race(&self, name: &str) {
        self.0.borrow_mut().races.entry(name.to_owned()).or_default().unknown += 1;
    }

    /// Records the result of an exclusive create: success (`won`) or `EEXIST`.
    pub fn raced(&self, name: &str, won: bool, line: usize) {
        let mut past = self.0.borrow_mut();
        let race = past.races.get_mut(name).expect("it has begun");
        race.unknown -= 1;
        match won {
            true => race.won.push(line),
            false => race.lost.push(line),
        }
    }

    /// Records that a machine acquired the lock of a counter file, and returns the turn's index.
    pub fn enter(&self, machine: &str, file: &str) -> usize {
        let since = (self.now(), crate::machine::time());
        let mut past = self.0.borrow_mut();
        let turns = past.turns.entry(file.to_owned()).or_default();
        let (machine, line) = (machine.to_owned(), 0);
        turns.push(Turn { machine, since, left: None, found: None, counted: None, line });
        turns.len() - 1
    }

    /// Records the number that the holder read, before it writes the next one.
    pub fn found(&self, file: &str, turn: usize, number: u64) {
        self.note(format_args!("{file} is {number}"));
        self.turn(file, turn, |turn| turn.found = Some(number));
    }

    /// Records that the holder is about to unlock.
    pub fn leave(&self, file: &str, turn: usize) {
        let left = (self.now(), crate::machine::time());
        self.turn(file, turn, |turn| turn.left = Some(left));
    }

    /// Records the unlock. `counted`: the next number is visible to all clients.
    pub fn left(&self, file: &str, turn: usize, counted: bool, line: usize) {
        let now = self.now();
        self.turn(file, turn, |turn| {
            (turn.counted, turn.line) = (counted.then_some(now), line);
        });
    }

    fn turn(&self, file: &str, turn: usize, change: impl FnOnce(&mut Turn)) {
        let mut past = self.0.borrow_mut();
        change(&mut past.turns.get_mut(file).expect("it was entered")[turn]);
    }

    /// Records a violation. `about` selects the relevant log lines.
    pub fn wrong(&self, text: String, about: &str) {
        self.0.borrow_mut().wrong.get_or_insert((text, about.to_owned()));
    }

    /// Records a write by a program on `machine`, which may exit before the data is saved.
    pub fn wrote(&self, machine: &str, ino: Ino, number: u64) {
        let now = self.now();
        self.0.borrow_mut().written.insert((machine.to_owned(), ino), (now, number));
    }

    /// Records that the program was told that its data could not be saved.
    pub fn lost(&self, machine: &str, ino: Ino) {
        self.0.borrow_mut().written.remove(&(machine.to_owned(), ino));
    }

    /// Records a power loss, which may lose anything that was not synced.
    pub fn power_lost(&self) {
        self.0.borrow_mut().written.clear();
    }

    /// Checks that a read since `from` includes the machine's own earlier writes, saved or not
    /// (SEMANTICS P14), even if the mount was killed (P21).
    pub fn read_here(
        &self,
        machine: &str,
        ino: Ino,
        from: LogicalTime,
        values: &[Value],
        line: usize,
    ) {
        let mut past = self.0.borrow_mut();
        let written = past.written.get(&(machine.to_owned(), ino)).copied();
        let Some((at, written)) = written.filter(|(at, _)| *at < from) else { return };
        let ours = Value::Written(written);
        let later = |of, is_later: &dyn Fn(&Access) -> bool| {
            let writes = past.registers.get(&of).map_or(&[][..], |accesses| &accesses.writes);
            writes.iter().any(|write| write.from != NEVER && is_later(write))
        };
        let replaced = later(Register::Content(ino), &|write| write.to > at && write.value != ours)
            || later(Register::SomeContent, &|write| write.to > at);
        if !replaced && !values.contains(&ours) {
            let text = format!("{written} was written here before: {}", past.log[line]);
            past.wrong.get_or_insert((text, ino.to_string()));
        }
    }

    /// The log of all events.
    pub fn log(&self) -> Vec<String> {
        self.0.borrow().log.clone()
    }

    /// Records an fsync of the registers that `there` selects: the machine's earlier, finished
    /// writes to them survive any later crash (SEMANTICS P21).
    pub fn synced(&self, machine: &str, from: LogicalTime, there: impl Fn(&Register) -> bool) {
        let mut past = self.0.borrow_mut();
        let registers = past.registers.iter_mut().filter(|(register, _)| there(register));
        for access in registers.flat_map(|(_, accesses)| &mut accesses.writes) {
            if access.from < from && access.by.as_ref().is_some_and(|(by, _)| by == machine) {
                access.safe = access.safe.min(crate::machine::time());
            }
        }
    }

    /// Allows a machine's changes in this period to be undone or delayed: it was out of contact,
    /// and its calls return before the server executes them (SEMANTICS P21).
    pub fn mark_uncertain(&self, machine: &str, (from, to): (Duration, Duration)) {
        let mut past = self.0.borrow_mut();
        let writes = past.registers.values_mut().flat_map(|accesses| &mut accesses.writes);
        writes.for_each(|access| access.mark_uncertain(machine, from, to));
        let is_in_doubt = |turn: &&mut Turn| {
            turn.machine == machine && turn.left.is_some_and(|(_, at)| (from..to).contains(&at))
        };
        past.turns.values_mut().flatten().filter(is_in_doubt).for_each(|turn| turn.counted = None);
    }

    /// The first consistency violation, if any.
    pub fn first_violation(&self) -> Option<Violation> {
        let past = self.0.borrow();
        if let Some((wrong, about)) = &past.wrong {
            let lines = past.log.iter().filter(|line| line.contains(about)).cloned();
            return Some(Violation { text: wrong.clone(), lines: lines.collect() });
        }
        let races = past.races.iter().map(|(name, race)| (name.clone(), race.check()));
        let turns = past.turns.iter().map(|(file, turns)| (file.clone(), turns::check(turns)));
        let ranges = past.ranges.iter().map(|(ino, calls)| (ino.to_string(), ranges::check(calls)));
        for (name, checked) in races.chain(turns).chain(ranges) {
            if let Err((wrong, lines)) = checked {
                let lines = lines.iter().map(|line| past.log[*line].clone()).collect();
                return Some(Violation { text: format!("{name}: {wrong}"), lines });
            }
        }
        let emptied = past.registers.get(&Register::SomeContent).map(|some| &some.writes);
        let is_emptied = |read: &Access| {
            let may_be = |write: &Access| write.from < read.to && write.value == read.value;
            emptied.is_some_and(|writes| writes.iter().any(may_be))
        };
        for (register, accesses) in &past.registers {
            let of_file = matches!(register, Register::Content(_));
            let mut reads = accesses.reads.iter();
            let first_violation =
                reads.find(|read| !(accesses.explain(read) || of_file && is_emptied(read)));
            let Some(read) = first_violation else { continue };
            let around = accesses.writes.iter().chain(&accesses.reads);
            let mut lines: Vec<usize> = around.map(|access| access.line).collect();
            lines.sort_unstable();
            lines.dedup();
            let at = lines.iter().position(|line| *line == read.line).unwrap_or_default();
            let shown = &lines[at.saturating_sub(12)..(at + 3).min(lines.len())];
            return Some(Violation {
                text: format!("{register:?} was read as {:?}: {}", read.value, past.log[read.line]),
                lines: shown.iter().map(|line| past.log[*line].clone()).collect(),
            });
        }
        None
    }
}

impl Write {
    fn change(self, change: impl FnOnce(&mut Access, LogicalTime)) {
        let now = self.history.now();
        let mut past = self.history.0.borrow_mut();
        let accesses = past.registers.get_mut(&self.register).expect("it was written");
        change(&mut accesses.writes[self.index], now);
    }

    /// The write has taken effect with this value.
    pub fn done(self, value: Value, line: usize) {
        let now = (self.history.now(), crate::machine::time());
        self.done_by(now, value, line);
    }

    /// Like [`done`](Write::done), but the write was visible to all clients from the given time.
    pub fn done_by(self, (to, at): (LogicalTime, Duration), value: Value, line: usize) {
        let by = Some((self.machine.clone(), at));
        self.change(|access, _| {
            *access = Access { to, value, passing: false, by, line, ..*access };
        });
    }

    /// The write took effect between `from` and now.
    pub fn since(self, from: LogicalTime, line: usize) {
        self.change(|access, to| (access.from, access.to, access.line) = (from, to, line));
    }

    /// The outcome is unknown: the write may have taken effect, or may still.
    pub fn doubtful(self, line: usize) {
        self.change(|access, _| access.line = line);
    }

    /// The write had no effect.
    pub fn refused(self) {
        self.change(|access, _| access.from = NEVER);
    }
}

impl Access {
    /// Allows this write to be undone or delayed, if `machine` made it in this period.
    fn mark_uncertain(&mut self, machine: &str, from: Duration, to: Duration) {
        let by = |(by, at): &(String, Duration)| by == machine && (from..to).contains(at);
        // An fsync after the period does not protect it.
        if self.by.as_ref().is_some_and(by) && self.safe >= to {
            (self.to, self.passing) = (NEVER, true);
        }
    }
}

impl Accesses {
    /// Whether some write explains the value of a read.
    fn explain(&self, read: &Access) -> bool {
        if read.value == Value::Zeros {
            return self.writes.iter().any(|write| write.from < read.to && read.from < write.to);
        }
        let first = Access {
            from: 0,
            to: 0,
            value: Value::Nothing,
            passing: true,
            by: None,
            safe: NOT_SAFE,
            line: 0,
        };
        let written = self.writes.iter().chain([&first]);
        let mut possible = written.filter(|w| w.value.fits(&read.value) && w.from < read.to);
        possible.any(|write| {
            !self.writes.iter().filter(|other| !other.passing).any(|other| {
                !other.value.fits(&read.value) && write.to < other.from && other.to < read.from
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_is_explained_only_by_a_write_that_was_not_superseded() {
        let (history, name) = (History::default(), Register::Name("a".into()));
        let line = history.note("");
        let read = |from, value| history.read(name.clone(), from, value, line);
        let write = || history.write("one", name.clone(), Value::Some);
        let (one, two) = (Value::Inode(Ino(1)), Value::Inode(Ino(2)));
        read(history.now(), Value::Nothing);
        write().done(one.clone(), line);
        read(history.now(), one.clone());
        let reading = history.now();
        write().done(two.clone(), line);
        read(reading, one.clone());
        read(history.now(), two.clone());
        assert!(history.first_violation().is_none());
        history.write("one", name.clone(), Value::Nothing).doubtful(line);
        read(history.now(), Value::Nothing);
        read(history.now(), two);
        assert!(history.first_violation().is_none(), "it may have come between the two");
        read(history.now(), one);
        assert!(history.first_violation().is_some());
    }
}
