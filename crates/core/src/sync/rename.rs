//! Rename detection. If a new path was moved from an old one, the other side renames too and no
//! data is transferred.

use super::is_below;

/// The inode numbers of one path on both sides. `None` if absent or unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inodes {
    /// The local inode number, which the file system may reuse.
    pub here: Option<u64>,
    /// At the server.
    pub there: Option<u64>,
}

/// Which side is to follow a rename.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follow {
    /// This machine.
    Here,
    /// The server.
    There,
    /// Neither, because both sides made the same rename.
    Neither,
}

/// Decides whether the unsynchronized path `new` is a rename of `old`, whose synchronized inodes
/// are `agreed`. Each path comes with its current inodes. `None` if it is not a rename, or the
/// other side made a different change.
pub fn follow(
    agreed: Inodes,
    (old, at_old): (&[u8], Inodes),
    (new, at_new): (&[u8], Inodes),
) -> Option<Follow> {
    if old == new || is_below(old, new) || is_below(new, old) {
        return None;
    }
    let here = [agreed.here, at_old.here, at_new.here];
    let there = [agreed.there, at_old.there, at_new.there];
    // An inode with both names was linked, not renamed.
    let has_moved =
        |[agreed, old, new]: [Option<u64>; 3]| agreed.is_some() && new == agreed && old != agreed;
    let stays =
        |[agreed, old, new]: [Option<u64>; 3]| agreed.is_some() && new.is_none() && old == agreed;
    match (has_moved(here), has_moved(there)) {
        (true, true) => Some(Follow::Neither),
        (true, false) if stays(there) => Some(Follow::There),
        (false, true) if stays(here) => Some(Follow::Here),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses two digits: the local and the server's inode, with 0 for none.
    fn inodes(text: &str) -> Inodes {
        let digit = |at: usize| Some(u64::from(text.as_bytes()[at] - b'0')).filter(|ino| *ino > 0);
        Inodes { here: digit(0), there: digit(1) }
    }

    #[test]
    fn rename_is_followed_where_nothing_else_happened() {
        for (agreed, old, new, expected) in [
            ("12", "02", "10", Some(Follow::There)),
            ("12", "10", "02", Some(Follow::Here)),
            ("12", "00", "12", Some(Follow::Neither)),
            // The old name has something new.
            ("12", "32", "10", Some(Follow::There)),
            ("12", "13", "02", Some(Follow::Here)),
            // A link.
            ("12", "12", "10", None),
            ("12", "12", "02", None),
            // The other side has removed, replaced or renamed it, or has something at the new name.
            ("12", "00", "10", None),
            ("12", "03", "10", None),
            ("12", "30", "02", None),
            ("12", "02", "13", None),
            ("12", "10", "32", None),
            // A different inode.
            ("12", "02", "30", None),
            // The agreed inode is unknown.
            ("10", "00", "10", None),
            ("00", "00", "00", None),
        ] {
            let (agreed, old, new) = (inodes(agreed), inodes(old), inodes(new));
            assert_eq!(
                follow(agreed, (b"a", old), (b"b", new)),
                expected,
                "{agreed:?} {old:?} {new:?}"
            );
        }
    }

    #[test]
    fn move_into_itself_is_not_a_rename() {
        let (agreed, old, new) = (inodes("12"), inodes("32"), inodes("10"));
        for (from, to) in [("a", "a/b"), ("a/b", "a"), ("a", "a")] {
            assert_eq!(follow(agreed, (from.as_bytes(), old), (to.as_bytes(), new)), None);
        }
        let beside = follow(agreed, (b"a", old), (b"a-b", new));
        assert_eq!(beside, Some(Follow::There));
    }
}
