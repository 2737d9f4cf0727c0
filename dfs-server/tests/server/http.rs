//! Files and server state over HTTP, and the requests that are refused.

use crate::harness::site::Site;
use crate::harness::{Client, run};
use dfs_core::access::Credentials;
use dfs_proto::call::Reply;
use dfs_proto::v1::LockReq;
use dfs_server::api::http;
use serde_json::json;
use std::collections::BTreeSet;

const MIB: usize = 1 << 20;

fn noise(len: usize) -> Vec<u8> {
    (0..len).map(|at| ((at >> 8) as u8) ^ (at as u8).wrapping_mul(31)).collect()
}

#[test]
fn file_is_stored_and_read_whole_or_in_part() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let bytes = noise(9 * MIB + 5);
        assert_eq!(site.put("f", &bytes).await.status, 201);
        let whole = site.ask("GET /v1/files/f").await;
        assert_eq!((whole.status, whole.header("accept-ranges")), (200, Some("bytes")));
        assert!(whole.body == bytes);
        let tag = whole.header("etag").unwrap();
        let size = bytes.len();
        for (range, part) in [
            ("4194300-4194310", 4_194_300..4_194_311),
            ("-5", size - 5..size),
            ("9437184-", size - 5..size),
        ] {
            let range = format!("Range: bytes={range}");
            let answer = site.with("GET /v1/files/f", &range, b"").await;
            assert_eq!(answer.status, 206);
            let place = format!("bytes {}-{}/{size}", part.start, part.end - 1);
            assert_eq!(answer.header("content-range"), Some(&place[..]));
            assert!(answer.body == bytes[part]);
            // If the version differs, the whole file is sent instead of the range.
            let other =
                site.with("GET /v1/files/f", &format!("{range}\nIf-Range: \"1-1\""), b"").await;
            assert_eq!((other.status, other.body.len()), (200, size));
        }
        let behind = site.with("GET /v1/files/f", &format!("Range: bytes={size}-"), b"").await;
        assert_eq!((behind.status, behind.code().as_str()), (416, "OutOfRange"));
        assert_eq!(behind.header("content-range"), Some(&format!("bytes */{size}")[..]));
        let head = site.ask("HEAD /v1/files/f").await;
        assert_eq!((head.status, head.body.len()), (200, 0));
        assert_eq!(head.header("content-length"), Some(&size.to_string()[..]));
        let known = site.with("GET /v1/files/f", &format!("If-None-Match: W/{tag}"), b"").await;
        assert_eq!((known.status, known.body.len(), known.header("etag")), (304, 0, Some(tag)));
        let id = site.ask("GET /v1/stat/f").await.json()["inode"].clone();
        assert!(site.ask(&format!("GET /v1/ids/{id}")).await.body == bytes);
        assert_eq!(site.put("f", b"new").await.status, 204);
        let changed = site.with("GET /v1/files/f", &format!("If-None-Match: {tag}"), b"").await;
        assert_eq!((changed.status, &changed.body[..]), (200, &b"new"[..]));
    });
}

#[test]
fn conditional_put_succeeds_only_for_the_named_version() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let put = async |condition: &str, bytes: &[u8]| {
            let answer = site.with("PUT /v1/files/f", condition, bytes).await;
            (answer.status, answer.header("etag").unwrap_or_default().to_owned())
        };
        assert_eq!(put("If-Match: *", b"0").await.0, 412);
        let (status, first) = put("If-None-Match: *", b"1").await;
        assert_eq!(status, 201);
        // The client receives the refusal even with a large body.
        assert_eq!(put("If-None-Match: *", &noise(9 * MIB)).await.0, 412);
        let (status, second) = put(&format!("If-Match: \"7-7\", {first}"), b"2").await;
        assert_eq!(status, 204);
        assert_eq!(put(&format!("If-Match: {first}"), b"3").await.0, 412);
        assert_eq!(put("Content-Range: bytes 0-0/2", b"3").await.0, 400);
        let now = site.ask("GET /v1/files/f").await;
        assert_eq!((now.header("etag"), &now.body[..]), (Some(&second[..]), &b"2"[..]));
        let removed = site.with("DELETE /v1/files/f", &format!("If-Match: {first}"), b"").await;
        assert_eq!((removed.status, removed.code().as_str()), (412, "StaleVersion"));
    });
}

#[test]
fn body_that_ends_early_changes_nothing() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        site.put("old", b"as it was").await;
        let address = site.address;
        for path in ["old", "new"] {
            let head =
                format!("PUT /v1/files/{path} HTTP/1.1\nHost: {address}\nConnection: close\n");
            site.cut(&format!("{head}Content-Length: 6000000"), &noise(5 * MIB)).await;
            let chunked = format!("{head}Transfer-Encoding: chunked");
            site.cut(&chunked, b"3\r\nabc\r\n").await;
        }
        assert_eq!(site.ask("GET /v1/files/old").await.body, b"as it was");
        assert_eq!(site.ask("GET /v1/files/new").await.status, 404);
        let head = format!("PUT /v1/files/new HTTP/1.1\nHost: {address}\nConnection: close\n");
        let whole = format!("{head}Transfer-Encoding: chunked");
        assert_eq!(site.raw(&whole, b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n").await.status, 201);
        assert_eq!(site.ask("GET /v1/files/new").await.body, b"abcde");
    });
}

#[test]
fn active_content_is_served_as_an_attachment() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        for (name, kind, way) in [
            ("a.txt", "text/plain; charset=utf-8", "inline"),
            ("a.PNG", "image/png", "inline"),
            ("a.html", "application/octet-stream", "attachment"),
            ("a.svg", "application/octet-stream", "attachment"),
            ("txt", "application/octet-stream", "attachment"),
        ] {
            site.put(name, b"<script>").await;
            let answer = site.ask(&format!("GET /v1/files/{name}")).await;
            assert_eq!(answer.header("content-type"), Some(kind), "{name}");
            assert_eq!(answer.header("content-disposition"), Some(way), "{name}");
            assert_eq!(answer.header("x-content-type-options"), Some("nosniff"));
            assert_eq!(answer.header("access-control-allow-origin"), None);
        }
    });
}

#[test]
fn name_is_any_bytes() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        assert_eq!(site.put("%FF%20%25%3F", b"x").await.status, 201);
        let entries = site.ask("GET /v1/list/").await.json()["entries"].clone();
        assert_eq!(site.ask("GET /v1/list").await.json()["entries"], entries);
        assert_eq!(entries[0]["url_path"], "/%FF%20%25%3F");
        assert_eq!(entries[0]["path"], "/\u{FFFD} %?");
        let wanted = json!({"from": "/%FF%20%25%3F", "to": "%FE"}).to_string();
        assert_eq!(site.with("POST /v1/move", "", wanted.as_bytes()).await.status, 200);
        assert_eq!(site.ask("GET /v1/files/%fe").await.body, b"x");
        for (path, status, code) in [
            ("a%2Fb", 400, "Invalid"),
            ("%00", 400, "Invalid"),
            ("%2e%2e/f", 400, "Invalid"),
            ("100%", 400, "Invalid"),
            (&"x".repeat(300), 400, "NameTooLong"),
            ("%FE/x", 409, "NotDirectory"),
            ("none/x", 404, "NotFound"),
            ("", 409, "Busy"),
        ] {
            let answer = site.put(path, b"").await;
            assert_eq!((answer.status, answer.code().as_str()), (status, code), "{path}");
        }
    });
}

#[test]
fn tree_is_created_listed_page_by_page_moved_and_removed() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        assert_eq!(site.ask("POST /v1/directories/t/a/b").await.status, 404);
        assert_eq!(site.ask("POST /v1/directories/t/a/b?parents=true").await.status, 201);
        assert_eq!(site.ask("POST /v1/directories/t").await.code(), "Exists");
        for n in 0..5 {
            site.put(&format!("t/a/{n}.txt"), b"x").await;
        }
        let pages = async |query: &str| {
            let (mut found, mut after) = (BTreeSet::new(), String::new());
            loop {
                let page = site.ask(&format!("GET /v1/list/t?{query}&after={after}")).await.json();
                let entries = page["entries"].as_array().unwrap();
                assert!(entries.len() <= 2);
                found.extend(entries.iter().map(|e| e["path"].as_str().unwrap().to_owned()));
                let Some(next) = page["after"].as_str() else { return found };
                after = next.into();
            }
        };
        assert_eq!(pages("limit=2").await, BTreeSet::from(["/t/a".into()]));
        assert_eq!(pages("limit=2&recursive=true").await.len(), 7);
        let some = BTreeSet::from(["/t/a/1.txt".into(), "/t/a/2.txt".into()]);
        assert_eq!(pages("limit=2&recursive=true&glob=%5B12%5D.t*").await, some);
        let to = async |to: &str, noreplace: bool| {
            let wanted = json!({"from": "t/a/1.txt", "to": to, "noreplace": noreplace});
            site.with("POST /v1/move", "", wanted.to_string().as_bytes()).await
        };
        assert_eq!(to("t/a/2.txt", true).await.code(), "Exists");
        assert_eq!(to("t/a/2.txt", false).await.json()["path"], "/t/a/2.txt");
        assert_eq!(site.ask("DELETE /v1/files/t").await.code(), "NotEmpty");
        assert_eq!(site.ask("DELETE /v1/files/t/a/2.txt").await.status, 204);
        assert_eq!(site.ask("DELETE /v1/files/t?recursive=true").await.status, 204);
        assert_eq!(site.ask("GET /v1/stat/t").await.status, 404);
        for wrong in ["list/?recursve=true", "list/?limit=x", "list/?after=x", "list/?glob=%5B"] {
            assert_eq!(site.ask(&format!("GET /v1/{wrong}")).await.status, 400, "{wrong}");
        }
        for wrong in ["", "[]", r#"{"from": "a"}"#, r#"{"from": "a", "to": "b", "force": true}"#] {
            let answer = site.with("POST /v1/move", "", wrong.as_bytes()).await;
            assert_eq!((answer.status, answer.code().as_str()), (400, "Invalid"), "{wrong}");
        }
    });
}

#[test]
fn requests_have_the_permissions_of_the_configured_user() {
    run(async {
        let site = Site::of(Credentials::nobody()).await;
        let mut mount = Client::connect(&site.running, 1).await;
        mount.make("f", b"of root").await;
        assert_eq!(site.ask("GET /v1/files/f").await.body, b"of root");
        for (request, status) in [
            ("PUT /v1/files/f", 403),
            ("PUT /v1/files/new", 403),
            ("DELETE /v1/files/f", 403),
            ("POST /v1/directories/d", 403),
        ] {
            let answer = site.ask(request).await;
            assert_eq!(
                (answer.status, answer.code().as_str()),
                (status, "AccessDenied"),
                "{request}"
            );
        }
    });
}

#[test]
fn operator_sees_clients_leases_locks_and_space() {
    run(async {
        let site = Site::of(Credentials::nobody()).await;
        let mut mount = Client::connect(&site.running, 1).await;
        let ino = mount.create("f").await.into_result().unwrap().attr.unwrap().ino;
        let lock = LockReq { ino, pid: 42, exclusive: true, end: 9, ..LockReq::default() };
        let lock = mount.ask(lock);
        mount.coherence.lock(lock).await.unwrap().into_inner().into_result().unwrap();
        let list = async |what: &str| site.ask(&format!("GET /v1/{what}")).await.json()[0].clone();
        let client = list("sessions").await;
        assert_eq!((&client["client"], &client["state"]), (&json!("test"), &json!("active")));
        let lease = list("leases").await;
        assert_eq!((&lease["inode"], &lease["access"]), (&json!(ino), &json!("write")));
        let lock = list("locks").await;
        assert_eq!((&lock["pid"], &lock["last_byte"]), (&json!(42), &json!(9)));
        let status = site.ask("GET /v1/status").await.json();
        assert!(status["total_bytes"].as_u64() > status["available_bytes"].as_u64());
        let metrics = site.ask("GET /metrics").await;
        assert_eq!(
            metrics.header("content-type"),
            Some("text/plain; version=0.0.4; charset=utf-8")
        );
        let text = String::from_utf8(metrics.body).unwrap();
        assert!(text.contains("dfs_sessions 1") && text.contains("op=\"http.get\""), "{text}");
    });
}

/// DNS rebinding and cross-site requests get no access.
#[test]
fn requests_from_other_sites_are_refused() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let port = site.address.port();
        for (host, status) in [
            (format!("Host: localhost:{port}"), 200),
            (format!("Host: [::1]:{port}"), 200),
            (format!("Host: site.example:{port}"), 421),
            ("Host: localhost".into(), 421),
            ("X: no host".into(), 421),
            (format!("Host: localhost:{port}\nHost: site.example"), 421),
        ] {
            let head = format!("GET /v1/status HTTP/1.1\n{host}\nConnection: close");
            assert_eq!(site.raw(&head, b"").await.status, status, "{host}");
        }
        let own = format!("Origin: http://{}", site.address);
        for (headers, read, write) in [
            (&own[..], 200, 201),
            ("Origin: http://site.example", 200, 403),
            ("Origin: http://localhost:1", 200, 403),
            ("Origin: null", 200, 403),
            ("Sec-Fetch-Site: cross-site", 403, 403),
            ("Sec-Fetch-Site: cross-site\nSec-Fetch-Mode: navigate", 200, 403),
            ("Sec-Fetch-Site: same-origin", 200, 201),
        ] {
            let answer = site.with("GET /v1/status", headers, b"").await;
            assert_eq!(answer.status, read, "{headers}");
            assert_eq!(answer.header("cross-origin-resource-policy"), Some("same-origin"));
            let make = site.with("POST /v1/directories/d", headers, b"").await;
            assert_eq!(make.status, write, "{headers}");
            site.ask("DELETE /v1/files/d").await;
        }
    });
}

#[test]
fn page_is_complete_and_runs_only_its_own_script() {
    run(async {
        let site = Site::of(Credentials::nobody()).await;
        let page = site.ask("GET /").await;
        let text = String::from_utf8(page.body.clone()).unwrap();
        assert!(page.header("content-security-policy").unwrap().contains("script-src 'self';"));
        assert!(!text.contains("<style") && !text.contains("style=") && !text.contains(" on"));
        for (path, kind) in [("/page.css", "text/css"), ("/page.js", "text/javascript")] {
            assert!(text.contains(path));
            let part = site.ask(&format!("GET {path}")).await;
            assert!(part.header("content-type").unwrap().starts_with(kind));
            assert!(!String::from_utf8(part.body).unwrap().contains("innerHTML"));
        }
    });
}

#[test]
fn openapi_description_matches_the_routes() {
    run(async {
        let site = Site::of(Credentials::nobody()).await;
        let described = site.ask("GET /v1/openapi.json").await.json();
        let described = described["paths"].as_object().unwrap();
        let mut served = BTreeSet::new();
        for (path, _) in http::all_routes() {
            // An unsupported method is answered with the allowed ones.
            let refused = site.ask(&format!("PATCH {}", path.replace(['{', '*', '}'], ""))).await;
            assert_eq!((refused.status, refused.code().as_str()), (405, "NotSupported"));
            let allowed = refused.header("allow").unwrap().to_lowercase();
            let path = path.replace('*', "");
            let methods = described[&path].as_object().unwrap().keys();
            let methods: BTreeSet<&str> =
                methods.map(String::as_str).filter(|key| *key != "parameters").collect();
            let allowed: BTreeSet<&str> = allowed.split(',').filter(|m| *m != "head").collect();
            assert_eq!(methods, allowed, "{path}");
            served.insert(path);
        }
        assert_eq!(served, described.keys().cloned().collect());
        assert_eq!(site.ask("GET /v2").await.code(), "NotSupported");
    });
}
