//! The optional features that the server has announced.

use super::Session;
use dfs_proto::v1::Attached;

/// See the methods of [`Session`] below. None is assumed before the first `Attached`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerFeatures {
    ordered_calls: bool,
    made_directories: bool,
    accepts_symlink_inodes: bool,
    calls_in_turn: bool,
    dependent_calls: bool,
    batched_releases: bool,
    tokens: bool,
    delegates: bool,
    pub(super) defers_squashed: bool,
    prefetches: bool,
    packs_commits: bool,
    last_lapse: u64,
}

impl ServerFeatures {
    pub(super) fn of(attached: &Attached) -> ServerFeatures {
        ServerFeatures {
            ordered_calls: attached.ordered_calls,
            made_directories: attached.made_directories,
            accepts_symlink_inodes: attached.made_symlinks,
            calls_in_turn: attached.calls_in_turn,
            dependent_calls: attached.dependent_calls,
            batched_releases: attached.batched_releases,
            tokens: attached.tokens,
            delegates: attached.delegates,
            defers_squashed: attached.defers_squashed,
            prefetches: attached.prefetches,
            packs_commits: attached.packs_commits,
            last_lapse: attached.last_lapse,
        }
    }
}

impl Session {
    /// Whether the server can order a call after another one (`OneCall.after`).
    pub fn ordered_calls(&self) -> bool {
        self.state().features.ordered_calls
    }

    /// Whether the server accepts directories with client-chosen inode numbers.
    pub fn made_directories(&self) -> bool {
        self.state().features.made_directories
    }

    /// Whether the server accepts symbolic links with client-chosen inode numbers.
    pub(crate) fn accepts_symlink_inodes(&self) -> bool {
        self.state().features.accepts_symlink_inodes
    }

    /// Whether the server can order a call after all earlier ones.
    pub fn calls_in_turn(&self) -> bool {
        self.state().features.calls_in_turn
    }

    /// Whether the server skips a call whose predecessor it has refused (`OneCall.depends_from`).
    pub(crate) fn dependent_calls(&self) -> bool {
        self.state().features.dependent_calls
    }

    /// The session's latest lapse, as the server counts it.
    pub(crate) fn last_lapse(&self) -> u64 {
        self.state().features.last_lapse
    }

    /// Whether the server releases several leases in one call (`ReleaseReq.more`).
    pub fn batched_releases(&self) -> bool {
        self.state().features.batched_releases
    }

    /// Whether the server delegates inodes on request, and accepts early changes of files.
    pub fn delegates(&self) -> bool {
        self.state().features.delegates
    }

    /// Whether the server can list a directory without recalling delegations.
    pub(crate) fn prefetches(&self) -> bool {
        self.state().features.prefetches
    }

    /// Whether the server turns the inline data of a commit into objects on request.
    pub(crate) fn packs_commits(&self) -> bool {
        self.state().features.packs_commits
    }

    /// Whether the server grants byte-range tokens.
    pub fn has_tokens(&self) -> bool {
        self.state().features.tokens
    }
}
