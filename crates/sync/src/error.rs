//! The reasons why a path could not be synchronized, and how each is handled.

use crate::local::fs::is_absent;
use dfs_core::{Code, FsError};
use dfs_paths::failure::Failure;
use std::io;
use std::time::Duration;

/// The reason why a step failed.
#[derive(Debug)]
pub enum StepError {
    /// The path changed after the decision, so it must be examined again.
    Changed,
    /// Retry after this delay.
    Wait(Duration),
    /// An ancestor is not a directory on the other side, and must be synchronized first.
    Blocked,
    /// A directory that is to be removed still has entries, which are decided first.
    NotEmpty,
    /// The server does not answer.
    Unreachable,
    /// This path cannot be synced.
    Refused(Refusal),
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

impl StepError {
    /// The error for a caller that cannot try again.
    pub fn into_failure(self, subject: impl std::fmt::Display) -> Failure {
        match self {
            StepError::Fatal(failure) => failure,
            StepError::Refused(why) => why.to_failure(subject.to_string().as_bytes()),
            StepError::Unreachable | StepError::Wait(_) => {
                Failure::line("the server does not answer")
            }
            _ => Failure::new(subject, "it was changed concurrently").hint("try again"),
        }
    }
}

/// The origin of a refusal.
#[derive(Debug)]
pub enum Refusal {
    /// The server.
    Server(FsError),
    /// This machine.
    System(io::Error),
    /// A rule of sync itself.
    Rule(&'static str),
}

impl Refusal {
    /// Builds the error message for a path.
    pub fn to_failure(&self, path: &[u8]) -> Failure {
        let path = dfs_paths::text::safe(if path.is_empty() { b"." } else { path });
        match self {
            Refusal::Server(error) => Failure::of_server(path, error),
            Refusal::System(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                Failure::new(path, "skipped: it is on another mount")
            }
            Refusal::System(error) => Failure::of_system(path, error),
            Refusal::Rule(why) => Failure::new(path, why),
        }
    }
}

impl From<FsError> for StepError {
    fn from(error: FsError) -> StepError {
        match error.code {
            Code::Unavailable | Code::SessionExpired | Code::NotConnected | Code::TimedOut => {
                StepError::Unreachable
            }
            Code::Grace(pause) | Code::Retry(pause) => StepError::Wait(pause),
            Code::StaleVersion
            | Code::Exists
            | Code::NotFound
            | Code::NotDirectory
            | Code::IsDirectory
            | Code::NotEmpty
            | Code::Stale
            | Code::BadChecksum => StepError::Changed,
            _ => StepError::Refused(Refusal::Server(error)),
        }
    }
}

impl From<io::Error> for StepError {
    fn from(error: io::Error) -> StepError {
        match is_absent(&error) || error.kind() == io::ErrorKind::AlreadyExists {
            true => StepError::Changed,
            false => StepError::Refused(Refusal::System(error)),
        }
    }
}

/// Errors of the journal and of the preparation end the process.
impl From<Failure> for StepError {
    fn from(failure: Failure) -> StepError {
        StepError::Fatal(failure)
    }
}
