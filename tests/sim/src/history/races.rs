//! Names that many programs create exclusively at the same time, and that are never removed.

/// The results of the attempts to create one name.
#[derive(Debug, Default)]
pub(super) struct Race {
    /// Attempts that are in flight, or whose outcome is unknown.
    pub(super) unknown: usize,
    /// The log lines of successful attempts.
    pub(super) won: Vec<usize>,
    /// The log lines of attempts that failed with `EEXIST`.
    pub(super) lost: Vec<usize>,
}

impl Race {
    /// Returns a violation with the relevant log lines, if there is one.
    pub(super) fn check(&self) -> Result<(), (String, Vec<usize>)> {
        match self.won.len() {
            0 if self.unknown == 0 && !self.lost.is_empty() => {
                Err(("it exists, but no program created it".into(), self.lost.clone()))
            }
            0 | 1 => Ok(()),
            _ => Err(("two exclusive creates succeeded".into(), self.won.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn race_has_one_winner() {
        let mut race = Race { lost: vec![2], ..Race::default() };
        assert!(race.check().is_err(), "nobody won");
        race.won.push(1);
        assert!(race.check().is_ok());
        race.won.push(3);
        assert!(race.check().is_err(), "two won");
    }
}
