//! What goes wrong, in one line, with what to do about it in a second one.

use crate::progress::Progress;
use crate::text;
use dfs_core::{Code, FsError, errno};
use std::fmt;
use std::io;
use std::path::Path;
use tokio::task::JoinError;

/// Exit code: something failed.
pub const FAILED: u8 = 1;
/// Exit code: the command line is wrong.
pub const MISUSED: u8 = 2;
/// Exit code of a program that SIGINT ended, as shells have it.
const INTERRUPTED: u8 = 130;

/// Shorthand for results that fail with [`Failure`].
pub type Result<T, E = Failure> = std::result::Result<T, E>;

/// Why a command ends early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// To be said.
    Said(Box<Said>),
    /// Everything has been said.
    Told,
    /// A command that was run has failed so, and said why.
    Ended(u8),
    /// The command line is wrong, and the help has been printed.
    Misused,
    /// Nobody reads the output any more.
    Unread,
    /// The user has had enough.
    Interrupted,
}

/// A failure in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Said {
    /// `PATH: what is wrong`, one line.
    line: String,
    /// What to do about it.
    hint: Option<String>,
    /// Whatever else is tried fails as well.
    ends_all: bool,
    /// The exit code.
    code: u8,
}

impl Said {
    /// What is wrong, without the hint.
    pub fn line(&self) -> &str {
        &self.line
    }
}

impl Failure {
    /// A failure that concerns one thing.
    pub fn new(subject: impl fmt::Display, what: impl fmt::Display) -> Failure {
        Failure::line(format!("{subject}: {what}"))
    }

    /// A failure that concerns nothing in particular.
    pub fn line(line: impl Into<String>) -> Failure {
        let said = Said { line: line.into(), hint: None, ends_all: false, code: FAILED };
        Failure::Said(Box::new(said))
    }

    /// The command line is wrong.
    pub fn usage(line: impl Into<String>) -> Failure {
        let said = Said { line: line.into(), hint: None, ends_all: true, code: MISUSED };
        Failure::Said(Box::new(said))
    }

    /// What the server said of one thing.
    pub fn of_server(subject: impl fmt::Display, error: &FsError) -> Failure {
        let failure = Failure::new(subject, explain(error));
        match error.code {
            Code::Unavailable => {
                failure.final_for_all().hint("`dfs health` says how the server is")
            }
            Code::TooOld => {
                failure.final_for_all().hint("dfs and dfs-server are of different versions")
            }
            Code::NoSpace => {
                failure.final_for_all().hint("`dfs df` shows the space, `dfs du` who has it")
            }
            Code::Grace(_) => {
                failure.hint("the server has just started: try again in some seconds")
            }
            Code::Busy | Code::WouldBlock | Code::TextBusy => {
                failure.hint("`dfs leases` shows who writes which file")
            }
            _ => failure,
        }
    }

    /// What this machine said of one thing.
    pub fn of_system(subject: impl fmt::Display, error: &io::Error) -> Failure {
        let failure = match error.raw_os_error().map(errno::code_of) {
            None | Some(Code::Other(_)) => Failure::new(subject, error),
            Some(code) => Failure::new(subject, errno::text(code)),
        };
        match error.kind() {
            io::ErrorKind::StorageFull => failure.final_for_all(),
            _ => failure,
        }
    }

    /// What this machine said of one of its files.
    pub fn of_local(path: &Path, error: &io::Error) -> Failure {
        Failure::of_system(text::shown(path), error)
    }

    /// The same with what to do about it.
    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        if let Failure::Said(said) = &mut self {
            said.hint = Some(hint.into());
        }
        self
    }

    /// The same, and all further attempts would fail like this one.
    pub fn final_for_all(mut self) -> Failure {
        if let Failure::Said(said) = &mut self {
            said.ends_all = true;
        }
        self
    }

    /// Whether to try nothing else.
    pub fn ends_all(&self) -> bool {
        !matches!(self, Failure::Said(said) if !said.ends_all)
    }

    /// What is wrong in one line, without the hint.
    pub fn brief(&self) -> &str {
        match self {
            Failure::Said(said) => said.line(),
            _ => "",
        }
    }

    /// What to write to stderr, with the last newline.
    pub fn text(&self) -> String {
        match self {
            Failure::Said(said) => match &said.hint {
                Some(hint) => format!("dfs: {}\nhint: {hint}\n", said.line),
                None => format!("dfs: {}\n", said.line),
            },
            _ => String::new(),
        }
    }

    /// What the program ends with.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Said(said) => said.code,
            Failure::Told => FAILED,
            Failure::Ended(code) => *code,
            Failure::Misused => MISUSED,
            Failure::Unread => 0,
            Failure::Interrupted => INTERRUPTED,
        }
    }
}

/// Only output fails so: everything else names its subject.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::Unread,
            _ => Failure::of_system("output", &error).final_for_all(),
        }
    }
}

/// Where the code says it all, its text; else the server's words, too.
fn explain(error: &FsError) -> String {
    let is_plain = matches!(
        error.code,
        Code::NotFound
            | Code::AccessDenied
            | Code::Exists
            | Code::NotDirectory
            | Code::IsDirectory
            | Code::NotEmpty
            | Code::NameTooLong
            | Code::NoSpace
            | Code::ReadOnly
            | Code::TooOld
            | Code::Unavailable
    );
    match is_plain {
        true => errno::text(error.code).to_owned(),
        false => text::safe(error.to_string().as_bytes()).into_owned(),
    }
}

/// What a task came to; its panic is ours.
pub fn joined<T>(ended: std::result::Result<T, JoinError>) -> T {
    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Failures of single things among many: they are said at once, and the command goes on.
pub struct Complaints {
    progress: Progress,
    any: bool,
    last_hint: Option<String>,
}

impl Complaints {
    /// None yet.
    pub fn new() -> Complaints {
        Complaints { progress: Progress::none(), any: false, last_hint: None }
    }

    /// From now on they are said without damage to this bar.
    pub fn beside(&mut self, progress: Progress) {
        self.progress = progress;
    }

    /// Says a failure, or gives it back if nothing else is worth trying.
    pub fn add(&mut self, mut failure: Failure) -> Result<()> {
        if failure.ends_all() {
            return Err(failure);
        }
        if let Failure::Said(said) = &mut failure {
            // The same advice a hundred times helps nobody.
            match said.hint == self.last_hint {
                true => said.hint = None,
                false => self.last_hint.clone_from(&said.hint),
            }
        }
        self.any = true;
        self.progress.say(&failure.text());
        Ok(())
    }

    /// As [`Complaints::add`] if something failed.
    pub fn take(&mut self, result: Result<()>) -> Result<()> {
        result.or_else(|failure| self.add(failure))
    }

    /// Fails if there was any.
    pub fn end(self) -> Result<()> {
        if self.any { Err(Failure::Told) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_one_line_with_a_hint_behind_it() {
        let error = FsError::new(Code::NotFound, "lookup of 'b' in 7");
        let failure = Failure::of_server("a/b", &error);
        assert_eq!(failure.text(), "dfs: a/b: no such file or directory\n");
        assert_eq!((failure.exit_code(), failure.ends_all()), (FAILED, false));
        let failure = Failure::of_server("a", &FsError::new(Code::Io, "cut\noff"));
        assert_eq!(failure.text(), "dfs: a: cut\\noff (input/output error)\n");
        let failure = Failure::of_server("a", &FsError::new(Code::Unavailable, "reset"));
        assert!(failure.text().starts_with("dfs: a: server does not answer\nhint: "));
        assert!(failure.ends_all());
    }

    #[test]
    fn failure_of_a_reader_that_left_is_silent() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((failure.text().as_str(), failure.exit_code()), ("", 0));
    }

    #[test]
    fn complaints_go_on_until_all_would_fail() {
        let mut complaints = Complaints::new();
        complaints.add(Failure::new("a", "b")).unwrap();
        let lost = Failure::line("gone").final_for_all();
        assert_eq!(complaints.add(lost.clone()), Err(lost));
        assert_eq!(complaints.end(), Err(Failure::Told));
        assert_eq!(Complaints::new().end(), Ok(()));
    }
}
