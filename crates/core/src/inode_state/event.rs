//! The input events and output effects of the inode state machine.

use crate::id::{Fence, GrantId};
use std::time::Duration;

/// A write lease as granted by the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldLease {
    /// Number of the grant.
    pub grant: GrantId,
    /// Its fencing number.
    pub fence: Fence,
    /// Guaranteed time of possession (`G`). A handle without a write for this long is idle.
    pub hold: Duration,
}

/// An input to the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A handle that may write was opened.
    WriterOpened,
    /// Such a handle was closed.
    WriterClosed,
    /// A writer needs the lease, and none is held.
    Wanted,
    /// The server gave the lease.
    Granted(HeldLease),
    /// The server refused the lease, or no writer waits for it any longer.
    Refused,
    /// A handle that is about to write was opened under the existing lease.
    Reused,
    /// Bytes were staged under the lease.
    Wrote,
    /// A commit succeeded.
    Committed {
        /// Nothing is unsaved.
        clean: bool,
    },
    /// A commit failed because the server is out of space.
    NoRoom,
    /// A writer is open but has no work in progress: it released its record lock, or has not
    /// written since it was opened.
    Rested,
    /// The lease was released.
    Returned,
    /// The server recalls the grant. A holder with work in progress may keep it for `hold`.
    Recall {
        /// The grant.
        grant: GrantId,
        /// Its fencing number.
        fence: Fence,
        /// Guaranteed time left.
        hold: Duration,
    },
    /// The grant with this fence was revoked (by a push, a reported loss or a fenced commit).
    Revoked(Fence),
    /// All grants are gone with their session; unsaved bytes need a rescue.
    SessionGone,
    /// The rescue of the unsaved bytes succeeded.
    Rescued(HeldLease),
    /// The rescue was refused.
    RescueRefused,
    /// The server has a newer version than ours.
    Moved,
    /// Time passed.
    Tick,
}

/// The action that the caller must take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Ask the server for the lease.
    Request,
    /// Wait for writes in progress, commit unsaved data and release the lease; then `Returned`.
    Return,
    /// Tell the server that this grant is not held.
    Disown(GrantId, Fence),
    /// Tell the server that this recalled grant belongs to a file that is still open.
    Keep(GrantId),
    /// Commit what is unsaved.
    Commit,
    /// Put the unsaved bytes into the recovery area and fail the handles that wrote them.
    SaveAside,
    /// Request the lease with this fence again on the same base version, retrying until the server
    /// replies; then `Rescued` or `RescueRefused`.
    Rescue(Fence),
    /// Move to the newest version.
    Advance,
}
