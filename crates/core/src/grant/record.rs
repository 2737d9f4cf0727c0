//! The grant record, its conflict rules and its state.

use crate::range::{Range, RangeSet};
use crate::{BootTime, Fence, GrantId, Ino, SessionId};

/// What a grant allows its session to do with the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Read, together with other readers.
    Read,
    /// Read and write, exclusively.
    Write,
}

/// A recorded access right: a lease, or a token, which can be recalled and returned in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Its number.
    pub id: GrantId,
    /// The holder.
    pub session: SessionId,
    /// The file.
    pub ino: Ino,
    /// The access mode.
    pub mode: Mode,
    /// The byte range; never empty.
    pub range: Range,
    /// Sent with every commit; larger than the fence of every earlier grant.
    pub fence: Fence,
    /// The grant is not revoked from a live session before this time (server clock).
    pub min_until: BootTime,
    /// The holder has declared that it appends or, for a token, that it buffers writes.
    pub append: bool,
    /// A short-lived grant that the name server took for itself; the session is unaware of it.
    pub passing: bool,
    /// It is a token. `range` then encloses the parts that the holder has not returned.
    pub token: bool,
}

/// One of the two caches of a session: that of its leases, or that of its tokens.
///
/// Grants of one owner never conflict, because the client orders its own threads (PROTOCOL 9.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) session: SessionId,
    pub(super) token: bool,
}

impl Grant {
    pub(super) fn owner(&self) -> Owner {
        Owner { session: self.session, token: self.token }
    }

    /// Whether it allows its holder `mode` on all of `range`.
    pub(super) fn allows(&self, mode: Mode, range: Range) -> bool {
        self.mode >= mode && self.range.covers(range)
    }
}

/// The bytes of a token.
#[derive(Debug, Default)]
pub(super) struct TokenRanges {
    /// The bytes that exclude other owners.
    pub(super) held: RangeSet,
    /// The held bytes for which a recall was sent.
    pub(super) recalled: RangeSet,
    /// The held bytes that were returned while a commit was in flight (K8).
    pub(super) returned: RangeSet,
}

impl TokenRanges {
    pub(super) fn of(range: Range) -> TokenRanges {
        let mut parts = TokenRanges::default();
        parts.held.insert(range);
        parts
    }

    /// The smallest range that encloses the held bytes.
    pub(super) fn hull(&self) -> Option<Range> {
        Some(Range::new(self.held.iter().next()?.start, self.held.iter().last()?.end))
    }
}

/// The state of a grant. It excludes conflicting grants in every state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Not recalled.
    Held,
    /// The holder was asked to release it.
    Recalling {
        /// When it is revoked unless the holder makes progress; never after `hard`.
        soft: BootTime,
        /// When it is revoked regardless of progress.
        hard: BootTime,
        /// Bytes flushed under this recall, as last reported.
        flushed: u64,
    },
    /// Being revoked. It ends when its loss is durable.
    Revoking,
}

impl State {
    /// The state in one word, as shown to operators.
    pub fn name(self) -> &'static str {
        match self {
            State::Held => "held",
            State::Recalling { .. } => "recalling",
            State::Revoking => "revoking",
        }
    }
}

/// A grant as shown to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantInfo {
    /// The grant.
    pub grant: Grant,
    /// Its state.
    pub state: State,
    /// Requests waiting for its inode.
    pub waiters: usize,
}
