//! Why a path could not be brought in step, and what follows from that.

use super::place::is_absent;
use crate::failure::Failure;
use dfs_core::{Code, FsError};
use std::io;
use std::time::Duration;

/// What came between.
#[derive(Debug)]
pub enum Trouble {
    /// Something has changed since it was decided: decide again.
    Changed,
    /// It is not the time yet.
    Wait(Duration),
    /// On the other side something else is in the place of its directory, which is decided first.
    Blocked,
    /// A directory that is to be removed still has entries, which are decided first.
    NotEmpty,
    /// The server does not answer.
    Away,
    /// This path cannot be synced.
    Refused(Why),
    /// Nothing can be.
    Fatal(Failure),
}

/// Who refused.
#[derive(Debug)]
pub enum Why {
    /// The server.
    Server(FsError),
    /// This machine.
    System(io::Error),
    /// We.
    Rule(&'static str),
}

impl Why {
    /// For people.
    pub fn about(&self, path: &[u8]) -> Failure {
        let path = crate::text::safe(path);
        match self {
            Why::Server(error) => Failure::of_server(path, error),
            Why::System(error) => Failure::of_system(path, error),
            Why::Rule(why) => Failure::new(path, why),
        }
    }
}

impl From<FsError> for Trouble {
    fn from(error: FsError) -> Trouble {
        match error.code {
            Code::Unavailable | Code::SessionExpired | Code::NotConnected | Code::TimedOut => {
                Trouble::Away
            }
            Code::Grace(pause) | Code::Retry(pause) => Trouble::Wait(pause),
            Code::StaleVersion
            | Code::Exists
            | Code::NotFound
            | Code::NotDirectory
            | Code::IsDirectory
            | Code::NotEmpty
            | Code::Stale
            | Code::BadChecksum => Trouble::Changed,
            _ => Trouble::Refused(Why::Server(error)),
        }
    }
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Trouble {
        match is_absent(&error) || error.kind() == io::ErrorKind::AlreadyExists {
            true => Trouble::Changed,
            false => Trouble::Refused(Why::System(error)),
        }
    }
}

/// Only the journal fails so.
impl From<Failure> for Trouble {
    fn from(failure: Failure) -> Trouble {
        Trouble::Fatal(failure)
    }
}
