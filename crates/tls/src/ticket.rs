//! Kerberos tickets. The program `dfs-krb5` shows them and looks at them: what strangers send is read by the
//! libraries of the machine, and not in a process that has files. Calls wait for it.

use dfs_core::limits::TICKET_WAIT_MAX;
use dfs_core::{Code, FsError, Result, hex};
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// The program, beside this one or on the path.
const PROGRAM: &str = "dfs-krb5";

/// What a ticket says to a server.
#[derive(Debug, PartialEq, Eq)]
pub struct Shown {
    /// `alice@REALM`
    pub principal: String,
    /// That user of this machine.
    pub user: String,
    /// When it ends, in seconds since 1970.
    pub until: u64,
    /// The answer, which proves the server.
    pub token: Vec<u8>,
}

impl Shown {
    /// Looks at what a client showed over a connection with this binding.
    pub fn by(token: &[u8], binding: &[u8]) -> Result<Shown> {
        Shown::to(End::start(&["accept", "--binding", &hex::encode(binding)], None)?, token)
    }

    /// Looks at what came in `Authorization: Negotiate` of HTTP (RFC 4559), which names no connection.
    pub fn over_http(token: &[u8]) -> Result<Shown> {
        Shown::to(End::start(&["accept", "--http"], None)?, token)
    }

    fn to(mut end: End, token: &[u8]) -> Result<Shown> {
        end.say(token);
        let said = end.hear()?;
        end.succeeded()?;
        Shown::parse(&said).ok_or_else(|| failed("said nothing of use"))
    }

    /// `PRINCIPAL USER UNTIL TOKEN`
    fn parse(line: &str) -> Option<Shown> {
        let mut words = line.split_whitespace();
        Some(Shown {
            principal: words.next()?.into(),
            user: words.next()?.into(),
            until: words.next()?.parse().ok()?,
            token: hex::decode(words.next().unwrap_or_default().as_bytes())?,
        })
    }
}

/// Another user of this machine, who may have a ticket.
#[derive(Clone, Debug)]
pub struct Bearer {
    /// His number.
    pub uid: u32,
    /// That of his group.
    pub gid: u32,
    /// Where he says it is (`KRB5CCNAME`); none: where Kerberos keeps it by itself.
    pub cache: Option<OsString>,
}

/// A ticket, while a server looks at it.
pub struct Ticket(End);

impl Ticket {
    /// Fails with `NotSupported` if the program is missing.
    pub fn is_supported() -> Result<()> {
        End::start(&["--help"], None)?.succeeded()
    }

    /// What to show to the server `host` over a connection with this binding: the ticket of a bearer, or else of
    /// whoever runs this program.
    pub fn show(host: &str, binding: &[u8], of: Option<&Bearer>) -> Result<(Vec<u8>, Ticket)> {
        let mut end = End::start(&["initiate", host, "--binding", &hex::encode(binding)], of)?;
        let token = end.hear()?;
        if token.is_empty() {
            end.succeeded()?;
        }
        let token = hex::decode(token.as_bytes()).ok_or_else(|| failed("said nothing of use"))?;
        Ok((token, Ticket(end)))
    }

    /// Fails with `NotPermitted` unless the answer is that of the server that the ticket is for.
    pub fn is_answered(mut self, token: &[u8]) -> Result<()> {
        self.0.say(token);
        self.0.succeeded()
    }
}

/// One end of an exchange, in a process of its own.
struct End {
    process: Child,
    says: BufReader<UnixStream>,
    complains: UnixStream,
}

/// Both ends of what a program writes to. No pipe: those are read without a time limit.
fn output() -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, its) = UnixStream::pair()?;
    ours.set_read_timeout(Some(TICKET_WAIT_MAX))?;
    Ok((ours, its.into()))
}

impl End {
    fn start(args: &[&str], bearer: Option<&Bearer>) -> Result<End> {
        let beside = std::env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
        let program =
            beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from(PROGRAM));
        let (says, stdout) = output().map_err(failed)?;
        let (complains, stderr) = output().map_err(failed)?;
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::piped()).stdout(stdout).stderr(stderr);
        if let Some(Bearer { uid, gid, cache }) = bearer {
            command.args(["--as", &uid.to_string(), &gid.to_string()]);
            // Kerberos looks into his home, which may be on the mount that waits for this.
            command.env("HOME", "/").env_remove("KRB5_CLIENT_KTNAME").env_remove("KRB5CCNAME");
            command.envs(cache.iter().map(|cache| ("KRB5CCNAME", cache)));
        }
        let process = command.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound => FsError::new(Code::NotSupported, "dfs-krb5 is not installed"),
            _ => failed(error),
        })?;
        Ok(End { process, says: BufReader::new(says), complains })
    }

    /// Says the last token.
    fn say(&mut self, token: &[u8]) {
        if let Some(mut stdin) = self.process.stdin.take() {
            // It may have ended already: then it says why.
            let _ = writeln!(stdin, "{}", hex::encode(token));
        }
    }

    /// Its next line, empty if it says no more.
    fn hear(&mut self) -> Result<String> {
        let mut line = String::new();
        self.says.read_line(&mut line).map_err(unheard)?;
        Ok(line.trim().into())
    }

    /// Waits for its end. Fails with `NotPermitted` and its reason.
    fn succeeded(&mut self) -> Result<()> {
        let mut why = String::new();
        self.complains.read_to_string(&mut why).map_err(unheard)?;
        match self.process.wait().map_err(failed)?.success() {
            true => Ok(()),
            false => {
                let why = why.lines().next().unwrap_or_default().trim_start_matches("dfs-krb5: ");
                Err(FsError::new(Code::NotPermitted, why))
            }
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        // It has ended by itself, or nobody wants it to go on.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn unheard(error: io::Error) -> FsError {
    match error.kind() {
        ErrorKind::WouldBlock => failed(format_args!("no answer within {TICKET_WAIT_MAX:?}")),
        _ => failed(error),
    }
}

fn failed(error: impl std::fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("{PROGRAM}: {error}"))
}

#[test]
fn line_of_the_program_is_read() {
    let shown = Shown::parse("alice@ONE alice 1700000000 00ff\n").unwrap();
    assert_eq!(
        (shown.user.as_str(), shown.until, &shown.token[..]),
        ("alice", 1_700_000_000, &[0, 255][..])
    );
    for bad in ["", "alice@ONE alice", "alice@ONE alice x 00", "alice@ONE alice 1 0x"] {
        assert_eq!(Shown::parse(bad), None, "{bad}");
    }
}
