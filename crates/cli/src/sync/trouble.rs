//! The reasons why a path could not be synchronized, and how each is handled.

use super::place::is_absent;
use crate::failure::Failure;
use dfs_core::{Code, FsError};
use std::io;
use std::time::Duration;

/// The reason why a step failed.
#[derive(Debug)]
pub enum Trouble {
    /// The path changed after the decision, so it must be examined again.
    Changed,
    /// Retry after this delay.
    Wait(Duration),
    /// An ancestor is not a directory on the other side, and must be synchronized first.
    Blocked,
    /// A directory that is to be removed still has entries, which are decided first.
    NotEmpty,
    /// The server does not answer.
    Away,
    /// This path cannot be synced.
    Refused(Why),
    /// The run must end, so that the next one validates the journal again.
    Restart(Cause),
    /// The sync cannot continue.
    Fatal(Failure),
}

/// The change that ends a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A rule file has changed.
    Rules,
    /// The work directory was deleted or replaced.
    WorkDirectory,
    /// Something was mounted or unmounted inside the directory.
    Mounts,
    /// The server was restarted.
    Server,
}

impl Trouble {
    /// The error for a caller that cannot try again.
    pub fn into_failure(self, subject: impl std::fmt::Display) -> Failure {
        match self {
            Trouble::Fatal(failure) => failure,
            Trouble::Refused(why) => why.about(subject.to_string().as_bytes()),
            Trouble::Away | Trouble::Wait(_) => Failure::line("the server does not answer"),
            _ => Failure::new(subject, "it was changed concurrently").hint("try again"),
        }
    }
}

/// The origin of a refusal.
#[derive(Debug)]
pub enum Why {
    /// The server.
    Server(FsError),
    /// This machine.
    System(io::Error),
    /// A rule of sync itself.
    Rule(&'static str),
}

impl Why {
    /// Builds the error message for a path.
    pub fn about(&self, path: &[u8]) -> Failure {
        let path = crate::text::safe(if path.is_empty() { b"." } else { path });
        match self {
            Why::Server(error) => Failure::of_server(path, error),
            Why::System(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                Failure::new(path, "skipped: it is on another mount")
            }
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

/// Errors of the journal and of the preparation end the process.
impl From<Failure> for Trouble {
    fn from(failure: Failure) -> Trouble {
        Trouble::Fatal(failure)
    }
}
