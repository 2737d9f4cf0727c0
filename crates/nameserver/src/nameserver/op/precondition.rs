//! The comparison behind every conditional change: conditional removals and uploads, the
//! conditions of transactions, and changes that arrive after a lapse.
//!
//! Each user chooses the error for a precondition that does not hold, because clients react to
//! the codes differently.

use dfs_core::Ino;
use dfs_core::attr::Attr;

/// What a change requires of the inode that it finds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Precondition {
    /// It is this inode.
    Inode(Ino),
    /// Its content has this version.
    Version(u64),
    /// Its content has this version or an older one.
    VersionAtMost(u64),
    /// Its [own version](Attr::own_version) is this one or an older one.
    OwnVersionAtMost(u64),
}

impl Precondition {
    /// Whether the inode with these attributes satisfies it.
    pub(crate) fn holds(self, attr: &Attr) -> bool {
        match self {
            Precondition::Inode(ino) => attr.ino == ino,
            Precondition::Version(version) => attr.content_ver == version,
            Precondition::VersionAtMost(last) => attr.content_ver <= last,
            Precondition::OwnVersionAtMost(last) => attr.own_version() <= last,
        }
    }
}
