//! Turns of programs at a number: whoever has the lock of its file writes the next one.

use super::Moment;
use std::time::Duration;

/// A lock may be lost by a machine that is gone for longer than a session (SEMANTICS P19): who still has it
/// then has had it for as long as this at least, for the server had heard of that machine not long before.
const LOST: Duration = Duration::from_secs(7);

/// A turn, from the moment at which its program was given the lock.
#[derive(Clone, Debug)]
pub(super) struct Turn {
    pub(super) machine: String,
    pub(super) since: (Moment, Duration),
    /// When it let go; none: it died.
    pub(super) left: Option<(Moment, Duration)>,
    /// The number that was there.
    pub(super) found: Option<u64>,
    /// When the next one was there for all.
    pub(super) counted: Option<Moment>,
    /// Which line of the log it is.
    pub(super) line: usize,
}

impl Turn {
    /// Whether the lock was another one's, too.
    fn meets(&self, other: &Turn) -> bool {
        let left = self.left.filter(|(_, at)| *at - self.since.1 < LOST);
        left.is_some_and(|(left, _)| self.since.0 < other.since.0 && other.since.0 < left)
    }

    /// Whether this one is over, and the other did not see what it had written.
    fn is_lost_on(&self, other: &Turn) -> bool {
        let (Some(counted), Some(found), Some(next)) = (self.counted, self.found, other.found)
        else {
            return false;
        };
        let both = other.counted.is_some() && found == next && self.since != other.since;
        both || counted < other.since.0 && next <= found
    }
}

/// What cannot be true of the turns at one file, with the lines that tell of it.
pub(super) fn check(turns: &[Turn]) -> Result<(), (String, Vec<usize>)> {
    for one in turns {
        for other in turns {
            let lines = vec![one.line, other.line];
            if one.meets(other) {
                return Err(("two had the lock at the same time".into(), lines));
            }
            if one.is_lost_on(other) {
                return Err((format!("{:?} was counted twice", one.found), lines));
            }
        }
        let number = one.found.unwrap_or_default();
        let is_known = |other: &Turn| other.found.is_some_and(|found| found + 1 == number);
        if number > 0 && !turns.iter().any(is_known) {
            return Err((format!("nobody has written {number}"), vec![one.line]));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn((since, left): (Moment, Moment), found: u64) -> Turn {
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
        let unheard = Turn { counted: None, ..turn((2, 20_000), 1) };
        assert_eq!(
            check(&[one.clone(), turn((4, 6), 1), Turn { since: (3, LOST), ..unheard }]),
            Ok(())
        );
        let doubtful = Turn { counted: None, ..one };
        assert_eq!(check(&[doubtful.clone(), turn((4, 6), 0)]), Ok(()));
        assert_eq!(check(&[doubtful, turn((4, 6), 1)]), Ok(()));
    }
}
