//! A linearizability checker for reads and writes of a single register.
//!
//! Each write has a unique value, so a write and its reads form a group. The register must hold
//! that value from the group's first return to its last call. No two such intervals may overlap,
//! and no other group may fall entirely inside one (Gibbons and Korach, "Testing shared memories",
//! 1997).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A completed read or write, with its start and end times.
#[derive(Clone, Copy, Debug)]
pub struct Done {
    /// The value that was written or read. The initial value is 0.
    pub value: u64,
    /// Whether this was a write.
    pub write: bool,
    /// A time just before the call.
    pub called: Instant,
    /// A time just after the call returned.
    pub returned: Instant,
}

/// A write with its reads.
struct Group {
    write: Option<Done>,
    first_return: Instant,
    last_call: Instant,
}

/// Returns a description of the violation if the history is not linearizable.
pub fn fault(history: &[Done]) -> Option<String> {
    let mut groups: BTreeMap<u64, Group> = BTreeMap::new();
    for done in history {
        let group = groups.entry(done.value).or_insert(Group {
            write: None,
            first_return: done.returned,
            last_call: done.called,
        });
        group.first_return = group.first_return.min(done.returned);
        group.last_call = group.last_call.max(done.called);
        if done.write && group.write.replace(*done).is_some() {
            return Some(format!("{} was written twice", done.value));
        }
    }
    // The initial value counts as written before all operations.
    let begin = history.iter().map(|done| done.called).min()?;
    if let Some(first) = groups.get_mut(&0) {
        first.first_return = begin.checked_sub(Duration::from_nanos(1))?;
    }
    for (value, group) in groups.iter().filter(|(value, _)| **value != 0) {
        let Some(write) = group.write else {
            return Some(format!("{value} was read and never written"));
        };
        if group.first_return < write.called {
            return Some(format!("{value} was read before it was written"));
        }
    }
    let holds = |group: &&Group| group.first_return < group.last_call;
    for (value, group) in groups.iter().filter(|(_, group)| holds(group)) {
        for (other, beside) in groups.iter().filter(|(other, _)| *other != value) {
            let (from, to) = match holds(&beside) {
                true => (beside.first_return, beside.last_call),
                false => (beside.last_call, beside.first_return),
            };
            let wrong = match holds(&beside) {
                true => from < group.last_call && group.first_return < to,
                false => group.first_return < from && to < group.last_call,
            };
            if wrong {
                return Some(format!("{value} came back after {other}"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `w3 0-5` writes 3 from 0 to 5, `r3 0-5` reads it.
    fn history(text: &str) -> Vec<Done> {
        let begin = Instant::now();
        let at = |text: &str| begin + Duration::from_secs(text.parse().unwrap());
        let done = |text: &str| {
            let (what, when) = text.trim().split_once(' ').unwrap();
            let (called, returned) = when.split_once('-').unwrap();
            let (verb, value) = what.split_at(1);
            let (called, returned) = (at(called), at(returned));
            Done { value: value.parse().unwrap(), write: verb == "w", called, returned }
        };
        text.split(',').map(done).collect()
    }

    #[test]
    fn linearizable_history_has_no_fault() {
        for good in [
            "w1 0-1, r1 2-3, w2 4-5, r2 6-7",
            "r0 0-1, w1 2-9, r0 3-4, r1 5-6, r1 10-11",
            "w1 0-9, w2 1-8, r1 2-3, r2 4-5, r2 10-11",
            "w1 0-9, w2 0-9, r2 10-11",
        ] {
            assert_eq!(fault(&history(good)), None, "{good}");
        }
    }

    #[test]
    fn planted_fault_is_found() {
        for (bad, output) in [
            ("w1 0-1, w2 2-3, r1 4-5", "1 came back after 2"),
            ("w1 0-1, r0 2-3", "0 came back after 1"),
            ("w1 0-9, w2 1-8, r1 2-3, r2 4-5, r1 6-7", "came back after"),
            ("w1 4-5, r1 2-3", "1 was read before"),
            ("w1 0-1, r7 2-3", "7 was read and never written"),
            ("w1 0-9, r1 1-2, r0 3-4", "0 came back after 1"),
        ] {
            let found = fault(&history(bad)).expect(bad);
            assert!(found.contains(output), "{bad}: {found}");
        }
    }
}
