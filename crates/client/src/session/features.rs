//! The optional features that the server has announced.

use super::Session;
use dfs_proto::v1::Attached;

/// See the methods of [`Session`] below. None is assumed before the first `Attached`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerFeatures {
    ordered_calls: bool,
    made_directories: bool,
    calls_in_turn: bool,
    tokens: bool,
}

impl ServerFeatures {
    pub(super) fn of(attached: &Attached) -> ServerFeatures {
        let Attached { ordered_calls, made_directories, calls_in_turn, tokens, .. } = *attached;
        ServerFeatures { ordered_calls, made_directories, calls_in_turn, tokens }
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

    /// Whether the server can order a call after all earlier ones.
    pub fn calls_in_turn(&self) -> bool {
        self.state().features.calls_in_turn
    }

    /// Whether the server grants byte-range tokens.
    pub fn has_tokens(&self) -> bool {
        self.state().features.tokens
    }
}
