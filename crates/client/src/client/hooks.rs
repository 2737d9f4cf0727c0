//! The boundary between metadata and file content.

use dfs_core::attr::Attr;
use dfs_core::{Ino, Result};
use dfs_proto::v1;
use std::future::Future;
use std::pin::Pin;
use tokio::task::JoinHandle;

/// A boxed future, so that [`ContentHooks`] can be a trait object.
pub type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What the content layer restates after the name server restarted (PROTOCOL 2.5).
#[derive(Clone, Debug, Default)]
pub struct Restated {
    /// Grants held.
    pub grants: Vec<v1::ReclaimGrant>,
    /// Inodes open here, orphans included.
    pub open: Vec<u64>,
    /// Old versions still read.
    pub pins: Vec<v1::ReclaimPin>,
    /// Uploads not committed yet.
    pub uploads: Vec<v1::ReclaimUpload>,
}

/// What the metadata side asks of the content layer (PROTOCOL 4, 9.4).
///
/// Methods that are not futures never wait and never call back into the kernel or the server: they
/// run on the control thread, or under way of a request that answers from memory.
pub trait ContentHooks: Send + Sync {
    /// Whether a local handle of the inode is open.
    fn is_open(&self, ino: Ino) -> bool;
    /// The content of `ino` is about to change from `old_ver`; bytes below `unchanged_below` stay.
    /// Answers the old version if it is still read here and must be kept (a pin).
    fn data_changed(&self, ino: Ino, old_ver: u64, unchanged_below: Option<u64>) -> Option<u64>;
    /// Attributes of `ino` are about to change.
    fn attr_changed(&self, ino: Ino);
    /// Lays what is unsaved here (size, blocks, mtime, staged attributes) over the server's view.
    /// True if it did: the next commit changes these attributes again.
    fn overlay(&self, attr: &mut Attr) -> bool;
    /// Somebody wants a grant. One that is unknown here (its `Acquire` was interrupted) must be
    /// released at once.
    fn recall(&self, recall: v1::Recall);
    /// A grant was taken by force.
    fn revoked(&self, revoked: v1::Revoked);
    /// A grant or the record locks of an inode were lost while the session was away.
    fn lost(&self, lost: v1::Lost);
    /// There is a new session: nothing of the old one is held, unsaved work must be rescued.
    fn session_replaced(&self);
    /// The lease ran out: everything cached may be old until the gate opens again.
    fn lapsed(&self);
    /// No promise is left, and the gate is open: after [`lapsed`](Self::lapsed), in the same or in a
    /// new session, or because the server said so.
    fn resumed(&self);
    /// What to restate to a restarted name server.
    fn restate(&self) -> Restated;
    /// The last name of an inode that is not open here is gone, or about to go.
    fn removed(&self, ino: Ino);
    /// Begins to tell the server of a file that was made here; ends when it knows the file or refused
    /// it.
    fn tell(&self, ino: Ino) -> JoinHandle<Result<()>>;
    /// Commits everything unsaved and gives all grants back: the client stops.
    fn shutdown(&self) -> Later<'_, ()>;
}
