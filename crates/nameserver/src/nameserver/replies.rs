//! Retry errors and size accounting that the replies of all components share.

use dfs_core::{Code, FsError};
use prost::Message;

/// Maximum rereads of changing state before the caller is asked to retry.
pub const REREADS: usize = 16;

/// The error for state that changed during every reread.
pub fn busy(what: &str) -> FsError {
    let after = std::time::Duration::from_millis(2);
    FsError::new(Code::Retry(after), format!("the {what} keeps changing"))
}

/// The error for a request that a shutdown has interrupted.
pub fn stopping() -> FsError {
    FsError::new(Code::Retry(std::time::Duration::from_millis(100)), "the server is stopping")
}

/// The bytes that an entry adds to a reply.
pub fn wire_size(entry: &impl Message) -> usize {
    prost::encoding::message::encoded_len(1, entry)
}

/// The error for a change below a `.snapshots` directory.
pub fn read_only() -> FsError {
    FsError::new(Code::ReadOnly, "snapshots and earlier times are read-only")
}
