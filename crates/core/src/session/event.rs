//! The input events and output effects of the session table.

use std::time::Duration;

use super::record::{LostItem, OpenSession};
use crate::{FsError, Seq, SessionId};

/// An input to the session table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The open sessions of the journal, at the start of a name server; always the first event,
    /// also when there are none (S11).
    Load {
        /// All sessions the journal shows open, no uuid twice.
        sessions: Vec<OpenSession>,
    },
    /// A client asks for a session (S1, S2, S3).
    Establish {
        /// The mount, the same after a restart of its daemon.
        uuid: [u8; 16],
        /// Identifies this run of the daemon. A new value proves that the old daemon is gone.
        verifier: [u8; 16],
        /// Host, mount point and process of the client, for people.
        description: String,
    },
    /// A control stream was opened for a session (S3).
    Attach {
        /// The session.
        sid: SessionId,
        /// Its epoch as the client knows it.
        epoch: Seq,
    },
    /// A client asks for another term (S4, S5).
    Renew {
        /// The session.
        sid: SessionId,
        /// Its epoch as the client knows it.
        epoch: Seq,
        /// A push that has been unacknowledged for longer than `D_inval`, if any.
        overdue: Option<u64>,
    },
    /// A session has reclaimed everything that it held (S13).
    ReclaimDone {
        /// The session.
        sid: SessionId,
    },
    /// A grant or lock is being revoked: another session needs it while this one has lapsed (S7), a
    /// recall was not answered, or a reclaim was refused (S12).
    Conflict {
        /// The session that loses it.
        sid: SessionId,
        /// What it loses.
        item: LostItem,
    },
    /// The client ends its session (S9).
    Close {
        /// The session.
        sid: SessionId,
    },
    /// The server expires the session (S9). Its requests are refused from now on, but its client
    /// may serve cached data until its lease ends.
    Expire {
        /// The session.
        sid: SessionId,
        /// Why.
        reason: CloseReason,
    },
    /// Time has passed (S6, S8, S14).
    Tick,
}

/// Why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client closed it.
    Closed,
    /// A new daemon of the same mount took its place (S2).
    Replaced,
    /// It was lapsed for longer than `courtesy_max` (S8).
    AwayTooLong,
    /// It lost more than `lost_max` objects (S7).
    LostTooMuch,
    /// It had lapsed, and a new session needed its slot.
    Crowded,
    /// An administrator ended it.
    Administrator,
}

/// What the shell must do, in order. Replies are sent only after the preceding journal entries are
/// durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Journal that the session is open.
    JournalOpen {
        /// The record.
        session: OpenSession,
    },
    /// Journal that the session is closed: this fences its epoch and all its grants.
    JournalClose {
        /// The session.
        sid: SessionId,
        /// Why, for the log.
        reason: CloseReason,
    },
    /// Journal that the session lost this.
    JournalLost {
        /// The session.
        sid: SessionId,
        /// What it lost.
        item: LostItem,
    },
    /// Answer `Establish`.
    Established {
        /// The session.
        sid: SessionId,
        /// Its epoch.
        epoch: Seq,
        /// Length of its lease, which the client counts from when it sent the request; zero while
        /// it must reclaim.
        term: Duration,
        /// Whether this is the session of an earlier `Establish` of the same daemon.
        resumed: bool,
        /// Whether it must reclaim.
        reclaim: bool,
        /// What it lost so far.
        lost: Vec<LostItem>,
    },
    /// Answer `Attach`, then send the pushes again that are not acknowledged.
    Attached {
        /// The session.
        sid: SessionId,
        /// What it lost so far.
        lost: Vec<LostItem>,
        /// Whether it must reclaim.
        reclaim: bool,
    },
    /// Answer `ReclaimDone`. The session is active; the client gets its lease by `Renew`.
    Reclaimed {
        /// The session.
        sid: SessionId,
    },
    /// Answer the event with this failure; nothing was changed.
    Refused(FsError),
    /// Answer `Renew`.
    RenewAck {
        /// The session.
        sid: SessionId,
        /// Length of the lease from when the client sent the renewal; zero: no new lease.
        term: Duration,
        /// The push that must be acknowledged first.
        blocked_on: Option<u64>,
    },
    /// The session has lapsed. Journal it as absent, so that a restarted server does not wait for
    /// it. The callback manager voids its promises, and the grant table receives `Lapsed`.
    Lapsed {
        /// The session.
        sid: SessionId,
    },
    /// A lapsed session is active again. The grant table receives `Back`.
    Back {
        /// The session.
        sid: SessionId,
    },
    /// The session has ended. Remove its grants, locks, pins, holds, uploads, replies and promises.
    Gone {
        /// The session.
        sid: SessionId,
    },
    /// The grace period ended before the session finished reclaiming. Journal that it is absent and
    /// that its grants up to `floor` are lost, and drop its unreclaimed state.
    DropUnreclaimed {
        /// The session.
        sid: SessionId,
        /// See `OpenSession::floor`.
        floor: Seq,
    },
    /// Journal that an absent session is back.
    JournalReturned {
        /// The session.
        sid: SessionId,
        /// See `OpenSession::floor`.
        floor: Seq,
    },
    /// Grace is over; follows each `Load` exactly once.
    GraceEnd,
}
