//! The inode numbers of old trees.
//!
//! A *view* is one directory at one point. Its inodes need numbers of their own: clients cache by
//! number, `cp` takes equal numbers for one file, and the kernel gives a directory one parent.

use crate::Ino;

const BASE: u64 = 1 << 60;
const SHIFT: u32 = 40;

/// Views are numbered from 1 to this.
pub const VIEWS_MAX: u64 = (BASE >> SHIFT) - 1;

/// What an inode number refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbered {
    /// A present inode.
    Live,
    /// The `.snapshots` of this directory.
    Snapshots(Ino),
    /// An inode in the view with this number.
    Old(u64, Ino),
}

/// Decodes an inode number.
pub fn numbered(ino: Ino) -> Numbered {
    let Some(rest) = ino.0.checked_sub(BASE).filter(|rest| *rest < BASE) else {
        return Numbered::Live;
    };
    match (rest >> SHIFT, Ino(rest & ((1 << SHIFT) - 1))) {
        (0, dir) => Numbered::Snapshots(dir),
        (view, ino) => Numbered::Old(view, ino),
    }
}

/// Whether the number belongs to history, which is read-only.
pub fn is_old(ino: Ino) -> bool {
    numbered(ino) != Numbered::Live
}

/// Whether the number is that of a `.snapshots` directory.
pub fn is_snapshots_dir(ino: Ino) -> bool {
    matches!(numbered(ino), Numbered::Snapshots(_))
}

/// The number of an inode in a view; `None` if it does not fit.
pub fn in_view(view: u64, ino: Ino) -> Option<Ino> {
    (view <= VIEWS_MAX && ino.0 >> SHIFT == 0).then_some(Ino(BASE | view << SHIFT | ino.0))
}

/// The number of the `.snapshots` of a live directory.
pub fn snapshots_dir(dir: Ino) -> Option<Ino> {
    in_view(0, dir)
}

/// The live number that an inode has or had.
pub fn original(ino: Ino) -> Ino {
    match numbered(ino) {
        Numbered::Old(_, original) => original,
        Numbered::Live | Numbered::Snapshots(_) => ino,
    }
}

#[test]
fn numbers_of_views_are_distinct_from_all_others() {
    let last = Ino((1 << SHIFT) - 1);
    for (view, ino) in [(1, Ino::ROOT), (VIEWS_MAX, last)] {
        assert_eq!(numbered(in_view(view, ino).unwrap()), Numbered::Old(view, ino));
    }
    assert_eq!(numbered(snapshots_dir(last).unwrap()), Numbered::Snapshots(last));
    assert_eq!((in_view(1, Ino(1 << SHIFT)), in_view(VIEWS_MAX + 1, last)), (None, None));
    assert!(![1, BASE - 1, 1 << 61, 1 << 62].into_iter().any(|ino| is_old(Ino(ino))));
}
