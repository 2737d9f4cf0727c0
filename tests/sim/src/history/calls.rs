//! Calls in flight, and calls that failed.

use super::{History, LogicalTime};
use std::fmt;
use std::time::Duration;

/// A call that has not returned.
#[derive(Clone)]
pub struct Call {
    pub machine: String,
    pub from: LogicalTime,
    pub text: String,
    since: Duration,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:8} {:4} {}", self.machine, self.from, self.text)
    }
}

impl History {
    /// A program begins a call.
    pub fn begin(&self, machine: &str, text: String) -> LogicalTime {
        let (from, since) = (self.now(), crate::machine::time());
        self.0
            .borrow_mut()
            .running
            .insert(from, Call { machine: machine.into(), from, text, since });
        from
    }

    /// A call has returned; returns its line of the log.
    pub fn end(&self, from: LogicalTime, result: impl fmt::Debug) -> usize {
        let call = self.0.borrow_mut().running.remove(&from).expect("a call that runs");
        self.note(format_args!("{call}: {result:?}"))
    }

    /// The first call of one of these machines, from this line of the log on, that failed with an
    /// I/O error or was refused.
    pub fn failed(&self, machines: &[String], from_line: usize) -> Option<String> {
        let past = self.0.borrow();
        let is_failed = |line: &&String| {
            let mut words = line.split_whitespace();
            let by = words.nth(1).is_some_and(|by| machines.iter().any(|machine| machine == by));
            let mut words = line.split(|c: char| !c.is_alphanumeric());
            by && words.any(|word| ["Io", "BadChecksum", "NotPermitted"].contains(&word))
        };
        past.log[from_line..].iter().find(is_failed).cloned()
    }

    /// Calls that have not returned, or that died with their machine.
    pub fn running(&self) -> Vec<String> {
        self.0.borrow().running.values().map(Call::to_string).collect()
    }

    /// The calls in flight that began after a moment.
    pub fn begun_after(&self, moment: LogicalTime) -> Vec<Call> {
        self.0.borrow().running.range(moment + 1..).map(|(_, call)| call.clone()).collect()
    }

    /// The oldest call in flight, if it is older than `limit`.
    pub fn overdue(&self, limit: Duration) -> Option<Call> {
        let past = self.0.borrow();
        past.running
            .values()
            .next()
            .filter(|call| call.since + limit < crate::machine::time())
            .cloned()
    }
}
