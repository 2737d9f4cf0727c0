//! Every call of every service, by every kind of unauthorized caller. The calls come from the
//! protobuf descriptors, so a new call without a row in `rows` fails the test.

mod accounts;
mod break_locks;
mod http_console;
mod numbers;
mod rows;
mod site;
mod stores;
mod tokens;
pub mod wire;

use crate::harness::run;
use dfs_proto::v1::{
    DoCreateReq, DoDeleteReq, DrainReq, ReclaimGrant, ReclaimLock, ReclaimRep, ReclaimReq,
};
use prost::Message;
use rows::{Scene, Session, ask};
use site::{Site, signed};
use tonic::Code;
use wire::{Outcome, Wire, methods};

/// The calls open to an unauthenticated peer: to log in, and to learn that it is not logged in.
const OPEN_TO_UNAUTHENTICATED: [&str; 4] = ["Join", "Ticket", "WhoAmI", "Establish"];

async fn assert_unauthenticated(who: &str, wire: Wire) {
    for method in methods() {
        let message = wire.call(&method, Vec::new()).await;
        match message {
            Outcome::NoCall(status) if status.code() == Code::PermissionDenied => {}
            Outcome::Refused(_) | Outcome::Done(_)
                if OPEN_TO_UNAUTHENTICATED.contains(&method.name()) => {}
            other => panic!("{who}: {}: {other:?}", method.full_name()),
        }
    }
    let establish = methods().into_iter().find(|method| method.name() == "Establish").unwrap();
    let message =
        wire.call(&establish, wire::bytes(crate::harness::hello(([1; 16], [1; 16])))).await;
    assert!(matches!(message, Outcome::Refused(_)), "{who}: {message:?}");
}

#[test]
fn unauthenticated_peer_is_refused_every_call() {
    run(async {
        let site = Site::start().await;
        assert_unauthenticated("without TLS", Wire(site.connect_plainly().await)).await;
        assert_unauthenticated("without certificate", Wire(site.connect(None).await.unwrap()))
            .await;
        // Signed by the server's CA, but not for a known member.
        let forged =
            site.forged(|params| params.distinguished_name.push(rcgen::DnType::CommonName, "x"));
        assert_unauthenticated("unknown", Wire(site.connect(Some(forged)).await.unwrap())).await;
        let revoked = site.certified("gone", &["--root", "--admin"]).await;
        site.revoke("gone");
        assert_unauthenticated("revoked", Wire(site.connect(Some(revoked)).await.unwrap())).await;
    });
}

#[test]
fn invalid_certificate_gets_no_connection() {
    run(async {
        let site = Site::start().await;
        let expired = site.forged(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let other = rcgen::Issuer::new(params, rcgen::KeyPair::generate().unwrap());
        for (why, certified) in [("expired", expired), ("other authority", signed(&other, |_| {}))]
        {
            // With TLS 1.3 the server's refusal comes after the client's own handshake.
            let Ok(channel) = site.connect(Some(certified)).await else { continue };
            let message = Wire(channel).call(&methods()[0], Vec::new()).await;
            assert!(
                matches!(&message, Outcome::NoCall(status) if status.code() != Code::PermissionDenied),
                "{why}: {message:?}"
            );
        }
    });
}

#[test]
fn no_member_reads_or_changes_data_without_permission() {
    run(async {
        let site = Site::start().await;
        let scene = Scene::new(&site).await;
        let (all, mut wrong) = (scene.all().await, Vec::new());
        for (who, rights, mark) in rows::WHO {
            let wire = site.member(who, rights).await;
            let session = Session::new(&wire).await;
            for method in methods() {
                let (request, refused) = ask(&method, &scene, &session);
                let message = wire.call(&method, request).await;
                let is_refused = !matches!(message, Outcome::Done(_));
                let name = method.full_name();
                if is_refused != refused.contains(mark) {
                    wrong.push(format!("{who}: {name}: {message:?}"));
                }
                match &message {
                    Outcome::NoCall(status) => {
                        assert_eq!(status.code(), Code::PermissionDenied, "{who}: {name}");
                    }
                    Outcome::Done(answer) if mark != 'r' => {
                        let answer = answer.encode_to_vec();
                        let tells = answer.windows(4).any(|bytes| bytes == b"file");
                        assert!(!tells, "{who}: {name} leaks a file name");
                    }
                    _ => {}
                }
                if refused.contains(mark) {
                    assert_eq!(scene.all().await, all, "{who}: {name} has changed something");
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    });
}

#[test]
fn regression_reclaim_after_a_restart_needs_permission() {
    run(async {
        let site = Site::start().await;
        let (ino, mut all) = (Scene::new(&site).await.file, Vec::new());
        for (who, rights, mark) in rows::WHO.into_iter().chain([("owner", &["--root"][..], 'o')]) {
            let (certificate, key) = site.certified(who, rights).await;
            let wire =
                Wire(site.connect(Some((certificate.clone(), key.clone_key()))).await.unwrap());
            all.push((who, mark, (certificate, key), Session::new(&wire).await));
        }
        let site = site.restart().await;
        for (who, mark, certified, session) in all {
            let wire = Wire(site.connect(Some(certified)).await.unwrap());
            let lease = |ino, n| ReclaimGrant {
                ino,
                grant: n,
                fence: n,
                write: true,
                ..Default::default()
            };
            let request = ReclaimReq {
                caller: session.caller(&methods()[0]),
                // The second lease would cover a file that is created later.
                grants: vec![lease(ino, 1), lease(1 << 40, 2)],
                locks: vec![ReclaimLock { ino, owner: 1, end: 9, ..Default::default() }],
                ..Default::default()
            };
            let reply: ReclaimRep =
                rows::done(&wire, "dfs.v1.Session.Reclaim", wire::bytes(request)).await;
            let lost = match mark {
                'o' => 0,
                'r' => 2,
                _ => 3,
            };
            assert_eq!(reply.lost.len(), lost, "{who}: {reply:?}");
        }
    });
}

#[test]
fn regression_read_only_operator_changes_nothing_at_the_stores() {
    run(async {
        let site = Site::start().await;
        let scene = Scene::new(&site).await;
        let all = scene.all().await;
        let wire = site.member("backup", &["--root", "--admin", "--read-only"]).await;
        for (name, request) in [
            ("DoDelete", wire::bytes(DoDeleteReq { path: "/mine/file".into() })),
            ("DoCreate", wire::bytes(DoCreateReq { path: "/new".into() })),
            ("Drain", wire::bytes(DrainReq { store: site.address.clone(), undo: false })),
            ("SetMaintenance", Vec::new()),
        ] {
            let method = methods().into_iter().find(|method| method.name() == name).unwrap();
            let message = wire.call(&method, request).await;
            assert!(
                matches!(&message, Outcome::NoCall(status) if status.code() == Code::PermissionDenied),
                "{name}: {message:?}"
            );
        }
        assert_eq!(scene.all().await, all);
    });
}

#[test]
fn page_opens_with_the_token_only() {
    run(async {
        let site = Site::start().await;
        let link = site.link();
        let (page, token) = link.split_once("/?token=").unwrap();
        let address = page.trim_start_matches("http://");
        let ask = async |line: &str, headers: &str, body: &str| {
            let len = body.len();
            let head = format!(
                "{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {len}\r\n{headers}\r\n"
            );
            site::ask(address, &(head + body)).await
        };
        let routes = dfs_server::api::http::all_routes();
        let routes: Vec<_> = routes.map(|(path, _)| path.replace(['{', '*', '}'], "")).collect();
        for path in routes.iter().map(String::as_str).chain(["/"]) {
            for method in ["GET", "PUT", "POST", "DELETE"] {
                let line = format!("{method} {path}");
                assert!(ask(&line, "", "").await.starts_with("HTTP/1.1 401"), "{line}");
            }
        }
        assert!(ask("GET /?token=x", "", "").await.starts_with("HTTP/1.1 401"));
        let opened = ask(&format!("GET /?token={token}"), "", "").await;
        assert!(opened.starts_with("HTTP/1.1 303"), "{opened}");
        let cookie = opened.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
        assert!(cookie.contains("HttpOnly; SameSite=Strict"), "{cookie}");
        let cookie = format!("Cookie: a=b; {}\r\n", cookie.split(';').next().unwrap());
        assert!(ask("GET /", &cookie, "").await.contains("<html"));
        let bearer = format!("Authorization: Bearer {token}\r\n");
        let invited =
            ask("POST /v1/auth/members", &bearer, r#"{"name":"eve","host":true,"admin":true}"#)
                .await;
        assert!(invited.contains("dfs-invite:"), "{invited}");
        assert!(ask("GET /v1/auth/members", &bearer, "").await.contains(r#""name":"eve""#));
        assert!(ask("DELETE /v1/auth/members/eve", &bearer, "").await.starts_with("HTTP/1.1 204"));
        let wrong = ask("POST /v1/auth/members", &bearer, r#"{"nam":"eve"}"#).await;
        assert!(
            wrong.starts_with("HTTP/1.1 400") && wrong.contains("unknown field 'nam'"),
            "{wrong}"
        );
    });
}

/// The response head and body from curl(1); `None` if it does not trust the server.
fn curl(site: &Site, url: &str, args: &[&str]) -> Option<String> {
    let mut curl = std::process::Command::new(dfs_fixtures::require_program("curl"));
    curl.args(["--silent", "--include", "--max-time", "60"]).args(args).arg(url);
    let message = curl.output().expect("curl starts");
    match message.status.code() {
        Some(0) => Some(String::from_utf8_lossy(&message.stdout).into_owned()),
        // CURLE_PEER_FAILED_VERIFICATION
        Some(60) => None,
        _ => panic!("curl {url} at {}: {message:?}", site.address),
    }
}

#[test]
#[ignore = "requires curl"]
fn non_loopback_page_uses_tls_and_protects_its_token() {
    run(async {
        // This does not look like a loopback address, but no other host can reach it.
        let site = Site::start_with_page("[::ffff:127.0.0.1]:0").await;
        let (link, authority) = (site.link(), site.authority());
        let (page, token) = link.split_once("/?token=").unwrap();
        let (_, port) = page.rsplit_once(':').unwrap();
        assert!(page.starts_with("https://"), "{page}");
        let url = format!("https://localhost:{port}");
        let ask = |path: &str, args: &[&str]| {
            let trusts = ["--cacert", authority.to_str().unwrap()];
            curl(&site, &format!("{url}{path}"), &[&trusts, args].concat()).unwrap()
        };
        assert_eq!(curl(&site, &url, &[]), None, "its CA is not trusted");
        assert!(ask("/v1/status", &[]).starts_with("HTTP/1.1 401 "));
        let opened = ask(&format!("/?token={token}"), &[]);
        let cookie = opened.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
        assert!(cookie.contains("; HttpOnly; SameSite=Strict") && cookie.ends_with("; Secure"));
        let (cookie, _) = cookie.split_once(';').unwrap();
        assert!(ask("/v1/status", &["--cookie", cookie]).starts_with("HTTP/1.1 200 "));
        let make = |name: &str, origin: &str| {
            let (origin, path) = (format!("Origin: {origin}"), format!("/v1/directories/{name}"));
            let answer = ask(&path, &["--cookie", cookie, "-X", "POST", "-H", &origin]);
            answer.split(' ').nth(1).unwrap().to_owned()
        };
        assert_eq!(make("a", "https://a.example"), "403", "another site");
        assert_eq!(
            make("a", &url.replace("https", "http")),
            "403",
            "the unencrypted origin of the same host"
        );
        // The request runs as `nobody`, who cannot write to the root: it passed the origin check.
        let own = make("a", &url);
        let bearer = format!("Authorization: Bearer {token}");
        let program = ask("/v1/directories/b", &["-X", "POST", "-H", &bearer]);
        assert_eq!(Some(own.as_str()), program.split(' ').nth(1), "{program}");
        assert!(program.contains("AccessDenied"), "{program}");
    });
}

#[test]
fn revoked_member_loses_access() {
    run(async {
        let site = Site::start().await;
        let wire = site.member("laptop", &["--root"]).await;
        let stat = methods().into_iter().find(|method| method.full_name() == "dfs.v1.Paths.Stat");
        let stat = stat.unwrap();
        let reads = async || wire.call(&stat, rows::stat("")).await;
        assert!(matches!(reads().await, Outcome::Done(_)));
        site.revoke("laptop");
        assert!(!matches!(reads().await, Outcome::Done(_)), "reads succeed");
    });
}
