//! Error codes.

use std::time::Duration;

/// The kind of an error. Programs act on the code; the message is for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)] // `errno.rs` states each meaning by its errno.
pub enum Code {
    // Results of the file system.
    NotPermitted,
    NotFound,
    Interrupted,
    Io,
    NoDevice,
    ArgumentsTooLong,
    BadHandle,
    WouldBlock,
    NoMemory,
    AccessDenied,
    Busy,
    Exists,
    CrossDevice,
    NotDirectory,
    IsDirectory,
    Invalid,
    TooManyOpen,
    TextBusy,
    FileTooBig,
    NoSpace,
    ReadOnly,
    TooManyLinks,
    OutOfRange,
    Deadlock,
    NameTooLong,
    NoLocks,
    NotEmpty,
    Loop,
    NoData,
    Overflow,
    NotSupported,
    Stale,
    QuotaExceeded,
    NotConnected,
    TimedOut,
    /// An errno without a variant of its own, preserved as the peer sent it.
    Other(i32),
    // Results of the protocol (PROTOCOL appendix A).
    /// Establish a new session; repeat reads only.
    SessionExpired,
    /// Repeat the same operation number after this time.
    Grace(Duration),
    /// Repeat the same operation number after this time.
    Retry(Duration),
    /// Another server, named in the message, is the leader: give up
    /// (docs/internals/design/leases-and-sessions.md).
    NotLeader,
    /// A newer leader exists: treat the peer as unavailable.
    StaleLeader,
    /// The grant is gone: unsaved bytes go to the recovery area.
    Fenced,
    /// Take a newer version number and repeat.
    StaleVersion,
    /// The transaction condition with this zero-based index does not hold.
    TxnConflict(u32),
    /// The store at this zero-based position in the chain failed to store a replica: use others.
    NoCopy(u32),
    /// The data that was read is corrupt.
    BadChecksum,
    /// The peers have no protocol version in common: give up with a clear message.
    TooOld,
    /// The peer did not answer: repeat the same operation number until the gate rules apply.
    Unavailable,
}

impl Code {
    /// Whether a client repeats the operation under the same number (PROTOCOL appendix A).
    pub fn is_repeated(self) -> bool {
        matches!(self, Code::Grace(_) | Code::Retry(_) | Code::Unavailable | Code::StaleLeader)
    }

    /// Translates a failure of the store at position `place` into the result for the whole chain.
    pub fn in_chain(self, place: u32) -> Code {
        match self {
            Code::Unavailable | Code::NoSpace | Code::Io => Code::NoCopy(place),
            Code::NoCopy(further) => Code::NoCopy(place + further),
            _ => self,
        }
    }
}
