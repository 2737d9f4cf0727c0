//! The one error type of dfs.

use crate::code::Code;
use std::fmt;

/// Shorthand for results that fail with [`FsError`].
pub type Result<T, E = FsError> = std::result::Result<T, E>;

/// A failure: a code to act on and a message to read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct FsError {
    /// The kind of error.
    pub code: Code,
    /// Names the operation and the object, in lower case.
    pub message: String,
}

impl fmt::Display for FsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.message.is_empty() {
            return write!(f, "{}", crate::errno::text(self.code));
        }
        write!(f, "{} ({})", self.message, crate::errno::text(self.code))
    }
}

impl FsError {
    /// A failure with a message.
    pub fn new(code: Code, message: impl Into<String>) -> FsError {
        FsError { code, message: message.into() }
    }

    /// The Linux errno a program gets for it.
    pub fn errno(&self) -> i32 {
        crate::errno::of(self.code)
    }
}

impl From<Code> for FsError {
    fn from(code: Code) -> FsError {
        FsError::new(code, "")
    }
}
