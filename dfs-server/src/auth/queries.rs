//! What authorization needs to know about the name server. `api` implements these traits.

use dfs_core::name::Name;
use dfs_core::{Ino, Result, SessionId};
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// The rows of the metadata that hold the member list, as keys and values.
pub(crate) trait MemberRows: Send + Sync {
    /// All rows. May block for long.
    fn member_rows(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>>;

    /// The last leader epoch that followed one of an earlier release, which does not update them.
    fn upgrade_epoch(&self) -> Result<Option<u64>>;

    /// Whether the metadata is marked as being from an earlier time.
    fn is_restored(&self) -> Result<bool>;

    /// Removes that mark durably.
    fn unmark_restored(self: Arc<Self>) -> BoxFuture<'static, Result<()>>;

    /// Stores rows durably.
    fn put_member_rows(
        self: Arc<Self>,
        rows: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> BoxFuture<'static, Result<()>>;
}

/// Resolves the directories to which members are confined. Its methods may block for long.
pub trait SubtreeResolver: Send + Sync {
    /// The directory at a path from the root. Fails with `NotPermitted` if there is none.
    fn resolve(&self, path: &[Name]) -> Result<Ino>;

    /// Prepares the access checks for members that cannot act as root.
    fn prepare_checks(&self);

    /// Waits until the sessions with this tag have sent the changes that they have acknowledged,
    /// and acknowledge no others before the server has. Does not block.
    fn withdraw_delegations(self: Arc<Self>, _tag: [u8; 8]) -> BoxFuture<'static, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// Relates sessions to peers, by the tag at the start of their client IDs.
pub trait SessionOwners {
    /// Whether the session has this tag.
    fn belongs_to(&self, sid: SessionId, tag: &[u8]) -> bool;

    /// The number of sessions with this tag.
    fn count_of(&self, tag: &[u8]) -> usize;

    /// Ends the one of them that lapsed longest ago. Returns false if none has lapsed.
    fn evict_lapsed(&self, tag: &[u8]) -> bool;
}

impl<T: SessionOwners> SessionOwners for Arc<T> {
    fn belongs_to(&self, sid: SessionId, tag: &[u8]) -> bool {
        T::belongs_to(self, sid, tag)
    }

    fn count_of(&self, tag: &[u8]) -> usize {
        T::count_of(self, tag)
    }

    fn evict_lapsed(&self, tag: &[u8]) -> bool {
        T::evict_lapsed(self, tag)
    }
}
