//! HTTP clients with SPNEGO tokens.

use crate::peer_process::{PeerOutput, PeerProcess};
use crate::{SERVER, realm, token};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dfs_core::hex;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Stdio;

#[test]
fn http_channel_binding_is_optional_but_must_match() {
    let kdc = realm();
    kdc.service("HTTP/files.one.test", &kdc.path("keytab"));
    let http = "HTTP@files.one.test";
    for (client, server, end) in [
        (["stranger", http, "-"], ["http", "-", "-"], "done alice@ONE.TEST"),
        (["stranger", http, "-"], ["http", "-", "A"], "done alice@ONE.TEST"),
        (["stranger", http, "A"], ["http", "-", "A"], "done alice@ONE.TEST"),
        (["stranger", http, "B"], ["http", "-", "A"], "refused OtherChannel"),
        (["stranger", "dfs@files.one.test", "A"], ["http", "-", "A"], "refused OtherService"),
    ] {
        let mut acceptor = PeerProcess::new(&kdc, &server);
        acceptor.send(&token(&kdc, &client));
        assert_eq!(acceptor.end(), end, "{client:?} to {server:?}");
    }
}

/// A real client's header is accepted unchanged, and the client accepts the reply.
#[test]
fn http_acceptor_authenticates_curl() {
    let kdc = realm();
    kdc.service("HTTP/files.one.test", &kdc.path("keytab"));
    let features = kdc.command("curl").arg("--version").output();
    let has_spnego =
        features.is_ok_and(|out| String::from_utf8_lossy(&out.stdout).contains("SPNEGO"));
    dfs_fixtures::require(has_spnego, "curl with SPNEGO");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port of the loopback");
    let port = listener.local_addr().expect("it is bound").port();
    let mut curl = kdc.command("curl");
    curl.args([
        "--silent",
        "--fail",
        "--max-time",
        "60",
        "--noproxy",
        "*",
        "--negotiate",
        "-u",
        ":",
    ]);
    curl.args(["--resolve", &format!("{SERVER}:{port}:127.0.0.1")]);
    curl.arg(format!("http://{SERVER}:{port}/")).stdout(Stdio::piped());
    let curl = curl.spawn().expect("curl starts");

    let (mut stream, _) = listener.accept().expect("curl connects");
    let lines = BufReader::new(stream.try_clone().expect("the same socket again")).lines();
    let head: Vec<String> =
        lines.map(|line| line.expect("text")).take_while(|line| !line.is_empty()).collect();
    let sent = head.iter().find_map(|line| line.strip_prefix("Authorization: Negotiate "));
    let sent = BASE64_STANDARD.decode(sent.expect("curl has a ticket")).expect("it is base64");
    let mut acceptor = PeerProcess::new(&kdc, &["http", "-", "-"]);
    let sent = hex::encode(&sent);
    acceptor.send(&sent);
    let PeerOutput::Send(proof) = acceptor.receive() else { panic!("not accepted") };
    let proof = hex::decode(proof.as_bytes()).expect("hexadecimal digits");
    let (proof, client) = (BASE64_STANDARD.encode(proof), acceptor.end());
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nWWW-Authenticate: Negotiate {proof}\r\nContent-Length: {}\r\n\r\n{client}",
        client.len()
    )
    .expect("curl listens");
    let output = curl.wait_with_output().expect("curl ends");
    assert!(output.status.success(), "{:?}", output.status);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "done alice@ONE.TEST");

    let mut again = PeerProcess::new(&kdc, &["http", "-", "-"]);
    again.send(&sent);
    assert_eq!(again.end(), "refused Other", "SPNEGO status codes do not identify a replay");
}
