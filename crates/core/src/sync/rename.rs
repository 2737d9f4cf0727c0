//! Whether what is new at a path was at another one before: then the other side renames, too, and nothing is
//! sent.

use super::is_below;

/// The inode numbers of what is, or was, at one path on both sides. `None`: nothing, or it is not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inodes {
    /// On this machine. Numbers of what was removed are used again.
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
    /// None: both have done it.
    Neither,
}

/// Decides about the path `new`, on which nothing was agreed. At the path `old` both sides had `agreed`. With
/// each path goes what is there now. `None`: it was not renamed, or the other side has done something else.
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
    // Something that has both names is linked, not renamed.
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

    /// Two digits: what is here and what is there; 0: nothing.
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
            // Another thing.
            ("12", "02", "30", None),
            // It is not known who it was.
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
    fn rename_into_itself_is_none() {
        let (agreed, old, new) = (inodes("12"), inodes("32"), inodes("10"));
        for (from, to) in [("a", "a/b"), ("a/b", "a"), ("a", "a")] {
            assert_eq!(follow(agreed, (from.as_bytes(), old), (to.as_bytes(), new)), None);
        }
        let beside = follow(agreed, (b"a", old), (b"a-b", new));
        assert_eq!(beside, Some(Follow::There));
    }
}
