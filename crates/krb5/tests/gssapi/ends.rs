//! Helper processes that each run one side of an exchange.

use dfs_fixtures::kdc::Kdc;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

/// A process that runs one side. It is killed on drop.
pub struct End {
    process: Child,
    ear: Option<ChildStdin>,
    mouth: BufReader<ChildStdout>,
}

#[derive(Debug)]
pub enum Said {
    /// A token for the peer, possibly empty.
    Send(String),
    /// The peer is authenticated. For a client: its principal and the ticket lifetime in seconds.
    Done(String, Option<u32>),
    Refused(String),
}

impl End {
    /// Starts one; `arguments` are those of `peer.rs`.
    pub fn new(kdc: &Kdc, arguments: &[&str]) -> End {
        End::with(kdc, &kdc.path("krb5.conf"), arguments)
    }

    /// Starts one with a custom `krb5.conf`.
    pub fn with(kdc: &Kdc, configuration: &Path, arguments: &[&str]) -> End {
        let mut command = kdc.command(env!("CARGO_BIN_EXE_dfs-krb5-peer"));
        command.env("KRB5_CONFIG", configuration).args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the peer starts");
        let ear = process.stdin.take();
        let mouth = BufReader::new(process.stdout.take().expect("stdout is a pipe"));
        End { process, ear, mouth }
    }

    /// Sends it a token.
    pub fn hear(&mut self, token: &str) {
        // The process may already have rejected the exchange and exited.
        let _ = self.ear.as_mut().map(|ear| writeln!(ear, "{token}"));
    }

    /// Reads its next output line.
    pub fn says(&mut self) -> Said {
        let mut line = String::new();
        self.mouth.read_line(&mut line).expect("its output is text");
        let (what, rest) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
        match what {
            "send" => Said::Send(rest.to_owned()),
            "done" => {
                let (client, seconds) = rest.split_once(' ').unwrap_or((rest, ""));
                Said::Done(client.to_owned(), seconds.parse().ok())
            }
            "refused" => Said::Refused(rest.to_owned()),
            _ => panic!("the peer exited with {line:?}"),
        }
    }

    /// Closes its input and returns its result, such as `done alice@REALM` or `refused Expired`.
    pub fn end(mut self) -> String {
        self.ear = None;
        loop {
            match self.says() {
                Said::Send(_) => {}
                last => return last.to_string(),
            }
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl std::fmt::Display for Said {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Said::Send(token) => write!(f, "send {token}"),
            Said::Done(client, _) if client.is_empty() => write!(f, "done"),
            Said::Done(client, _) => write!(f, "done {client}"),
            Said::Refused(why) => write!(f, "refused {why}"),
        }
    }
}

/// Relays tokens until both sides are done or one fails. Returns the results of client and server;
/// the result of a side that was still waiting is empty.
pub fn exchange(mut client: End, mut server: End) -> (String, String) {
    let (mut last, mut from_client) = ([String::new(), String::new()], true);
    while last.iter().any(String::is_empty) {
        let (speaker, listener) =
            if from_client { (&mut client, &mut server) } else { (&mut server, &mut client) };
        let own = &mut last[usize::from(!from_client)];
        if own.is_empty() {
            match speaker.says() {
                Said::Send(token) => {
                    listener.hear(&token);
                    // A side reports `done` right after its last token, and the peer has yet to
                    // reply.
                }
                said => {
                    *own = said.to_string();
                    if matches!(said, Said::Refused(_)) {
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
