//! Requests as a reverse proxy forwards them, with `--http-public-url`.

use super::sign_in::{cookies, open_window};
use super::{Client, message};
use crate::harness::run;
use crate::harness::site::Site;
use dfs_core::access::Credentials;
use tokio::io::{AsyncBufReadExt, BufReader};

const URL: &str = "--http-public-url=https://files.example:8443/dfs/";
const ORIGIN: &str = "Origin: https://files.example:8443";

#[test]
fn host_and_origin_of_the_public_url_are_accepted_and_no_others() {
    run(async {
        let (_site, direct) = Client::start(&[URL, "--http-user=root"]).await;
        let at = |host: &str| Client { host: host.into(), ..direct.clone() };
        for host in ["files.example", "Files.example:8443", &direct.host] {
            let line = "POST /v1/directories/d?parents=true";
            assert_eq!(at(host).send(line, &[ORIGIN], "").await.status, 201, "{host}");
            for origin in [
                "http://files.example",
                "http://files.example:8443",
                "https://files.example",
                "null",
            ] {
                let refused = at(host).send(line, &[&format!("Origin: {origin}")], "").await;
                assert_eq!(refused.status, 403, "{host} {origin}");
                assert!(message(&refused).contains("--http-public-url"));
            }
        }
        for host in ["other.example", "files.example:1", "files.example.other.example"] {
            let refused = at(host).expect(421, "GET /v1/status", "").await;
            assert!(message(&refused).contains("--http-public-url"));
        }
    });
}

#[test]
fn link_and_cookie_stay_below_the_prefix() {
    run(async {
        let (site, operator) = Client::start(&[URL]).await;
        let token = &operator.token;
        assert_eq!(site.link(), format!("https://files.example:8443/dfs/?token={token}"));
        let opened = operator.anonymous().expect(303, &format!("GET /?token={token}"), "").await;
        assert_eq!(opened.header("location"), Some("./"));
        let cookie = format!("dfs-token={token}; HttpOnly; SameSite=Strict");
        assert_eq!(opened.header("set-cookie").unwrap(), format!("{cookie}; Secure"));
        let window = open_window(&operator).await;
        let opened = operator.expect(303, &format!("GET {window}/?token={token}"), "").await;
        assert_eq!(cookies(&opened), [format!("{cookie}; Secure")]);
        let entered = operator.send("POST /v1/auth/session?window", &[ORIGIN], "").await;
        let expected = ["", &window].map(|path| format!("{cookie}; Path=/dfs{path}; Secure"));
        assert_eq!(cookies(&entered), expected);
        let direct = format!("Origin: http://{}", operator.host);
        for (origin, rest) in [(ORIGIN, "Path=/dfs; Secure"), (&direct, "Path=/")] {
            let signed_in = operator.send("POST /v1/auth/session", &[origin], "").await;
            assert_eq!(signed_in.header("set-cookie").unwrap(), format!("{cookie}; {rest}"));
            let signed_out = operator.send("DELETE /v1/auth/session", &[origin], "").await;
            assert!(signed_out.header("set-cookie").unwrap().ends_with(rest));
        }
    });
}

#[test]
fn event_stream_disables_the_buffering_of_a_proxy() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let head = format!("GET /v1/changes/ HTTP/1.1\nHost: {}", site.address);
        let mut lines = BufReader::new(site.send(&head, b"").await).lines();
        loop {
            match lines.next_line().await.unwrap().unwrap().as_str() {
                "x-accel-buffering: no" => break,
                line => assert!(!line.is_empty(), "the header is missing"),
            }
        }
    });
}
