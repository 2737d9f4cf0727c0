//! Striping of a file over replica sets. The writer encodes the stripe index in the object's
//! number, so that any node can locate the object from its name without knowing the file's width.

use crate::limits::STRIPE_UNIT;

/// Maximum stripe width.
pub const WIDTH_MAX: u32 = 1 << (HAS_INDEX_BIT - COUNTER_BITS);

/// The extended attribute that overrides the default stripe width of a file.
pub const WIDTH: &[u8] = b"user.dfs.stripe-width";

/// The bit of an object number which marks that the lower bits contain a stripe index.
const HAS_INDEX_BIT: u32 = 31;
/// The lowest bits, which count the objects of a version.
const COUNTER_BITS: u32 = 20;

/// The striping layout of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stripes {
    /// Number of replica sets that are used in rotation.
    pub width: u32,
    /// Bytes per replica set before moving to the next; may span several objects.
    pub unit: u64,
}

impl Default for Stripes {
    fn default() -> Stripes {
        Stripes { width: 1, unit: STRIPE_UNIT }
    }
}

impl Stripes {
    /// The layout of a file with these extended attributes. An invalid width is ignored.
    pub fn of_file<'a>(self, xattrs: impl IntoIterator<Item = &'a (Vec<u8>, Vec<u8>)>) -> Stripes {
        let own = xattrs.into_iter().find(|(name, _)| name == WIDTH);
        let own = own.and_then(|(_, value)| std::str::from_utf8(value).ok()?.parse().ok());
        let width = own.filter(|width| (1..=WIDTH_MAX).contains(width)).unwrap_or(self.width);
        Stripes { width, ..self }
    }

    /// The number within its version for object `count`, which starts at file offset `off`.
    pub fn number(self, count: u32, off: u64) -> u32 {
        let width = self.width.clamp(1, WIDTH_MAX);
        let turn = (off / self.unit.max(STRIPE_UNIT)) % u64::from(width);
        match count >> COUNTER_BITS {
            0 => 1 << HAS_INDEX_BIT | (turn as u32) << COUNTER_BITS | count,
            // The count is too large to leave room for a stripe index.
            _ => count,
        }
    }
}

/// The stripe index of an object: the encoded one, or else its number modulo `width`.
pub(super) fn stripe_index(number: u32, width: u32) -> usize {
    let turn = match number >> HAS_INDEX_BIT {
        0 => number % width.max(1),
        _ => number >> COUNTER_BITS & (WIDTH_MAX - 1),
    };
    turn as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripe_index_follows_the_file_offset() {
        let turns = |stripes: Stripes| -> Vec<usize> {
            let number = |at: u32| stripes.number(at, u64::from(at) * STRIPE_UNIT);
            (0..8).map(|at| stripe_index(number(at), 7)).collect()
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
        assert_eq!(stripe_index(all.number(5, last), 1), WIDTH_MAX as usize - 1);
        let many = [0, 1, (1 << COUNTER_BITS) - 1, 1 << COUNTER_BITS, (1 << COUNTER_BITS) + 1];
        let mut numbers = many.map(|count| all.number(count, last));
        numbers.sort_unstable();
        assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]), "{numbers:?}");
        assert_eq!((stripe_index(5, 4), stripe_index(5, 1), stripe_index(5, 0)), (1, 0, 0));
    }
}
