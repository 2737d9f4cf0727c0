//! Kerberos tickets. The helper program `dfs-krb5` presents and verifies them, so that the system's
//! libraries never parse untrusted input in a process with access to file data. Calls block.

use dfs_core::limits::TICKET_WAIT_MAX;
use dfs_core::{Code, FsError, Result, hex};
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// The helper, found next to this executable or in `PATH`.
const PROGRAM: &str = "dfs-krb5";

/// The result of verifying a ticket.
#[derive(Debug, PartialEq, Eq)]
pub struct VerifiedTicket {
    /// `alice@REALM`
    pub principal: String,
    /// The local user that the principal maps to.
    pub user: String,
    /// The expiry, in Unix seconds.
    pub until: u64,
    /// The reply token, which authenticates the server.
    pub token: Vec<u8>,
}

impl VerifiedTicket {
    /// Verifies a token that a client sent on a connection with this binding.
    pub fn verify(token: &[u8], binding: &[u8]) -> Result<VerifiedTicket> {
        VerifiedTicket::verify_with(
            Helper::start(&["accept", "--binding", &hex::encode(binding)], None)?,
            token,
        )
    }

    /// Verifies an HTTP `Authorization: Negotiate` token (RFC 4559), without a channel binding.
    pub fn verify_http(token: &[u8]) -> Result<VerifiedTicket> {
        VerifiedTicket::verify_with(Helper::start(&["accept", "--http"], None)?, token)
    }

    fn verify_with(mut helper: Helper, token: &[u8]) -> Result<VerifiedTicket> {
        helper.send(token);
        let line = helper.read_line()?;
        helper.wait_for_success()?;
        VerifiedTicket::parse(&line).ok_or_else(|| failed("unexpected output"))
    }

    /// `PRINCIPAL USER UNTIL TOKEN`
    fn parse(line: &str) -> Option<VerifiedTicket> {
        let mut words = line.split_whitespace();
        Some(VerifiedTicket {
            principal: words.next()?.into(),
            user: words.next()?.into(),
            until: words.next()?.parse().ok()?,
            token: hex::decode(words.next().unwrap_or_default().as_bytes())?,
        })
    }
}

/// Another local user whose ticket is to be used.
#[derive(Clone, Debug)]
pub struct TicketOwner {
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
    /// The user's `KRB5CCNAME`; `None` for the default cache.
    pub cache: Option<OsString>,
}

/// A client's exchange that awaits the server's reply.
pub struct Ticket(Helper);

impl Ticket {
    /// Fails with `NotSupported` if the program is missing.
    pub fn is_supported() -> Result<()> {
        Helper::start(&["--help"], None)?.wait_for_success()
    }

    /// Creates the token for the server `host` on a connection with this binding, from the ticket
    /// of `of` or else of the current user.
    pub fn initiate(
        host: &str,
        binding: &[u8],
        of: Option<&TicketOwner>,
    ) -> Result<(Vec<u8>, Ticket)> {
        let mut helper =
            Helper::start(&["initiate", host, "--binding", &hex::encode(binding)], of)?;
        let token = helper.read_line()?;
        if token.is_empty() {
            helper.wait_for_success()?;
        }
        let token = hex::decode(token.as_bytes()).ok_or_else(|| failed("unexpected output"))?;
        Ok((token, Ticket(helper)))
    }

    /// Verifies the server's reply. Fails with `NotPermitted` if it is not from the ticket's
    /// service.
    pub fn verify_reply(mut self, token: &[u8]) -> Result<()> {
        self.0.send(token);
        self.0.wait_for_success()
    }
}

/// A helper process that runs one side of an exchange.
struct Helper {
    process: Child,
    stdout: BufReader<UnixStream>,
    stderr: UnixStream,
}

/// A socket pair for the helper's output. Unlike a pipe, it supports a read timeout.
fn output() -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(TICKET_WAIT_MAX))?;
    Ok((ours, theirs.into()))
}

impl Helper {
    fn start(args: &[&str], owner: Option<&TicketOwner>) -> Result<Helper> {
        let beside = std::env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
        let program =
            beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from(PROGRAM));
        let (stdout_reader, stdout) = output().map_err(failed)?;
        let (stderr_reader, stderr) = output().map_err(failed)?;
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::piped()).stdout(stdout).stderr(stderr);
        if let Some(TicketOwner { uid, gid, cache }) = owner {
            command.args(["--as", &uid.to_string(), &gid.to_string()]);
            // Kerberos reads the user's home directory, which may be on the mount that is waiting.
            command.env("HOME", "/").env_remove("KRB5_CLIENT_KTNAME").env_remove("KRB5CCNAME");
            command.envs(cache.iter().map(|cache| ("KRB5CCNAME", cache)));
        }
        let process = command.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound => FsError::new(Code::NotSupported, "dfs-krb5 is not installed"),
            _ => failed(error),
        })?;
        Ok(Helper { process, stdout: BufReader::new(stdout_reader), stderr: stderr_reader })
    }

    /// Sends the last token and closes the helper's input.
    fn send(&mut self, token: &[u8]) {
        if let Some(mut stdin) = self.process.stdin.take() {
            // If the helper has already exited, its stderr has the reason.
            let _ = writeln!(stdin, "{}", hex::encode(token));
        }
    }

    /// Reads the next line; empty at end of file.
    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.stdout.read_line(&mut line).map_err(read_error)?;
        Ok(line.trim().into())
    }

    /// Waits for the helper to exit. Fails with `NotPermitted` and the helper's message.
    fn wait_for_success(&mut self) -> Result<()> {
        let mut why = String::new();
        self.stderr.read_to_string(&mut why).map_err(read_error)?;
        match self.process.wait().map_err(failed)?.success() {
            true => Ok(()),
            false => {
                let why = why.lines().next().unwrap_or_default().trim_start_matches("dfs-krb5: ");
                Err(FsError::new(Code::NotPermitted, why))
            }
        }
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        // It has already exited, or the exchange was abandoned.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn read_error(error: io::Error) -> FsError {
    match error.kind() {
        ErrorKind::WouldBlock => failed(format_args!("no answer within {TICKET_WAIT_MAX:?}")),
        _ => failed(error),
    }
}

fn failed(error: impl std::fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("{PROGRAM}: {error}"))
}

#[test]
fn helper_output_is_parsed() {
    let verified = VerifiedTicket::parse("alice@ONE alice 1700000000 00ff\n").unwrap();
    assert_eq!(
        (verified.user.as_str(), verified.until, &verified.token[..]),
        ("alice", 1_700_000_000, &[0, 255][..])
    );
    for bad in ["", "alice@ONE alice", "alice@ONE alice x 00", "alice@ONE alice 1 0x"] {
        assert_eq!(VerifiedTicket::parse(bad), None, "{bad}");
    }
}
