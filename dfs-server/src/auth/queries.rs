//! What authorization needs to know about the name server. `api` implements these traits.

use dfs_core::name::Name;
use dfs_core::{Ino, Result, SessionId};
use std::sync::Arc;

/// Resolves the directories to which members are confined. Its methods may block for long.
pub trait SubtreeResolver: Send + Sync {
    /// The directory at a path from the root. Fails with `NotPermitted` if there is none.
    fn resolve(&self, path: &[Name]) -> Result<Ino>;

    /// Prepares the access checks for members that cannot act as root.
    fn prepare_checks(&self);
}

/// Relates sessions to peers, by the tag at the start of their client IDs.
pub trait SessionOwners {
    /// Whether the session has this tag.
    fn belongs_to(&self, sid: SessionId, tag: &[u8]) -> bool;

    /// The number of sessions with this tag.
    fn count_of(&self, tag: &[u8]) -> usize;
}

impl<T: SessionOwners> SessionOwners for Arc<T> {
    fn belongs_to(&self, sid: SessionId, tag: &[u8]) -> bool {
        T::belongs_to(self, sid, tag)
    }

    fn count_of(&self, tag: &[u8]) -> usize {
        T::count_of(self, tag)
    }
}
