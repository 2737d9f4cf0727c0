//! Names that many programs create exclusively at the same time, and that are never removed.

use std::time::Duration;

/// The results of the attempts to create one name.
#[derive(Debug, Default)]
pub(super) struct Race {
    /// Attempts that are in flight, or whose outcome is unknown.
    pub(super) unknown: usize,
    /// Successful attempts: machine, time and log line.
    pub(super) won: Vec<(String, Duration, usize)>,
    /// The log lines of attempts that failed with `EEXIST`.
    pub(super) lost: Vec<usize>,
}

impl Race {
    /// Allows a machine's creates in this period to be undone.
    pub(super) fn mark_uncertain(&mut self, machine: &str, from: Duration, to: Duration) {
        let all = self.won.len();
        self.won.retain(|(by, at, _)| by != machine || !(from..to).contains(at));
        self.unknown += all - self.won.len();
    }

    /// Returns a violation with the relevant log lines, if there is one.
    pub(super) fn check(&self) -> Result<(), (String, Vec<usize>)> {
        match self.won.len() {
            0 if self.unknown == 0 && !self.lost.is_empty() => {
                Err(("it exists, but no program created it".into(), self.lost.clone()))
            }
            0 | 1 => Ok(()),
            _ => Err((
                "two exclusive creates succeeded".into(),
                self.won.iter().map(|won| won.2).collect(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn race_has_one_winner() {
        let won = |by: &str| (by.to_owned(), Duration::from_secs(5), 1);
        let mut race = Race { lost: vec![2], ..Race::default() };
        assert!(race.check().is_err(), "nobody won");
        race.won.push(won("one"));
        assert!(race.check().is_ok());
        race.won.push(won("two"));
        assert!(race.check().is_err(), "two won");
        race.mark_uncertain("one", Duration::from_secs(6), Duration::from_secs(7));
        assert!(race.check().is_err(), "that was later");
        race.mark_uncertain("one", Duration::from_secs(5), Duration::from_secs(7));
        race.mark_uncertain("two", Duration::from_secs(5), Duration::from_secs(7));
        assert!(race.won.is_empty() && race.check().is_ok(), "nobody knows");
    }
}
