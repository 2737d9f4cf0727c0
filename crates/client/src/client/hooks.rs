//! The interface between the metadata layer and the content (file data) layer.

use dfs_core::attr::Attr;
use dfs_core::range::RangeSet;
use dfs_core::{Ino, Result};
use dfs_proto::v1;
use std::future::Future;
use std::pin::Pin;
use tokio::task::JoinHandle;

/// A boxed future, so that [`ContentHooks`] can be a trait object.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The state that the content layer reclaims after a name server restart (PROTOCOL 2.5).
#[derive(Clone, Debug, Default)]
pub struct ReclaimState {
    /// Grants held.
    pub grants: Vec<v1::ReclaimGrant>,
    /// Inodes open here, orphans included.
    pub open: Vec<u64>,
    /// Old versions still read.
    pub pins: Vec<v1::ReclaimPin>,
    /// Uploads not committed yet.
    pub uploads: Vec<v1::ReclaimUpload>,
}

/// Callbacks from the metadata layer into the content layer (PROTOCOL 4, 9.4).
///
/// Synchronous methods never block and never call the kernel or the server: they run on the control
/// thread, or inside a request that is served from memory.
pub trait ContentHooks: Send + Sync {
    /// Whether a local handle of the file is open. Directories are not counted.
    fn is_open(&self, ino: Ino) -> bool;
    /// Whether the file is open through a handle other than `fh`.
    fn has_other_handle(&self, _ino: Ino, _fh: u64) -> bool {
        false
    }
    /// The files that are open.
    fn open_files(&self) -> Vec<Ino> {
        Vec::new()
    }
    /// A recent number of entries in the recovery area. Renewals wait for it, so it does no I/O.
    fn recovery_count(&self) -> u32 {
        0
    }
    /// The promise on `ino` is about to end. The acknowledgement waits for the result, if any.
    fn before_change(&self, _ino: Ino) -> Option<BoxFuture<'static, ()>> {
        None
    }
    /// All promises have ended. Other clients may change any file once the results are complete.
    fn drop_mappable_pages(&self) -> Vec<BoxFuture<'static, ()>> {
        Vec::new()
    }
    /// The data of `ino` is about to change from `old_ver`, except below `unchanged_below`. Returns
    /// the old version if it is still read here and must be pinned.
    fn data_changed(&self, ino: Ino, old_ver: u64, unchanged_below: Option<u64>) -> Option<u64>;
    /// Attributes of `ino` are about to change.
    fn attr_changed(&self, ino: Ino);
    /// Overlays unsaved state (size, blocks, mtime, staged attributes) on the server's attributes.
    /// Returns true if there was any, so that the next commit changes them again.
    fn overlay(&self, attr: &mut Attr) -> bool;
    /// The server recalls a grant. An unknown one (its `Acquire` was interrupted) must be released
    /// immediately.
    fn recall(&self, recall: v1::Recall);
    /// The server revoked a grant.
    fn revoked(&self, revoked: v1::Revoked);
    /// A grant or the record locks of an inode were lost while the session was disconnected.
    fn lost(&self, lost: v1::Lost);
    /// Programs have lost exclusive locks, so their unsaved data must not be committed.
    fn holders_stopped(&self) {}
    /// The server does not have these content versions.
    fn versions_lost(&self, _lost: &RangeSet) {}
    /// The limits of a quota have changed.
    fn quotas_changed(&self) {}
    /// There is a new session: nothing of the old one is held, unsaved work must be rescued.
    fn session_replaced(&self);
    /// The session lease expired: all cached state may be stale until the gate reopens.
    fn lapsed(&self);
    /// All callback promises are dropped and the gate is open: after [`lapsed`](Self::lapsed), in
    /// the same or a new session, after a server restart, or at the server's request.
    fn resumed(&self);
    /// The state to reclaim from a restarted name server.
    fn reclaim_state(&self) -> ReclaimState {
        self.restate()
    }
    /// Implements [`reclaim_state`](Self::reclaim_state), under its name in release aa3fa6a.
    fn restate(&self) -> ReclaimState;
    /// The name server has restarted. Returns the tokens to reclaim; the others are dropped.
    fn reclaim_tokens(&self) -> Vec<v1::ReclaimGrant> {
        Vec::new()
    }
    /// The last name of an inode that is not open here is gone, or about to go.
    fn removed(&self, ino: Ino);
    /// Starts sending a deferred create. The task ends when the server has accepted or refused it.
    fn send_create(&self, ino: Ino) -> JoinHandle<Result<()>> {
        self.tell(ino)
    }
    /// Implements [`send_create`](Self::send_create), under its name in release aa3fa6a.
    fn tell(&self, ino: Ino) -> JoinHandle<Result<()>>;
    /// Like [`send_create`](Self::send_create), on this thread and over the direct connection.
    fn send_create_now(&self, ino: Ino) {
        self.send_create(ino);
    }
    /// Commits all unsaved work and releases all grants at shutdown.
    fn shutdown(&self) -> BoxFuture<'_, ()>;
}
