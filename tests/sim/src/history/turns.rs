//! Checks counters that programs increment in turn, under the lock of their file.

use super::LogicalTime;
use std::time::Duration;

/// A machine that is unreachable for longer than a session can lose its lock (SEMANTICS P19). It
/// has then held the lock for at least this long, because the server had heard from it shortly
/// before.
const LOST: Duration = Duration::from_secs(7);

/// One tenure of the lock.
#[derive(Clone, Debug)]
pub(super) struct Turn {
    pub(super) machine: String,
    pub(super) since: (LogicalTime, Duration),
    /// When it unlocked; `None` if it died.
    pub(super) left: Option<(LogicalTime, Duration)>,
    /// The number that it read.
    pub(super) found: Option<u64>,
    /// When the next number became visible to all clients.
    pub(super) counted: Option<LogicalTime>,
    /// Its line in the log.
    pub(super) line: usize,
}

impl Turn {
    /// Whether `other` acquired the lock while this turn still held it.
    fn meets(&self, other: &Turn) -> bool {
        let left = self.left.filter(|(_, at)| *at - self.since.1 < LOST);
        left.is_some_and(|(left, _)| self.since.0 < other.since.0 && other.since.0 < left)
    }

    /// Whether this turn's increment was lost, because `other` did not see it.
    fn is_lost_on(&self, other: &Turn) -> bool {
        let (Some(counted), Some(found), Some(next)) = (self.counted, self.found, other.found)
        else {
            return false;
        };
        let both = other.counted.is_some() && found == next && self.since != other.since;
        both || counted < other.since.0 && next <= found
    }
}

/// Returns a violation among the turns of one file, with the relevant log lines.
pub(super) fn check(turns: &[Turn]) -> Result<(), (String, Vec<usize>)> {
    for one in turns {
        for other in turns {
            let lines = vec![one.line, other.line];
            if one.meets(other) {
                return Err(("two programs held the lock at the same time".into(), lines));
            }
            if one.is_lost_on(other) {
                return Err((format!("{:?} was counted twice", one.found), lines));
            }
        }
        let number = one.found.unwrap_or_default();
        let is_known = |other: &Turn| other.found.is_some_and(|found| found + 1 == number);
        if number > 0 && !turns.iter().any(is_known) {
            return Err((format!("no program wrote {number}"), vec![one.line]));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn((since, left): (LogicalTime, LogicalTime), found: u64) -> Turn {
        let at = |moment| (moment, Duration::from_millis(moment));
        let (since, left, counted) = (at(since), Some(at(left)), Some(left + 1));
        Turn { machine: "one".into(), since, left, found: Some(found), counted, line: 0 }
    }

    #[test]
    fn turns_follow_each_other_and_lose_no_count() {
        let one = turn((1, 3), 0);
        assert_eq!(check(&[one.clone(), turn((4, 6), 1)]), Ok(()));
        assert!(check(&[one.clone(), turn((2, 6), 1)]).is_err(), "both had the lock");
        assert!(check(&[one.clone(), turn((4, 6), 0)]).is_err(), "one was lost");
        assert!(check(&[one.clone(), turn((4, 6), 2)]).is_err(), "nobody wrote 2");
        let unreachable_periods = Turn { counted: None, ..turn((2, 20_000), 1) };
        assert_eq!(
            check(&[
                one.clone(),
                turn((4, 6), 1),
                Turn { since: (3, LOST), ..unreachable_periods }
            ]),
            Ok(())
        );
        let doubtful = Turn { counted: None, ..one };
        assert_eq!(check(&[doubtful.clone(), turn((4, 6), 0)]), Ok(()));
        assert_eq!(check(&[doubtful, turn((4, 6), 1)]), Ok(()));
    }
}
