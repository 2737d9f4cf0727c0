//! Helper processes that each run one side of an exchange.

use dfs_fixtures::kdc::Kdc;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

/// A process that runs one side. It is killed on drop.
pub struct PeerProcess {
    process: Child,
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

#[derive(Debug)]
pub enum PeerOutput {
    /// A token for the peer, possibly empty.
    Send(String),
    /// The peer is authenticated. For a client: its principal and the ticket lifetime in seconds.
    Done(String, Option<u32>),
    Refused(String),
}

impl PeerProcess {
    /// Starts one; `arguments` are those of `peer.rs`.
    pub fn new(kdc: &Kdc, arguments: &[&str]) -> PeerProcess {
        PeerProcess::with(kdc, &kdc.path("krb5.conf"), arguments)
    }

    /// Starts one with a custom `krb5.conf`.
    pub fn with(kdc: &Kdc, configuration: &Path, arguments: &[&str]) -> PeerProcess {
        let mut command = kdc.command(env!("CARGO_BIN_EXE_dfs-krb5-peer"));
        command.env("KRB5_CONFIG", configuration).args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the peer starts");
        let stdin = process.stdin.take();
        let stdout = BufReader::new(process.stdout.take().expect("stdout is a pipe"));
        PeerProcess { process, stdin, stdout }
    }

    /// Sends it a token.
    pub fn send(&mut self, token: &str) {
        // The process may already have rejected the exchange and exited.
        let _ = self.stdin.as_mut().map(|stdin| writeln!(stdin, "{token}"));
    }

    /// Reads its next output line.
    pub fn receive(&mut self) -> PeerOutput {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("its output is text");
        let (what, rest) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
        match what {
            "send" => PeerOutput::Send(rest.to_owned()),
            "done" => {
                let (client, seconds) = rest.split_once(' ').unwrap_or((rest, ""));
                PeerOutput::Done(client.to_owned(), seconds.parse().ok())
            }
            "refused" => PeerOutput::Refused(rest.to_owned()),
            _ => panic!("the peer exited with {line:?}"),
        }
    }

    /// Closes its input and returns its result, such as `done alice@REALM` or `refused Expired`.
    pub fn end(mut self) -> String {
        self.stdin = None;
        loop {
            match self.receive() {
                PeerOutput::Send(_) => {}
                last => return last.to_string(),
            }
        }
    }
}

impl Drop for PeerProcess {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl std::fmt::Display for PeerOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PeerOutput::Send(token) => write!(f, "send {token}"),
            PeerOutput::Done(client, _) if client.is_empty() => write!(f, "done"),
            PeerOutput::Done(client, _) => write!(f, "done {client}"),
            PeerOutput::Refused(why) => write!(f, "refused {why}"),
        }
    }
}

/// Relays tokens until both sides are done or one fails. Returns the results of client and server;
/// the result of a side that was still waiting is empty.
pub fn exchange(mut client: PeerProcess, mut server: PeerProcess) -> (String, String) {
    let (mut last, mut from_client) = ([String::new(), String::new()], true);
    while last.iter().any(String::is_empty) {
        let (speaker, listener) =
            if from_client { (&mut client, &mut server) } else { (&mut server, &mut client) };
        let own = &mut last[usize::from(!from_client)];
        if own.is_empty() {
            match speaker.receive() {
                PeerOutput::Send(token) => {
                    listener.send(&token);
                    // A side reports `done` right after its last token, and the peer has yet to
                    // reply.
                }
                output => {
                    *own = output.to_string();
                    if matches!(output, PeerOutput::Refused(_)) {
                        break;
                    }
                    continue;
                }
            }
        }
        from_client = !from_client;
    }
    last.into()
}
