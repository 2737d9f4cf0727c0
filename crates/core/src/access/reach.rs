//! The access scope of a caller, which applies in addition to file permissions.

use crate::Ino;

/// The part of the tree that a caller may access, and whether it may modify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The caller's root directory. Nothing outside it is visible.
    pub root: Ino,
    /// Whether modifications are forbidden.
    pub read_only: bool,
}

impl Default for Reach {
    /// Read-write access to the whole tree.
    fn default() -> Reach {
        Reach { root: Ino::ROOT, read_only: false }
    }
}

impl Reach {
    /// Whether the scope is the whole tree.
    pub fn is_whole(&self) -> bool {
        self.root == Ino::ROOT
    }
}
