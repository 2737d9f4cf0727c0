//! What goes into the machine and what comes out.

use crate::id::{Fence, GrantId};
use std::time::Duration;

/// A write lease as the server gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// Number of the grant.
    pub grant: GrantId,
    /// Its fencing number.
    pub fence: Fence,
    /// Guaranteed time of possession (`G`); a handle without a write for so long is idle.
    pub hold: Duration,
}

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A handle that may write was opened.
    WriterOpened,
    /// Such a handle was closed.
    WriterClosed,
    /// Somebody wants to write and no lease is held.
    Wanted,
    /// The server gave the lease.
    Granted(Held),
    /// It refused, or nobody waits for it any more.
    Refused,
    /// A handle that is about to write was opened under the lease that is here.
    Reused,
    /// Bytes were staged under the lease.
    Wrote,
    /// A commit ended well; `clean` unless bytes were staged meanwhile.
    Committed {
        /// Nothing is unsaved.
        clean: bool,
    },
    /// The server had no room for what a commit brought.
    NoRoom,
    /// What the guaranteed time protects is over, though a writer is open: it gave its record lock
    /// back, or it was opened and has not written yet.
    Rested,
    /// The lease was given back.
    Returned,
    /// The server asks for the grant; a holder with work in progress may keep it for `hold`.
    Recall {
        /// The grant.
        grant: GrantId,
        /// Its fencing number.
        fence: Fence,
        /// Guaranteed time left.
        hold: Duration,
    },
    /// The grant with this fencing number was taken (pushed, lost, or a commit was fenced).
    Revoked(Fence),
    /// All grants are gone with their session; unsaved bytes need a rescue.
    SessionGone,
    /// The rescue of the unsaved bytes succeeded.
    Rescued(Held),
    /// It was refused.
    RescueRefused,
    /// The server has a newer version than ours.
    Moved,
    /// Time passed.
    Tick,
}

/// What to do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Ask the server for the lease.
    Request,
    /// Wait for writes in progress, commit what is unsaved, give the lease back; then `Returned`.
    Return,
    /// Tell the server that this grant is not held.
    Disown(GrantId, Fence),
    /// Tell the server that this recalled grant belongs to a file that is still open.
    Keep(GrantId),
    /// Commit what is unsaved.
    Commit,
    /// Put the unsaved bytes into the recovery area and fail the handles that wrote them.
    SaveAside,
    /// Ask the server to give the lease with this fencing number back on the same base, until it
    /// answers; then `Rescued` or `RescueRefused`.
    Rescue(Fence),
    /// Move to the newest version.
    Advance,
}
