//! Separates the kernel's inodes of a lost history from new files with the same numbers
//! (PROTOCOL 6.8). The kernel's number has a generation above the server's 40 bits, so a working
//! directory or an `O_PATH` descriptor of an earlier generation reaches nothing.

use crate::Ino;
use crate::range::Range;

const SHIFT: u32 = 40;
/// No inode has this number, and those above it have no generation.
const NO_INODE: u64 = 1 << 59;

/// One range for each time that a server may have reused its numbers.
#[derive(Debug, Default)]
pub struct Reused(pub Vec<Range>);

impl Reused {
    /// The kernel's number for an inode.
    pub fn to_kernel(&self, ino: Ino) -> u64 {
        let generation = self.0.iter().filter(|it| (it.start..it.end).contains(&ino.0)).count();
        ino.0 | (generation as u64) << SHIFT
    }

    /// The inode with this number in the kernel. That of an earlier generation does not exist.
    pub fn from_kernel(&self, number: u64) -> Ino {
        if self.0.is_empty() || number >= NO_INODE {
            return Ino(number);
        }
        let ino = Ino(number % (1 << SHIFT));
        if self.to_kernel(ino) == number { ino } else { Ino(NO_INODE) }
    }
}

#[test]
fn only_the_last_generation_of_a_number_reaches_its_inode() {
    let (mut reused, mut earlier) = (Reused::default(), Vec::new());
    for _ in 0..3 {
        let number = reused.to_kernel(Ino(7));
        assert_eq!(reused.from_kernel(number), Ino(7));
        assert!(earlier.iter().all(|it| reused.from_kernel(*it) == Ino(NO_INODE)));
        for other in [6, 9, 1 << 60 | 7, 1 << 63] {
            assert_eq!((reused.to_kernel(Ino(other)), reused.from_kernel(other).0), (other, other));
        }
        earlier.push(number);
        reused.0.push(Range::new(7, 9));
    }
}
