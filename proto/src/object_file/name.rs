//! The file and directory names of objects.

use dfs_core::Ino;
use dfs_core::extent::ObjectName;
use std::ops::Range;

/// The number of leaf directories: 64 times 64.
pub const LEAVES: u16 = 1 << (2 * BITS);
/// Bits of the hash that one level takes.
const BITS: u32 = 6;

/// The file name of an object: `INO.BORN.N` in decimal.
pub fn text(name: ObjectName) -> String {
    format!("{}.{}.{}", name.ino, name.born, name.n)
}

/// Parses a file name. Only the exact output of [`text`] is accepted: no signs or leading zeros.
pub fn parse(file_name: &str) -> Option<ObjectName> {
    let mut parts = file_name.splitn(3, '.');
    let name = ObjectName {
        ino: Ino(parts.next()?.parse().ok()?),
        born: parts.next()?.parse().ok()?,
        n: parts.next()?.parse().ok()?,
    };
    (text(name) == file_name).then_some(name)
}

/// The leaf directory of an inode's objects; less than [`LEAVES`].
pub fn leaf(ino: Ino) -> u16 {
    (crc32c::crc32c(&ino.0.to_le_bytes()) >> (u32::BITS - 2 * BITS)) as u16
}

/// The leaf directories that have the same parent as this one.
pub fn sibling_leaves(leaf: u16) -> Range<usize> {
    let first = usize::from(leaf >> BITS) << BITS;
    first..first + (1 << BITS)
}

/// The path of a leaf directory, relative to the object directory.
pub fn leaf_dir(leaf: u16) -> String {
    format!("{:02x}/{:02x}", leaf >> BITS, leaf & ((1 << BITS) - 1))
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::{leaf_dir as leaf_folder, sibling_leaves as beside};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_names_round_trip() {
        for (ino, born, n) in [(0, 0, 0), (1, 20, 300), (u64::MAX, u64::MAX, u32::MAX)] {
            let name = ObjectName { ino: Ino(ino), born, n };
            assert_eq!(parse(&text(name)), Some(name));
        }
        for bad in ["", "1.2", "1.2.3.4", "01.2.3", "+1.2.3", "1.2.-3", "1.2.4294967296", "a.b.c"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    /// The paths of stored objects: changing this test changes the on-disk format.
    #[test]
    fn object_directories_are_stable() {
        assert_eq!(leaf_dir(0), "00/00");
        assert_eq!(leaf_dir(LEAVES - 1), "3f/3f");
        assert_eq!((sibling_leaves(0), sibling_leaves(LEAVES - 1)), (0..64, 4032..4096));
        assert_eq!(leaf_dir(leaf(Ino(1))), "31/11");
        assert_eq!(leaf_dir(leaf(Ino(1234567))), "0f/39");
    }
}
