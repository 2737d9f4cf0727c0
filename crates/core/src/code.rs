//! What can go wrong, as callers tell it apart.

use std::time::Duration;

/// What went wrong. Callers act on the code; people read the message.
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
    /// An errno this program has no name for, kept as the peer sent it.
    Other(i32),
    // Results of the protocol (PROTOCOL appendix A).
    /// Establish a new session; repeat reads only.
    SessionExpired,
    /// Repeat the same operation number after this time.
    Grace(Duration),
    /// Repeat the same operation number after this time.
    Retry(Duration),
    /// Another server leads, the message names it: give up (docs/design/leases-and-sessions.md).
    NotLeader,
    /// A newer server leads: as if the peer did not answer.
    StaleLeader,
    /// The grant is gone: unsaved bytes go to the recovery area.
    Fenced,
    /// Take a newer version number and repeat.
    StaleVersion,
    /// A condition of a transaction does not hold: which one, from 0.
    TxnConflict(u32),
    /// The store at this place of a chain, from 0, keeps no copy: write to others.
    NoCopy(u32),
    /// What was read is damaged.
    BadChecksum,
    /// The peers have no protocol version in common: give up with a clear text.
    TooOld,
    /// The peer did not answer: repeat the same operation number until the gate rules apply.
    Unavailable,
}

impl Code {
    /// Whether a client repeats the operation under the same number (PROTOCOL appendix A).
    pub fn is_repeated(self) -> bool {
        matches!(self, Code::Grace(_) | Code::Retry(_) | Code::Unavailable | Code::StaleLeader)
    }

    /// What it means for a chain of stores that the one at this place has failed with it.
    pub fn in_chain(self, place: u32) -> Code {
        match self {
            Code::Unavailable | Code::NoSpace | Code::Io => Code::NoCopy(place),
            Code::NoCopy(further) => Code::NoCopy(place + further),
            _ => self,
        }
    }
}
