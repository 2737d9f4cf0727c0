//! ZIP downloads, and the traffic that file data over HTTP causes.

use super::Client;
use crate::harness::run;
use crate::harness::site::{Answer, Site};
use dfs_core::access::Credentials;
use dfs_server::paths::{Piece, Place, Source, StoreOptions, User};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use zip::ZipArchive;

/// The mode and the data of each entry. Reading verifies the checksums.
fn unpack(reply: &Answer) -> BTreeMap<String, (u32, String)> {
    let mut archive = ZipArchive::new(Cursor::new(&reply.body)).unwrap();
    let len = archive.len();
    let entry = |index| {
        let (mut file, mut data) = (archive.by_index(index).unwrap(), String::new());
        file.read_to_string(&mut data).unwrap();
        (String::from_utf8(file.name_raw().to_vec()).unwrap(), (file.unix_mode().unwrap(), data))
    };
    (0..len).map(entry).collect()
}

#[test]
fn archive_has_the_tree_with_the_permissions_of_the_caller() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let [root, user, _] = operator.users().await;
        let large = "0123456789".repeat(30_000);
        root.change(json!([{"do": "mkdir", "path": "home/empty", "mode": "0755"},
            {"do": "mkdir", "path": "home/closed", "mode": "0700"},
            {"do": "store", "path": "home/closed/f", "text": "secret", "mode": "0644"},
            {"do": "store", "path": "home/private", "text": "secret", "mode": "0600"},
            {"do": "store", "path": "home/%C3%BC", "text": large, "mode": "0755"},
            {"do": "store", "path": "home/..%5Ca%FF", "text": "odd", "mode": "0644"},
            {"do": "symlink", "path": "home/link", "target": "closed/f"}]))
            .await;
        let reply = user.expect(200, "GET /v1/archive/home", "").await;
        let disposition = "attachment; filename=\"home.zip\"; filename*=UTF-8''home.zip";
        assert_eq!(reply.header("content-disposition"), Some(disposition));
        let mut entries = unpack(&reply);
        let skipped = entries.remove("dfs-skipped.txt").unwrap().1;
        let mut skipped: Vec<_> = skipped.lines().collect();
        skipped.sort_unstable();
        assert_eq!(skipped, ["./closed: permission denied", "./private: permission denied"]);
        let wanted = [
            ("..%5Ca%FF", 0o100_644, "odd"),
            ("closed/", 0o040_700, ""),
            ("empty/", 0o040_755, ""),
            ("link", 0o120_777, "closed/f"),
            ("ü", 0o100_755, &large),
        ];
        assert_eq!(
            entries,
            wanted.map(|(name, mode, data)| (name.into(), (mode, data.into()))).into()
        );

        let line = "GET /v1/archive/home?name=closed&name=private&name=closed";
        let selected = unpack(&root.expect(200, line, "").await);
        assert_eq!(Vec::from_iter(selected.keys()), ["closed/", "closed/f", "private"]);
        let scoped = operator.user(json!({"user": "root", "path": "/home/empty"})).await;
        assert!(unpack(&scoped.expect(200, "GET /v1/archive/", "").await).is_empty());
        scoped.expect(400, "GET /v1/archive/?name=..", "").await;
        for (status, rest) in [
            (403, "home/closed"),
            (403, "home/closed?name=f"),
            (404, "none"),
            (404, "home?name=none"),
            (409, "home/%C3%BC"),
            (400, "home?name="),
            (400, "home?name=closed/f"),
        ] {
            user.expect(status, &format!("GET /v1/archive/{rest}"), "").await;
        }
    });
}

#[test]
fn colliding_names_are_listed_and_file_data_counts_as_traffic() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        for name in ["a%5C", "a%255C", "dfs-skipped.txt"] {
            site.put(name, b"12345").await;
        }
        site.ask("GET /v1/files/a%5C").await;
        let entries = unpack(&site.ask("GET /v1/archive/").await);
        assert_eq!(Vec::from_iter(entries.keys()), ["_dfs-skipped.txt", "a%5C", "dfs-skipped.txt"]);
        let traffic = site.running.server.as_ref().unwrap().traffic.all(&[]);
        let http = traffic.iter().find(|client| client.client == "HTTP").unwrap();
        assert_eq!((http.written_bytes, http.read_bytes), (15, 15));
    });
}

/// The data of a file that is one hole.
struct Hole(Option<u64>);

impl Source for Hole {
    async fn next(&mut self) -> dfs_core::Result<Option<Piece>> {
        Ok(self.0.take().map(Piece::Hole))
    }
}

/// Creates `/sparse`, a file of zeros that uses no space.
async fn sparse(site: &Site, size: u64) {
    let user = User { who: Credentials::root(), client: "test".into() };
    let (place, paths) = (Place::of_names(["sparse"]).unwrap(), site.running.paths.as_ref());
    let (how, mut hole) = (StoreOptions::default(), Hole(Some(size)));
    Box::pin(paths.unwrap().store(&user, &place, how, &mut hole)).await.unwrap();
}

#[test]
fn archive_has_holes_as_zeros_and_the_modification_time() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        sparse(&site, 200_001).await;
        let reply = site.ask("GET /v1/archive/").await;
        assert!(unpack(&reply)["sparse"].1 == "\0".repeat(200_001));
        let mut archive = ZipArchive::new(Cursor::new(&reply.body)).unwrap();
        let stored = archive.by_index(0).unwrap().last_modified().unwrap().to_string();
        let mtime = site.ask("GET /v1/stat/sparse").await.json()["mtime"].take();
        assert_eq!(stored[..16].replace(' ', "T"), mtime.as_str().unwrap()[..16]);
    });
}

/// Starts a download and reads its status line.
async fn begin(site: &Site) -> (TcpStream, String) {
    let mut conn =
        site.send(&format!("GET /v1/archive/ HTTP/1.1\nHost: {}", site.address), b"").await;
    let mut status = [0; 12];
    conn.read_exact(&mut status).await.unwrap();
    (conn, String::from_utf8_lossy(&status[9..]).into())
}

#[test]
fn downloads_are_limited_and_an_interrupted_one_has_no_valid_end() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        sparse(&site, 5 << 30).await;
        let mut downloads = Vec::new();
        for _ in 0..8 {
            let (conn, status) = begin(&site).await;
            assert_eq!(status, "200");
            downloads.push(conn);
        }
        assert_eq!(begin(&site).await.1, "503");
        downloads.truncate(1);
        drop(site);
        let mut received = Vec::new();
        downloads[0].read_to_end(&mut received).await.unwrap();
        assert!(!received.ends_with(b"\r\n0\r\n\r\n"), "the body is incomplete");
        let tail = &received[received.len().saturating_sub(1024)..];
        assert!(!tail.windows(4).any(|four| four == b"PK\x05\x06"), "there is no index");
    });
}

#[test]
fn selection_names_entries_of_several_directories() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let [root, ..] = operator.users().await;
        let store = |path: &str| json!({"do": "store", "path": path, "text": path});
        let dir = json!({"do": "mkdir", "path": "home/d"});
        root.change(json!([dir, store("home/a%20b"), store("home/c"), store("home/d/e")])).await;
        for wrong in [json!([]), json!([""]), json!(["../x"])] {
            root.expect(400, "POST /v1/selections", &json!({ "paths": wrong }).to_string()).await;
        }
        let mut made =
            root.expect(200, "POST /v1/selections", r#"{"paths": ["a%20b", "d/e"]}"#).await.json();
        let line = format!(
            "GET /v1/archive/home?selection={}",
            made["selection"].take().as_str().unwrap()
        );
        assert_eq!(
            Vec::from_iter(unpack(&root.expect(200, &line, "").await).into_keys()),
            ["a b", "d/e"]
        );
        root.expect(404, "GET /v1/archive/home?selection=unknown", "").await;
    });
}
