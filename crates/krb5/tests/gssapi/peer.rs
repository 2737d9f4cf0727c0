//! A test helper that runs one side of an exchange.
//!
//! Usage: `dfs-krb5-peer` with `initiate HOST CCACHE BINDING`, `accept KEYTAB BINDING` or
//! `http KEYTAB BINDING`. `stranger SERVICE@HOST BINDING` sends one token for any service, as a
//! third-party client would. `realm` prints the default realm. `-` means the default cache or
//! keytab, or no binding. Tokens are lines of hex digits.

use dfs_core::hex;
use dfs_krb5::{Acceptor, Answer, Binding, Error, Initiator, Step, default_realm};
use libgssapi::context::{ClientCtx, CtxFlags};
use libgssapi::name::Name;
use libgssapi::oid::{GSS_MECH_KRB5, GSS_NT_HOSTBASED_SERVICE};
use std::path::Path;
use std::time::SystemTime;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let ended = match arguments[..] {
        ["initiate", host, ccache, binding] => initiate(host, place(ccache), binding),
        ["stranger", service, binding] => return stranger(service, binding),
        ["accept", keytab, binding] => {
            accept(Acceptor::new(place(keytab), &Binding::exporter(binding.as_bytes())))
        }
        ["http", keytab, "-"] => accept(Acceptor::http(place(keytab), None)),
        ["http", keytab, binding] => {
            let binding = Binding::exporter(binding.as_bytes());
            accept(Acceptor::http(place(keytab), Some(&binding)))
        }
        ["realm"] => default_realm().map(|realm| println!("done {realm}")),
        _ => panic!("usage: see the head of peer.rs"),
    };
    if let Err(error) = ended {
        println!("refused {:?}", error.refusal());
        eprintln!("{error} ({})", error.detail());
    }
}

fn initiate(host: &str, ccache: Option<&Path>, binding: &str) -> Result<(), Error> {
    let mut initiator = Initiator::new(host, ccache, &Binding::exporter(binding.as_bytes()))?;
    let mut token = None;
    loop {
        match initiator.step(token.as_deref())? {
            Step::Send(next) => println!("send {}", hex::encode(&next)),
            Step::Done(_) => {
                println!("done");
                return Ok(());
            }
        }
        token = Some(read());
    }
}

fn accept(acceptor: Result<Acceptor, Error>) -> Result<(), Error> {
    let mut acceptor = acceptor?;
    loop {
        match acceptor.step(&read())? {
            Answer::Send(next) => println!("send {}", hex::encode(&next)),
            Answer::Done { client, token } => {
                println!("send {}", hex::encode(&token.unwrap_or_default()));
                let left = client.until.duration_since(SystemTime::now()).unwrap_or_default();
                println!("done {} {}", client.principal, left.as_secs());
                return Ok(());
            }
        }
    }
}

/// Prints only a first token, of a kind that an [`Initiator`] would not create.
fn stranger(service: &str, binding: &str) {
    let service = Name::new(service.as_bytes(), Some(GSS_NT_HOSTBASED_SERVICE)).expect("a name");
    let mut context =
        ClientCtx::new(None, service, CtxFlags::GSS_C_MUTUAL_FLAG, Some(GSS_MECH_KRB5));
    let binding = (binding != "-").then(|| format!("tls-exporter:{binding}"));
    let token = context.step(None, binding.as_ref().map(String::as_bytes)).expect("a ticket");
    println!("send {}", hex::encode(&token.expect("a first token")));
}

fn place(name: &str) -> Option<&Path> {
    (name != "-").then(|| Path::new(name))
}

fn read() -> Vec<u8> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).expect("a line comes");
    hex::decode(line.trim().as_bytes()).expect("hexadecimal digits")
}
