//! How the bytes of a file are spread over places. Who writes an object puts into its number whose turn it is, so that
//! everybody finds it by its name, however wide that file is.

use crate::limits::STRIPE_UNIT;

/// A file is spread over so many places at most.
pub const WIDTH_MAX: u32 = 1 << (TOLD - COUNTED);

/// The attribute of a file that is spread over another number of places than others are.
pub const WIDTH: &[u8] = b"user.dfs.stripe-width";

/// The bit of a number that says whose turn it is, in the bits below.
const TOLD: u32 = 31;
/// The lowest bits, which count the objects of a version.
const COUNTED: u32 = 20;

/// Whose turn it is, for each part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stripes {
    /// Places that have it one after the other.
    pub width: u32,
    /// Bytes that go to one before the next one has its turn: as many objects as that are.
    pub unit: u64,
}

impl Default for Stripes {
    fn default() -> Stripes {
        Stripes { width: 1, unit: STRIPE_UNIT }
    }
}

impl Stripes {
    /// Those of a file with these extended attributes. A width that cannot be counts for nothing.
    pub fn of_file<'a>(self, xattrs: impl IntoIterator<Item = &'a (Vec<u8>, Vec<u8>)>) -> Stripes {
        let own = xattrs.into_iter().find(|(name, _)| name == WIDTH);
        let own = own.and_then(|(_, value)| std::str::from_utf8(value).ok()?.parse().ok());
        let width = own.filter(|width| (1..=WIDTH_MAX).contains(width)).unwrap_or(self.width);
        Stripes { width, ..self }
    }

    /// The number within its version for object `count`, whose bytes begin at `off` of the file.
    pub fn number(self, count: u32, off: u64) -> u32 {
        let width = self.width.clamp(1, WIDTH_MAX);
        let turn = (off / self.unit.max(STRIPE_UNIT)) % u64::from(width);
        match count >> COUNTED {
            0 => 1 << TOLD | (turn as u32) << COUNTED | count,
            // So many that only counting is left.
            _ => count,
        }
    }
}

/// Whose turn an object is; one that does not say so goes by its place among the others.
pub(super) fn turn(number: u32, width: u32) -> usize {
    let turn = match number >> TOLD {
        0 => number % width.max(1),
        _ => number >> COUNTED & (WIDTH_MAX - 1),
    };
    turn as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripes_follow_each_other_by_their_place_in_the_file() {
        let turns = |stripes: Stripes| -> Vec<usize> {
            let number = |at: u32| stripes.number(at, u64::from(at) * STRIPE_UNIT);
            (0..8).map(|at| turn(number(at), 7)).collect()
        };
        let all = Stripes { width: 3, unit: 2 * STRIPE_UNIT };
        assert_eq!(turns(all), [0, 0, 1, 1, 2, 2, 0, 0]);
        assert_eq!(turns(Stripes::default()), [0; 8]);
        let of = |value: &[u8]| all.of_file(&[(WIDTH.to_vec(), value.to_vec())]).width;
        assert_eq!((of(b"4"), of(b"1"), of(b"0"), of(b"x"), of(b"2049")), (4, 1, 3, 3, 3));
        assert_eq!(all.of_file(&[(b"user.a".to_vec(), b"4".to_vec())]), all);
    }

    #[test]
    fn numbers_of_a_version_differ_and_old_ones_keep_their_place() {
        let all = Stripes { width: WIDTH_MAX, unit: STRIPE_UNIT };
        let last = u64::from(WIDTH_MAX - 1) * STRIPE_UNIT;
        assert_eq!(turn(all.number(5, last), 1), WIDTH_MAX as usize - 1);
        let many = [0, 1, (1 << COUNTED) - 1, 1 << COUNTED, (1 << COUNTED) + 1];
        let mut numbers = many.map(|count| all.number(count, last));
        numbers.sort_unstable();
        assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]), "{numbers:?}");
        assert_eq!((turn(5, 4), turn(5, 1), turn(5, 0)), (1, 0, 0));
    }
}
