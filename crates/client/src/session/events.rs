//! The interface through which a session notifies its client.

use dfs_core::range::RangeSet;
use dfs_core::{BootTime, Ino};
use dfs_proto::v1;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// Handlers for session events. Called without locks, mostly on the control thread; they must not
/// block.
pub trait Events: Send + Sync {
    /// Applies invalidation `number` and acknowledges it through the outbox.
    fn inval(self: Arc<Self>, number: u64, push: v1::Inval);
    /// Like `inval`, for all promises up to `seq`. `None` includes those in flight.
    fn drop_all(&self, number: u64, seq: Option<u64>);
    /// Like `inval`, for a request to release some promises.
    fn trim(&self, number: u64, push: v1::Trim);
    /// A grant is recalled.
    fn recall(&self, recall: v1::Recall);
    /// A grant is revoked.
    fn revoked(&self, revoked: v1::Revoked);
    /// A grant or lock was lost while the session was disconnected.
    fn lost(&self, lost: v1::Lost);
    /// The lease or the session has expired, so nothing cached may be used. The kernel's caches may
    /// have been stale since `since`.
    fn lapsed(&self, since: BootTime);
    /// The kernel's caches may be stale since `since` although the lease is valid, because the
    /// process or machine was suspended, or the account's groups have changed.
    fn stopped(&self, since: BootTime);
    /// The lease is live after `lapsed` or `restarted`.
    fn resumed(&self);
    /// The name server restarted, which voids all promises. Returns the state to reclaim.
    fn restarted(&self) -> v1::ReclaimReq;
    /// Starts what must end before a reclaim does, because other clients can then change files.
    fn before_reclaim_ends(&self) -> Option<JoinHandle<()>> {
        None
    }
    /// The session is a new one: nothing of the old one is held any more.
    fn replaced(&self);
    /// The server confirmed the release of these promises (inodes, directories).
    fn heard(&self, attrs: &[Ino], dirs: &[Ino]);
    /// The limits of a quota have changed.
    fn quotas_changed(&self) {}
    /// What to keep of a killed daemon's session, until [`attached`](Events::attached) is called.
    fn takeover(&self) -> Option<v1::Takeover> {
        None
    }
    /// The open files and directories.
    fn open_inodes(&self) -> Vec<Ino> {
        Vec::new()
    }
    /// A recent number of entries in the recovery area. Renewals wait for it, so it does no I/O.
    fn recovery_count(&self) -> u32 {
        0
    }
    /// The directories in which exclusive creations may return early, or are unconfirmed.
    fn unfinished_directories(&self) -> Vec<Ino> {
        Vec::new()
    }
    /// The server does not have these content versions.
    fn versions_lost(&self, _lost: &RangeSet) {}
    /// The server has accepted a control stream.
    fn attached(&self) {}
    /// The control thread's periodic tick, for housekeeping.
    fn beat(&self);
    /// Notified when a [`beat`](Events::beat) is needed before its time.
    fn early_beat(&self) -> Arc<Notify> {
        Arc::default()
    }
}
