//! The input events and output effects of the grant table.

use std::time::Duration;

use super::record::{Grant, Mode, Owner};
use crate::range::Range;
use crate::{BootTime, Fence, FsError, GrantId, Ino, RequestId, SessionId};

/// A request for a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// A unique request ID.
    pub req: RequestId,
    /// The requesting session, which must be active.
    pub session: SessionId,
    /// The file.
    pub ino: Ino,
    /// What it must allow.
    pub mode: Mode,
    /// The bytes it must cover; not empty.
    pub required: Range,
    /// The bytes it may cover if they are free; covers `required`.
    pub desired: Range,
    /// Refuse instead of waiting, and recall nothing.
    pub nonblock: bool,
    /// When waiting ends in `Busy` (server clock).
    pub deadline: BootTime,
    /// Guaranteed time of possession, counted from the grant.
    pub min_hold: Duration,
    /// The file is going to be appended to.
    pub append: bool,
    /// The name server requests the grant for its own use, on behalf of the session.
    pub passing: bool,
    /// A token instead of a lease. Every request gets a new one.
    pub token: bool,
}

impl Request {
    pub(super) fn owner(&self) -> Owner {
        Owner { session: self.session, token: self.token }
    }
}

/// A request to regain a lost write grant, after the shell has verified that the file data is
/// unchanged. It never waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rescue {
    /// A unique request ID.
    pub req: RequestId,
    /// The requesting session, which must be active.
    pub session: SessionId,
    /// The file.
    pub ino: Ino,
    /// The bytes; not empty.
    pub range: Range,
    /// Fence of the lost grant.
    pub old_fence: Fence,
    /// Guaranteed time of possession, counted from the grant.
    pub min_hold: Duration,
}

/// A grant that a session held before the server restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reclaim {
    /// The holder.
    pub session: SessionId,
    /// The file.
    pub ino: Ino,
    /// The grant's number.
    pub id: GrantId,
    /// Its fence; the shell has found no loss of it in the journal.
    pub fence: Fence,
    /// The access mode.
    pub mode: Mode,
    /// The byte range; not empty.
    pub range: Range,
    /// Guaranteed time of possession from now. Nonzero for a new grant whose ID was preallocated
    /// (`docs/internals/design/delegated-directories.md`).
    pub min_hold: Duration,
}

/// An input to the grant table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A session asks for a grant (K1 to K4, K15).
    Request(Request),
    /// The caller of a waiting request went away or was interrupted (K14).
    Cancel {
        /// The request.
        req: RequestId,
    },
    /// The holder releases a grant (K8, K9).
    Release {
        /// The holder.
        session: SessionId,
        /// The file.
        ino: Ino,
        /// The grant.
        id: GrantId,
        /// Its fence as the holder knows it.
        fence: Fence,
    },
    /// The holder returns a part of a token. The token ends with its last part.
    Return {
        /// The holder.
        session: SessionId,
        /// The file.
        ino: Ino,
        /// The token.
        id: GrantId,
        /// The bytes; those that the token does not cover are ignored.
        range: Range,
    },
    /// A recalled holder reports what it has flushed (K7).
    Progress {
        /// The holder.
        session: SessionId,
        /// The grant.
        id: GrantId,
        /// Bytes flushed so far under this recall.
        bytes: u64,
    },
    /// The server starts or finishes a commit under the grant, or the reply that delivers it (K7).
    Commits {
        /// The holder.
        session: SessionId,
        /// The grant.
        id: GrantId,
        /// True at the start, false at the end.
        begins: bool,
    },
    /// The loss ordered by `JournalLost` is durable (K11).
    LostDurable {
        /// The file.
        ino: Ino,
        /// The grant.
        id: GrantId,
    },
    /// A session's lease ran out (K12).
    Lapsed {
        /// The session.
        session: SessionId,
    },
    /// A session that lapsed is active again.
    Back {
        /// The session.
        session: SessionId,
    },
    /// A session is over, and the journal shows it closed or will before `LostDurable` (K13).
    Gone {
        /// The session.
        session: SessionId,
    },
    /// A session reclaims a grant during the grace period (K17).
    Reclaim(Reclaim),
    /// A session reclaims one part of a token during the grace period.
    ReclaimToken(Reclaim),
    /// A session asks for a grant it lost (K18).
    Rescue(Rescue),
    /// Time has passed (K10, K14).
    Tick,
}

/// What the shell must do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Answer a request with a grant.
    Granted {
        /// The request.
        req: RequestId,
        /// The grant.
        grant: Grant,
        /// False if the session already held it.
        fresh: bool,
    },
    /// Answer a request with a failure: `WouldBlock`, `Busy`, `Interrupted`, `Deadlock`, `Fenced`,
    /// or `SessionExpired` if its session lapsed or ended while it waited.
    Denied {
        /// The request.
        req: RequestId,
        /// Why.
        error: FsError,
    },
    /// Answer a reclaim: the grant is in force again.
    Reclaimed {
        /// The grant.
        grant: Grant,
    },
    /// Answer a release or reclaim: there is no such grant any more. Nothing was changed. A refused
    /// reclaim is also a loss of the session (S12).
    Fenced {
        /// The session.
        session: SessionId,
        /// The file.
        ino: Ino,
        /// The grant.
        id: GrantId,
        /// The fence the session named.
        fence: Fence,
    },
    /// Ask the holder to release the grant. It releases an idle grant immediately, and a busy one
    /// when the last writer closes, at the latest after `hold`.
    Recall {
        /// The holder.
        session: SessionId,
        /// The file.
        ino: Ino,
        /// The grant.
        id: GrantId,
        /// Its fence.
        fence: Fence,
        /// Guaranteed time that is left.
        hold: Duration,
    },
    /// Ask the holder to return a part of a token.
    RecallPart {
        /// The token.
        grant: Grant,
        /// The bytes that a waiting request needs.
        range: Range,
    },
    /// Record the loss with the session (`session::Event::Conflict`); when the outcome is durable,
    /// answer with `LostDurable`. Until then nobody gets these bytes.
    JournalLost {
        /// The holder.
        session: SessionId,
        /// The file.
        ino: Ino,
        /// The grant.
        id: GrantId,
        /// Its fence.
        fence: Fence,
    },
    /// Notify the holder that the grant was revoked.
    Revoked {
        /// The holder.
        session: SessionId,
        /// The file.
        ino: Ino,
        /// The grant.
        id: GrantId,
        /// Its fence.
        fence: Fence,
    },
    /// The grant ended without revocation: it was released, replaced by a stronger grant of its
    /// session, or was a read grant of an ended session. Also acknowledges a release.
    Dropped {
        /// The holder.
        session: SessionId,
        /// The file.
        ino: Ino,
        /// The grant.
        id: GrantId,
        /// Its fence.
        fence: Fence,
    },
}
