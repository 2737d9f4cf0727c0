//! Errors of the command: a one-line message and an optional hint.

use crate::path::TreePath;
use crate::progress::Progress;
use crate::{mounts, text};
use dfs_core::{Code, FsError, errno};
use std::fmt;
use std::io;
use std::path::Path;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinError;

/// Exit code: something failed.
pub const FAILED: u8 = 1;
/// Exit code: the command line is wrong.
pub(crate) const USAGE_ERROR: u8 = 2;
/// Exit code after SIGINT, by shell convention.
const INTERRUPTED: u8 = 130;

/// Shorthand for results that fail with [`Failure`].
pub type Result<T, E = Failure> = std::result::Result<T, E>;

/// Why a command ends early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// An error that has yet to be printed.
    Message(Box<Message>),
    /// All errors have already been printed.
    Reported,
    /// A child command failed with this exit code and printed its own error.
    Ended(u8),
    /// The command line is wrong, and the help has been printed.
    Usage,
    /// The reader of standard output has exited.
    BrokenPipe,
    /// The user interrupted the command.
    Interrupted,
}

/// An error message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// One line of the form `PATH: cause`.
    line: String,
    /// A suggested fix.
    hint: Option<String>,
    /// Whether all further operations would fail too.
    is_fatal: bool,
    /// The exit code.
    code: u8,
}

impl Failure {
    /// An error about one subject, usually a path.
    pub fn new(subject: impl fmt::Display, what: impl fmt::Display) -> Failure {
        Failure::line(format!("{subject}: {what}"))
    }

    /// An error without a subject.
    pub fn line(line: impl Into<String>) -> Failure {
        let message = Message { line: one_line(line), hint: None, is_fatal: false, code: FAILED };
        Failure::Message(Box::new(message))
    }

    /// The command line is wrong.
    pub fn usage(line: impl Into<String>) -> Failure {
        let message =
            Message { line: one_line(line), hint: None, is_fatal: true, code: USAGE_ERROR };
        Failure::Message(Box::new(message))
    }

    /// Converts a server error, adding a hint for common causes.
    pub fn of_server(subject: impl fmt::Display, error: &FsError) -> Failure {
        let subject = subject.to_string();
        let failure = Failure::new(&subject, explain(error));
        match error.code {
            Code::NotFound if subject.starts_with('/') => {
                let Some(there) = mounts::source_at(&mounts::table(), Path::new(&subject)) else {
                    return failure;
                };
                let path = TreePath::new(&there.here, b"").quoted_absolute();
                failure.hint(format!("absolute paths are those on the server: try {path}"))
            }
            Code::Unavailable => failure.fatal().hint("`dfs health` checks the server"),
            Code::TooOld => failure.fatal().hint("dfs and dfs-server have different versions"),
            Code::NoSpace => {
                let advice = "`dfs df` shows the free space, `dfs du` what uses it";
                let cause = error.message.trim_start_matches(&format!("'{subject}': "));
                failure.fatal().hint(match cause {
                    "" => advice.to_owned(),
                    _ => format!("{}; {advice}", text::safe(cause.as_bytes())),
                })
            }
            Code::QuotaExceeded => failure.hint("`dfs quota list` shows the limits"),
            Code::Grace(_) => {
                failure.hint("the server has just started: try again in a few seconds")
            }
            Code::Busy | Code::WouldBlock | Code::TextBusy => {
                failure.hint("`dfs leases` and `dfs locks` show which client holds each file")
            }
            _ => failure,
        }
    }

    /// Converts an operating system error.
    pub fn of_system(subject: impl fmt::Display, error: &io::Error) -> Failure {
        let failure = match error.raw_os_error().map(errno::code_of) {
            None | Some(Code::Other(_)) => Failure::new(subject, error),
            Some(code) => Failure::new(subject, errno::text(code)),
        };
        match error.kind() {
            io::ErrorKind::StorageFull => failure.fatal(),
            _ => failure,
        }
    }

    /// Converts an operating system error about a local path.
    pub fn of_local(path: &Path, error: &io::Error) -> Failure {
        Failure::of_system(text::shown(path), error)
    }

    /// Adds a hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        if let Failure::Message(message) = &mut self {
            message.hint = Some(one_line(hint));
        }
        self
    }

    /// Marks the error as fatal: all further operations would fail the same way.
    pub fn fatal(mut self) -> Failure {
        if let Failure::Message(message) = &mut self {
            message.is_fatal = true;
        }
        self
    }

    /// Whether the command must stop.
    pub(crate) fn is_fatal(&self) -> bool {
        !matches!(self, Failure::Message(message) if !message.is_fatal)
    }

    /// The one-line message without the hint.
    pub fn brief(&self) -> &str {
        match self {
            Failure::Message(message) => &message.line,
            _ => "",
        }
    }

    /// The text for stderr, including the final newline.
    pub fn text(&self) -> String {
        match self {
            Failure::Message(message) => match &message.hint {
                Some(hint) => format!("dfs: {}\nhint: {hint}\n", message.line),
                None => format!("dfs: {}\n", message.line),
            },
            _ => String::new(),
        }
    }

    /// The exit code of the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Message(message) => message.code,
            Failure::Reported => FAILED,
            Failure::Ended(code) => *code,
            Failure::Usage => USAGE_ERROR,
            Failure::BrokenPipe => 0,
            Failure::Interrupted => INTERRUPTED,
        }
    }
}

/// For errors on standard output only. All other errors must name their subject.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::BrokenPipe,
            _ => Failure::of_system("output", &error).fatal(),
        }
    }
}

/// Converts the error of a result into a [`Failure`] that names its subject.
pub trait Context<T>: Sized {
    /// The subject is a name, an operation or a path on the server.
    fn about(self, subject: impl fmt::Display) -> Result<T>;

    /// The subject is a local path.
    fn at_path(self, path: &Path) -> Result<T> {
        self.about(text::shown(path))
    }
}

impl<T> Context<T> for io::Result<T> {
    fn about(self, subject: impl fmt::Display) -> Result<T> {
        self.map_err(|error| Failure::of_system(subject, &error))
    }
}

impl<T> Context<T> for dfs_core::Result<T> {
    fn about(self, subject: impl fmt::Display) -> Result<T> {
        self.map_err(|error| Failure::of_server(subject, &error))
    }
}

/// Escapes a message, which may quote names from other clients and may end up in a log.
fn one_line(message: impl Into<String>) -> String {
    text::safe(message.into().as_bytes()).into_owned()
}

/// The text of the error code, plus the server's message unless the code is self-explanatory.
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

/// Returns a task's result, or propagates its panic.
pub fn joined<T>(ended: std::result::Result<T, JoinError>) -> T {
    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Starts to receive a signal.
pub fn listen(kind: SignalKind) -> Result<Signal> {
    signal(kind).about("signals")
}

/// Reports errors on individual items immediately, so that the command can continue.
pub struct ErrorReporter {
    progress: Progress,
    any: bool,
    last_hint: Option<String>,
}

impl Default for ErrorReporter {
    fn default() -> ErrorReporter {
        ErrorReporter::new()
    }
}

impl ErrorReporter {
    /// Starts with no errors.
    pub fn new() -> ErrorReporter {
        ErrorReporter { progress: Progress::none(), any: false, last_hint: None }
    }

    /// Prints later errors without garbling this progress bar.
    pub(crate) fn with_progress(&mut self, progress: Progress) {
        self.progress = progress;
    }

    /// Prints an error, or returns it if it is fatal.
    pub fn add(&mut self, mut failure: Failure) -> Result<()> {
        if failure.is_fatal() {
            return Err(failure);
        }
        if let Failure::Message(message) = &mut failure {
            // Do not repeat the previous hint.
            match message.hint == self.last_hint {
                true => message.hint = None,
                false => self.last_hint.clone_from(&message.hint),
            }
        }
        self.any = true;
        self.progress.eprint(&failure.text());
        Ok(())
    }

    /// Reports that access to these paths below `dir` is denied.
    pub fn add_denied(&mut self, dir: &TreePath, paths: &[Vec<u8>]) -> Result<()> {
        let denied = |path| Failure::of_server(dir.below(path), &Code::AccessDenied.into());
        paths.iter().try_for_each(|path| self.add(denied(path)))
    }

    /// Calls [`ErrorReporter::add`] if `result` is an error.
    pub fn take(&mut self, result: Result<()>) -> Result<()> {
        result.or_else(|failure| self.add(failure))
    }

    /// Fails if any error was reported.
    pub fn end(self) -> Result<()> {
        if self.any { Err(Failure::Reported) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_one_line_followed_by_a_hint() {
        let error = FsError::new(Code::NotFound, "lookup of 'b' in 7");
        let failure = Failure::of_server("a/b", &error);
        assert_eq!(failure.text(), "dfs: a/b: no such file or directory\n");
        assert_eq!((failure.exit_code(), failure.is_fatal()), (FAILED, false));
        let failure = Failure::of_server("a", &FsError::new(Code::Io, "cut\noff"));
        assert_eq!(failure.text(), "dfs: a: cut\\noff (input/output error)\n");
        let failure = Failure::of_server("a", &FsError::new(Code::Unavailable, "reset"));
        assert!(failure.text().starts_with("dfs: a: server does not answer\nhint: "));
        assert!(failure.is_fatal());
        let failure = Failure::new("a\nb", "\x1b[0m").hint("c\rd");
        assert_eq!(failure.text(), "dfs: a\\nb: \\033[0m\nhint: c\\rd\n");
    }

    #[test]
    fn broken_pipe_is_silent() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((failure.text().as_str(), failure.exit_code()), ("", 0));
    }

    #[test]
    fn errors_are_collected_until_one_is_fatal() {
        let mut errors = ErrorReporter::new();
        errors.add(Failure::new("a", "b")).unwrap();
        let lost = Failure::line("gone").fatal();
        assert_eq!(errors.add(lost.clone()), Err(lost));
        assert_eq!(errors.end(), Err(Failure::Reported));
        assert_eq!(ErrorReporter::new().end(), Ok(()));
    }
}
