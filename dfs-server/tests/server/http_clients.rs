//! Long-lived HTTP clients, which lock files and receive change events.

use crate::harness::program::{Program, root};
use crate::harness::site::{Answer, Site};
use crate::harness::{DEADLINE, run};
use dfs_core::access::Credentials;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Server-sent events.
struct Events(BufReader<TcpStream>);

impl Events {
    async fn of(site: &Site, path: &str) -> Events {
        let head = format!("GET /v1/changes{path} HTTP/1.1\nHost: {}", site.address);
        Events(BufReader::new(site.send(&head, b"").await))
    }

    /// The name and data of the next event.
    async fn next(&mut self) -> (String, Value) {
        let (mut name, mut line) = (None, String::new());
        loop {
            line.clear();
            let read = timeout(DEADLINE, self.0.read_line(&mut line)).await.expect("an event");
            assert_ne!(read.unwrap(), 0, "the stream has ended");
            if let Some(found) = line.strip_prefix("event: ") {
                name = Some(found.trim().to_owned());
            } else if let Some(data) = line.strip_prefix("data: ") {
                return (name.unwrap(), serde_json::from_str(data).unwrap());
            }
        }
    }

    /// Skips to the next event with this name.
    async fn named(&mut self, wanted: &str) -> Value {
        loop {
            let (name, data) = self.next().await;
            if name == wanted {
                return data;
            }
        }
    }
}

async fn inode(site: &Site, path: &str) -> u64 {
    site.ask(&format!("GET /v1/stat/{path}")).await.json()["inode"].as_u64().unwrap()
}

#[test]
fn file_is_locked_stored_by_inode_and_unlocked() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        site.put("f", b"1").await;
        let id = inode(&site, "f").await;
        let fetch = async |query: &str, headers: &str| {
            site.with(&format!("GET /v1/fetch/{id}{query}"), headers, b"").await
        };
        let plain = fetch("?mode=r", "").await;
        assert_eq!((&plain.body[..], plain.header("lock-token")), (&b"1"[..], None));
        let locked = fetch("?mode=w&client=editor", "").await;
        assert_eq!((&locked.body[..], locked.header("lock-term")), (&b"1"[..], Some("45")));
        let token = locked.header("lock-token").unwrap();
        let lease = site.ask("GET /v1/leases").await.json()[0].clone();
        assert_eq!((&lease["inode"], &lease["client"]), (&json!(id), &json!("HTTP editor")));

        let mut other = Program::new(&site.running).await;
        let other = tokio::spawn(async move { other.put("f", b"3").await });
        while site.ask("GET /v1/leases").await.json()[0]["waiters"] != 1 {}
        let store = async |token: &str, bytes: &[u8]| {
            let lock = format!("Lock-Token: {token}");
            site.with(&format!("PUT /v1/store/{id}"), &lock, bytes).await
        };
        assert_eq!(store(token, b"2").await.status, 204);
        let again = fetch("?mode=w", &format!("Lock-Token: {token}")).await;
        assert_eq!((&again.body[..], again.header("lock-token")), (&b"2"[..], Some(token)));
        assert!(!other.is_finished());
        let unlock = async || site.ask(&format!("DELETE /v1/locks/{token}")).await;
        assert_eq!(unlock().await.status, 204);
        other.await.unwrap();
        let refused = |answer: Answer| (answer.status, answer.code());
        assert_eq!(refused(unlock().await), (409, "Fenced".into()));
        assert_eq!(refused(store(token, b"4").await), (409, "Fenced".into()));
        assert_eq!(refused(store("x", b"4").await), (400, "Invalid".into()));
        assert_eq!(refused(fetch("?mode=x", "").await), (400, "Invalid".into()));
        // A link on a page of another site locks nothing.
        let link = "Sec-Fetch-Site: cross-site\nSec-Fetch-Mode: navigate";
        assert_eq!(refused(fetch("?mode=w", link).await), (403, "AccessDenied".into()));
        assert_eq!(fetch("", "").await.body, b"3");
    });
}

#[test]
fn names_map_to_inode_numbers_across_pages() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        assert_eq!(site.ask("GET /v1/names").await.json(), json!({}));
        site.ask("POST /v1/directories/d").await;
        for name in ["d/a%20b", "f"] {
            site.put(name, b"").await;
        }
        let (a, f) = (inode(&site, "d/a%20b").await, inode(&site, "f").await);
        let all = site.ask("GET /v1/names").await;
        assert_eq!(all.json(), json!({"/d/a%20b": a, "/f": f}));
        assert_eq!(site.ask("GET /v1/names/d").await.json(), json!({"/d/a%20b": a}));
        assert_eq!(site.ask("GET /v1/names/d/a%20b").await.json(), json!({"/d/a%20b": a}));
        assert_eq!(site.ask("GET /v1/names/none").await.status, 404);
        // More than a page.
        let program = Program::new(&site.running).await;
        let links = (0..1005).map(async |n| {
            let place = crate::harness::program::at(&format!("d/{n}"));
            let link = dfs_proto::v1::MakeLinkReq { user: root(), place, target: "x".into() };
            program.paths.clone().make_link(link).await.unwrap();
        });
        futures_util::future::join_all(links).await;
        site.put("d/z", b"").await;
        let names = site.ask("GET /v1/names").await;
        assert_eq!(names.header("transfer-encoding"), Some("chunked"));
        let text = String::from_utf8(names.body).unwrap();
        assert_eq!(text.matches("\"/").count(), 3, "{text}");
    });
}

#[test]
fn changes_below_a_path_are_sent_as_they_happen() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        site.ask("POST /v1/directories/d/e?parents=true").await;
        site.put("d/old", b"").await;
        let (mut all, mut flat) =
            (Events::of(&site, "/d").await, Events::of(&site, "/d?recursive=false").await);
        assert_eq!(all.next().await.0, "ready", "existing entries are not sent");
        assert_eq!(flat.next().await.0, "ready");
        site.put("outside", b"").await;
        site.put("d/e/f%20g", b"x").await;
        let changed = loop {
            let changed = all.named("changed").await;
            // The change of the parent directory may arrive first.
            if changed["url_path"] != "/d/e" {
                break changed;
            }
        };
        assert_eq!((&changed["url_path"], &changed["size"]), (&json!("/d/e/f%20g"), &json!(1)));
        site.ask("DELETE /v1/files/d/old").await;
        assert_eq!(all.named("removed").await["url_path"], "/d/old");
        // Without recursion, only the change of the subdirectory itself is sent.
        let (name, first) = flat.next().await;
        assert!(name == "removed" || first["url_path"] == "/d/e", "{name} {first}");
        while flat.next().await.0 != "removed" {}
        for (path, status) in [("/none", 404), ("/d/e/f%20g", 409), ("?client=x&recursive=y", 400)]
        {
            assert_eq!(site.ask(&format!("GET /v1/changes{path}")).await.status, status, "{path}");
        }
    });
}

#[test]
fn client_is_called_back_when_a_file_changes_that_it_has_fetched() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        for name in ["a", "b", "other"] {
            site.put(name, b"1").await;
        }
        let (a, b) = (inode(&site, "a").await, inode(&site, "b").await);
        site.ask(&format!("GET /v1/fetch/{a}?client=me")).await;
        site.ask("GET /v1/files/b?client=me").await;
        site.ask("GET /v1/files/other?client=another").await;
        // A change before the client listens is delivered too.
        let tag = site.put("a", b"2").await.header("etag").unwrap().to_owned();
        let mut events = Events::of(&site, "?client=me").await;
        assert_eq!(events.next().await, ("changed".into(), json!({"inode": a, "etag": tag})));
        assert_eq!(events.next().await.0, "ready");
        site.put("other", b"2").await;
        site.ask("DELETE /v1/files/b").await;
        assert_eq!(events.next().await, ("removed".into(), json!({"inode": b})));
        // Fetched while it listens.
        site.ask("GET /v1/files/other?client=me").await;
        site.put("other", b"3").await;
        assert_eq!(events.next().await.0, "changed");
    });
}

#[test]
fn streams_are_bounded_and_an_unread_one_delays_no_other_client() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let mut open = Vec::new();
        for _ in 0..128 {
            let mut events = Events::of(&site, "").await;
            assert_eq!(events.next().await.0, "ready");
            open.push(events);
        }
        let refused = site.ask("GET /v1/changes").await;
        assert_eq!((refused.status, refused.code().as_str()), (503, "Unavailable"));
        for n in 0..50 {
            site.put("f", n.to_string().as_bytes()).await;
        }
        assert_eq!(site.ask("GET /v1/files/f").await.body, b"49");
        drop(open.pop());
        loop {
            // The slot is free once the server notices the disconnect.
            let mut events = Events::of(&site, "").await;
            let mut line = String::new();
            events.0.read_line(&mut line).await.unwrap();
            if line.contains("200") {
                break;
            }
        }
    });
}
