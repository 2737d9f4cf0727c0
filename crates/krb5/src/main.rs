//! `dfs-krb5`: runs one side of a Kerberos exchange for `dfs` and `dfs-server`, so that the
//! Kerberos libraries parse untrusted input in a separate process.
//!
//! Tokens and bindings are hex-encoded, one per line. A failure is one line on stderr.

use dfs_core::hex;
use dfs_krb5::{Acceptor, Answer, Binding, Initiator, Step, mapped_user};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use std::process::ExitCode;
use std::time::UNIX_EPOCH;

const HELP: &str = "\
Present or verify a Kerberos ticket, for dfs and dfs-server

Usage: dfs-krb5 initiate HOST --binding HEX   Print a token, read the reply and verify the host
           --as UID GID                       Run as this user, with the user's ticket (root only)
       dfs-krb5 accept --binding HEX          Read a token and print PRINCIPAL USER UNTIL ANSWER
       dfs-krb5 accept --http                 Do the same for an HTTP Negotiate token
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match args[..] {
        ["initiate", host, "--binding", binding] => initiate(host, binding),
        ["initiate", host, "--binding", binding, "--as", uid, gid] => {
            become_user(uid, gid).and_then(|()| initiate(host, binding))
        }
        ["accept", "--binding", binding] => bytes(binding)
            .and_then(|binding| accept(Acceptor::new(None, &Binding::exporter(&binding)))),
        ["accept", "--http"] => accept(Acceptor::http(None, None)),
        ["--help" | "-h"] => {
            print!("{HELP}");
            return ExitCode::SUCCESS;
        }
        _ => {
            eprintln!("dfs-krb5: invalid arguments, see dfs-krb5 --help");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("dfs-krb5: {why}");
            ExitCode::FAILURE
        }
    }
}

/// Formats the error and its hint as one line.
fn describe(error: dfs_krb5::Error) -> String {
    match error.hint() {
        Some(hint) => format!("{error}: {hint}"),
        None => error.to_string(),
    }
}

/// Drops privileges permanently. Users choose their cache path and must not read another's ticket.
fn become_user(uid: &str, gid: &str) -> Result<(), String> {
    let number = |text: &str| text.parse().map_err(|_| format!("'{text}' is not a number"));
    let (uid, gid) = (Uid::from_raw(number(uid)?), Gid::from_raw(number(gid)?));
    let became = setgroups(&[]).and_then(|()| setgid(gid)).and_then(|()| setuid(uid));
    became.map_err(|error| format!("cannot act as user {uid}: {error}"))
}

fn initiate(host: &str, binding: &str) -> Result<(), String> {
    let binding = Binding::exporter(&bytes(binding)?);
    let mut initiator = Initiator::new(host, None, &binding).map_err(describe)?;
    let mut answer = None;
    loop {
        match initiator.step(answer.as_deref()).map_err(describe)? {
            Step::Send(token) => println!("{}", hex::encode(&token)),
            Step::Done(_) => return Ok(()),
        }
        answer = Some(read()?);
    }
}

fn accept(acceptor: dfs_krb5::Result<Acceptor>) -> Result<(), String> {
    let mut acceptor = acceptor.map_err(describe)?;
    let Answer::Done { client, token } = acceptor.step(&read()?).map_err(describe)? else {
        return Err("the client's token does not complete the Kerberos exchange".into());
    };
    let unmapped = || format!("auth_to_local does not map {} to a regular user", client.principal);
    let user = mapped_user(&client.principal).ok_or_else(unmapped)?;
    let until = client.until.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    println!("{} {user} {until} {}", client.principal, hex::encode(&token.unwrap_or_default()));
    Ok(())
}

fn read() -> Result<Vec<u8>, String> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(|error| error.to_string())?;
    bytes(line.trim())
}

fn bytes(digits: &str) -> Result<Vec<u8>, String> {
    hex::decode(digits.as_bytes()).ok_or_else(|| "the token is not valid hexadecimal".into())
}
