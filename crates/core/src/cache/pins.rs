//! Files that a user has pinned in the cache.

use crate::id::Ino;
use std::collections::BTreeMap;

/// Maximum share of the cache for pinned files, in quarters.
const QUARTERS: u64 = 3;

/// The pinned files, with the size that each had when it was pinned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins(BTreeMap<Ino, u64>);

/// The error returned when the pinned files would exceed their share of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge {
    /// Total bytes of pinned files, including the new ones.
    pub wanted: u64,
    /// The maximum allowed, in bytes.
    pub most: u64,
}

impl Pins {
    /// Pins all of these files in a cache of `limit` bytes, or none.
    pub fn add(&mut self, files: &[(Ino, u64)], limit: u64) -> Result<(), TooLarge> {
        let mut all = self.clone();
        all.0.extend(files.iter().copied());
        let wanted = all.0.values().fold(0, |sum: u64, size| sum.saturating_add(*size));
        let most = limit / 4 * QUARTERS;
        if wanted > most && !files.is_empty() {
            return Err(TooLarge { wanted, most });
        }
        *self = all;
        Ok(())
    }

    /// Unpins a file. Returns whether it was pinned.
    pub fn remove(&mut self, ino: Ino) -> bool {
        self.0.remove(&ino).is_some()
    }

    /// Whether a file is pinned.
    pub fn has(&self, ino: Ino) -> bool {
        self.0.contains_key(&ino)
    }

    /// The pinned files and their sizes.
    pub fn iter(&self) -> impl Iterator<Item = (Ino, u64)> {
        self.0.iter().map(|(ino, size)| (*ino, *size))
    }

    /// The stored form: one line per file, with inode number and size.
    pub fn to_text(&self) -> String {
        self.iter().map(|(ino, size)| format!("{ino} {size}\n")).collect()
    }

    /// Parses the stored form, skipping malformed lines.
    pub fn from_text(text: &str) -> Pins {
        let pin = |line: &str| {
            let (ino, size) = line.split_once(' ')?;
            Some((Ino(ino.parse().ok()?), size.parse().ok()?))
        };
        Pins(text.lines().filter_map(pin).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_leave_a_quarter_of_the_cache_to_others() {
        let mut pins = Pins::default();
        pins.add(&[(Ino(1), 300), (Ino(2), 300)], 1000).unwrap();
        // A file that is already pinned counts once.
        pins.add(&[(Ino(2), 300), (Ino(3), 150)], 1000).unwrap();
        let before = pins.clone();
        let refused = pins.add(&[(Ino(4), 0), (Ino(5), 1)], 1000).unwrap_err();
        assert_eq!((refused, &pins), (TooLarge { wanted: 751, most: 750 }, &before));
        assert!(pins.remove(Ino(3)) && !pins.remove(Ino(3)));
        pins.add(&[(Ino(5), 1)], 1000).unwrap();
        assert!(pins.has(Ino(5)) && !pins.has(Ino(4)));
        // After the cache shrinks, files can still be unpinned one by one.
        assert_eq!(pins.add(&[], 10), Ok(()));
    }

    #[test]
    fn pins_text_form_round_trips() {
        let mut pins = Pins::default();
        pins.add(&[(Ino(7), 1), (Ino(u64::MAX), 0)], 100).unwrap();
        assert_eq!(Pins::from_text(&pins.to_text()), pins);
        assert_eq!(Pins::from_text("7 1\nnonsense\n8 x\n18446744073709551615 0\n9"), pins);
    }
}
