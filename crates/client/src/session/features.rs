//! The optional features that the server has announced.

use super::Session;
use dfs_core::limits::PROMISES_PER_SESSION;

impl Session {
    /// Whether the server can order a call after another one (`OneCall.after`).
    pub fn ordered_calls(&self) -> bool {
        self.state().attached.ordered_calls
    }

    /// Whether the server accepts symbolic links with client-chosen inode numbers.
    pub(crate) fn accepts_symlink_inodes(&self) -> bool {
        self.state().attached.made_symlinks
    }

    /// Whether the server can order a call after all earlier ones.
    pub fn calls_in_turn(&self) -> bool {
        self.state().attached.calls_in_turn
    }

    /// Whether the server skips a call whose predecessor it has refused (`OneCall.depends_from`).
    pub(crate) fn dependent_calls(&self) -> bool {
        self.state().attached.dependent_calls
    }

    /// The start of the name server to which the session was last attached.
    pub(crate) fn leader_epoch(&self) -> u32 {
        self.state().leader_epoch
    }

    /// The session's latest lapse, as the server counts it.
    pub(crate) fn last_lapse(&self) -> u64 {
        self.state().attached.last_lapse
    }

    /// Whether the server releases several leases in one call (`ReleaseReq.more`).
    pub fn batched_releases(&self) -> bool {
        self.state().attached.batched_releases
    }

    /// Whether the server delegates inodes on request, and accepts early changes of files.
    pub fn delegates(&self) -> bool {
        self.state().attached.delegates
    }

    /// Whether the server can list a directory without recalling delegations.
    pub(crate) fn prefetches(&self) -> bool {
        self.state().attached.prefetches
    }

    /// Whether the server turns the inline data of a commit into objects on request.
    pub(crate) fn packs_commits(&self) -> bool {
        self.state().attached.packs_commits
    }

    /// Whether the server lets a new daemon continue a session.
    pub(crate) fn allows_takeover(&self) -> bool {
        self.state().attached.takeovers
    }

    /// Whether the server protects the names in unfinished directories after a lapse.
    pub(crate) fn keeps_unfinished(&self) -> bool {
        self.state().attached.keeps_unfinished
    }

    /// The most callback promises that the server gives this session.
    pub(crate) fn promises_max(&self) -> usize {
        match self.state().attached.promises_max {
            0 => PROMISES_PER_SESSION,
            budget => usize::try_from(budget).unwrap_or(usize::MAX),
        }
    }

    /// Whether the server grants byte-range tokens.
    pub fn has_tokens(&self) -> bool {
        self.state().attached.tokens
    }
}
