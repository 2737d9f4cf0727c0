//! How far a caller gets, whatever the permissions of files say.

use crate::Ino;

/// What of the tree somebody may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The directory that is his root: nothing else is there for him.
    pub root: Ino,
    /// He changes nothing.
    pub read_only: bool,
}

impl Default for Reach {
    /// Everything.
    fn default() -> Reach {
        Reach { root: Ino::ROOT, read_only: false }
    }
}

impl Reach {
    /// Whether the whole tree is his.
    pub fn is_whole(&self) -> bool {
        self.root == Ino::ROOT
    }
}
