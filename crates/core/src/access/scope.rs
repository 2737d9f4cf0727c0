//! The access scope of a caller, which applies in addition to file permissions.

use crate::Ino;

/// The part of the tree that a caller may access, and whether it may modify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessScope {
    /// The caller's root directory. Nothing outside it is visible.
    pub root: Ino,
    /// Whether modifications are forbidden.
    pub read_only: bool,
}

impl Default for AccessScope {
    /// Read-write access to the whole tree.
    fn default() -> AccessScope {
        AccessScope { root: Ino::ROOT, read_only: false }
    }
}

impl AccessScope {
    /// Whether the scope is the whole tree.
    pub fn is_whole(&self) -> bool {
        self.root == Ino::ROOT
    }
}
