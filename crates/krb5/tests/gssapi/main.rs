//! Client and server, in separate processes, against a real KDC.
#![cfg(feature = "gssapi")]

mod http;
mod login;
mod mounts;
mod peer_process;
mod site;

use dfs_fixtures::kdc::Kdc;
use peer_process::{PeerOutput, PeerProcess, exchange};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const SERVER: &str = "files.one.test";
/// A ticket lifetime in seconds that outlasts every test.
const LONG: u32 = 3600;

/// The description, the client and server arguments, and their expected results.
type Case<'a> = (&'a str, &'a [&'a str], &'a [&'a str], &'a str, &'a str);

/// A realm with a server, and `alice`, who has a ticket in the default cache.
fn realm() -> Kdc {
    let kdc = Kdc::start(&["ONE.TEST", "TWO.TEST"]);
    kdc.service("dfs/files.one.test", &kdc.path("keytab"));
    kdc.user("alice");
    kdc.kinit("alice", LONG, &kdc.path("ccache"));
    kdc
}

#[test]
fn exchange_authenticates_both_sides_or_reports_the_reason() {
    let kdc = realm();
    kdc.user("bob@TWO.TEST");
    kdc.kinit("bob@TWO.TEST", LONG, &kdc.path("bob"));
    kdc.service("HTTP/files.one.test", &kdc.path("keytab"));
    kdc.service("HTTP/other.one.test", &kdc.path("http"));
    kdc.service("dfs/other.one.test", &kdc.path("other"));
    let (bob, none) = (text(&kdc.path("bob")), text(&kdc.path("none")));
    let (http, other) = (text(&kdc.path("http")), text(&kdc.path("other")));
    let (alice, good) = (&["initiate", SERVER, "-", "A"][..], &["accept", "-", "A"][..]);
    let table: &[Case<'_>] = &[
        ("all right", alice, good, "done", "done alice@ONE.TEST"),
        ("no ticket", &["initiate", SERVER, &none, "A"], good, "refused NoTicket", ""),
        ("other realm", &["initiate", SERVER, &bob, "A"], good, "refused WrongRealm", ""),
        ("unknown host", &["initiate", "x.one.test", "-", "A"], good, "refused UnknownService", ""),
        ("no keytab", alice, &["accept", &none, "A"], "", "refused NoKey"),
        ("no dfs key", alice, &["accept", &http, "A"], "", "refused NoKey"),
        ("ticket for another host", alice, &["accept", &other, "A"], "", "refused OtherService"),
        // The keytab has this key, too, but it is not for dfs.
        ("HTTP", &["stranger", "HTTP@files.one.test", "A"], good, "", "refused OtherService"),
        ("other connection", &["initiate", SERVER, "-", "B"], good, "", "refused OtherChannel"),
        (
            "no connection",
            &["stranger", "dfs@files.one.test", "-"],
            good,
            "",
            "refused OtherChannel",
        ),
    ];
    for (what, client, server, client_end, server_end) in table {
        let (client, server) =
            exchange(PeerProcess::new(&kdc, client), PeerProcess::new(&kdc, server));
        assert_eq!((client.as_str(), server.as_str()), (*client_end, *server_end), "{what}");
    }
}

#[test]
fn user_of_a_trusted_realm_keeps_its_realm() {
    let kdc = realm();
    kdc.trust("TWO.TEST", "ONE.TEST");
    kdc.user("alice@TWO.TEST");
    let ccache = kdc.path("two");
    kdc.kinit("alice@TWO.TEST", LONG, &ccache);
    let client = PeerProcess::new(&kdc, &["initiate", SERVER, &text(&ccache), "A"]);
    let (_, server) = exchange(client, PeerProcess::new(&kdc, &["accept", "-", "A"]));
    assert_eq!(server, "done alice@TWO.TEST");
    let (own, told) = (["ONE.TEST"], Default::default());
    assert_eq!(dfs_krb5::local_user("alice@TWO.TEST", &own, &told), None);
}

#[test]
fn acceptor_reports_ticket_expiry() {
    let kdc = realm();
    let mut server = PeerProcess::new(&kdc, &["accept", "-", "A"]);
    server.send(&token(&kdc, &["initiate", SERVER, "-", "A"]));
    assert!(matches!(server.receive(), PeerOutput::Send(_)));
    let PeerOutput::Done(_, Some(seconds)) = server.receive() else { panic!("not accepted") };
    // Five minutes of clock skew are added, and part of the hour has passed.
    assert!((LONG..=LONG + 300).contains(&seconds), "{seconds} s");
}

#[test]
fn default_realm_is_that_of_the_configuration() {
    let kdc = realm();
    assert_eq!(PeerProcess::new(&kdc, &["realm"]).end(), "done ONE.TEST");
}

#[test]
fn replayed_token_is_refused() {
    let kdc = realm();
    let token = token(&kdc, &["initiate", SERVER, "-", "A"]);
    for expected in ["done alice@ONE.TEST", "refused Replayed"] {
        // Another process each time, as after a restart.
        let mut server = PeerProcess::new(&kdc, &["accept", "-", "A"]);
        server.send(&token);
        assert_eq!(server.end(), expected);
    }
}

#[test]
fn ticket_for_an_old_key_is_refused() {
    let kdc = realm();
    let token = token(&kdc, &["initiate", SERVER, "-", "A"]);
    let renewed = kdc.path("renewed");
    kdc.renew_key("dfs/files.one.test", &renewed);
    let mut server = PeerProcess::new(&kdc, &["accept", &text(&renewed), "A"]);
    server.send(&token);
    assert_eq!(server.end(), "refused OtherKey");
}

#[test]
fn relayed_server_proof_is_refused() {
    let kdc = realm();
    let mut client = PeerProcess::new(&kdc, &["initiate", SERVER, "-", "A"]);
    assert!(matches!(client.receive(), PeerOutput::Send(_)));
    let mut server = PeerProcess::new(&kdc, &["accept", "-", "A"]);
    server.send(&token(&kdc, &["initiate", SERVER, "-", "A"]));
    let PeerOutput::Send(for_another) = server.receive() else { panic!("not accepted") };
    client.send(&for_another);
    assert_eq!(client.end(), "refused ServerUnproven");
}

#[test]
fn expired_tickets_and_stale_tokens_are_refused() {
    let kdc = realm();
    let (short, unused) = (kdc.path("short"), kdc.path("unused"));
    kdc.kinit("alice", 4, &short);
    kdc.kinit("alice", 4, &unused);
    let of_short = token(&kdc, &["initiate", SERVER, &text(&short), "A"]);
    let of_long = token(&kdc, &["initiate", SERVER, "-", "A"]);
    let made = Instant::now();
    while kdc.command("klist").arg("-s").arg(&unused).status().expect("klist runs").success() {
        assert!(made.elapsed() < Duration::from_secs(60), "the ticket does not expire");
        // Ticket expiry can only be polled.
        std::thread::sleep(Duration::from_millis(50));
    }
    // With one second of allowed skew, a delayed token looks like one from a slow clock. Both the
    // delay and the time since expiry must exceed a whole second.
    let strict = kdc.configuration("strict.conf", "clockskew = 1");
    std::thread::sleep(Duration::from_millis(2100));
    let client = PeerProcess::new(&kdc, &["initiate", SERVER, &text(&unused), "A"]);
    assert_eq!(client.end(), "refused Expired");
    for (token, expected) in [(of_short, "refused Expired"), (of_long, "refused ClockSkewed")] {
        let mut server = PeerProcess::with(&kdc, &strict, &["accept", "-", "A"]);
        server.send(&token);
        assert_eq!(server.end(), expected);
    }
}

#[test]
fn unreachable_kdc_is_reported() {
    let mut kdc = realm();
    kdc.stop();
    let client = PeerProcess::new(&kdc, &["initiate", SERVER, "-", "A"]);
    assert_eq!(client.end(), "refused NoKdc");
}

#[test]
fn malformed_tokens_are_refused() {
    let kdc = realm();
    let token = token(&kdc, &["initiate", SERVER, "-", "A"]);
    // Two digits are a byte.
    let cut = &token[..token.len() / 4 * 2];
    let table = [("", "Malformed"), ("00", "Malformed"), ("6061", "Malformed"), (cut, "Other")];
    for (bytes, why) in table {
        let mut server = PeerProcess::new(&kdc, &["accept", "-", "A"]);
        server.send(bytes);
        assert_eq!(server.end(), format!("refused {why}"), "{bytes}");
    }
}

/// Returns a client's first token and abandons the exchange.
fn token(kdc: &Kdc, client: &[&str]) -> String {
    let PeerOutput::Send(token) = PeerProcess::new(kdc, client).receive() else {
        panic!("{client:?}: no token")
    };
    token
}

fn text(path: &Path) -> String {
    PathBuf::from(path).into_os_string().into_string().expect("temporary folders are UTF-8")
}
