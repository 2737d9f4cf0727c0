//! Names that many programs make at the same time and nobody removes.

use std::time::Duration;

/// What has come of the attempts to make one name.
#[derive(Debug, Default)]
pub(super) struct Race {
    /// Attempts that have not ended, or nobody knows how.
    pub(super) unknown: usize,
    /// Who was told that it had made it, and when that was, with the line of the log.
    pub(super) won: Vec<(String, Duration, usize)>,
    /// Who was told that it was there: lines of the log.
    pub(super) lost: Vec<usize>,
}

impl Race {
    /// What a machine has done then may be undone.
    pub(super) fn doubt(&mut self, machine: &str, (from, to): (Duration, Duration)) {
        let all = self.won.len();
        self.won.retain(|(by, at, _)| by != machine || !(from..to).contains(at));
        self.unknown += all - self.won.len();
    }

    /// What cannot be true, with the lines that tell of it.
    pub(super) fn check(&self) -> Result<(), (String, Vec<usize>)> {
        match self.won.len() {
            0 if self.unknown == 0 && !self.lost.is_empty() => {
                Err(("it is there, but nobody has made it".into(), self.lost.clone()))
            }
            0 | 1 => Ok(()),
            _ => Err(("two have made it".into(), self.won.iter().map(|won| won.2).collect())),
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
        race.doubt("one", (Duration::from_secs(6), Duration::from_secs(7)));
        assert!(race.check().is_err(), "that was later");
        race.doubt("one", (Duration::from_secs(5), Duration::from_secs(7)));
        race.doubt("two", (Duration::from_secs(5), Duration::from_secs(7)));
        assert!(race.won.is_empty() && race.check().is_ok(), "nobody knows");
    }
}
