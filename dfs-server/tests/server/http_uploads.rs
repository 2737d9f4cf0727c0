//! What an upload over HTTP checks while it runs and when it commits.

use crate::harness::run;
use crate::harness::site::{Answer, Site, answer};
use dfs_core::access::{ACL_DEFAULT, Acl, Credentials, Entry, Tag};
use dfs_core::attr::SetAttr;
use dfs_core::quota::Account;
use dfs_server::paths::{Paths, Place, User};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const UID: u32 = 1000;

fn root() -> User {
    User { who: Credentials::root(), client: "test".into() }
}

fn place(path: &str) -> Place {
    Place::of_names(path.split('/')).unwrap()
}

/// A server whose requests act as [`UID`], with the directory `d` for everyone.
async fn start() -> (Site, Paths) {
    let site = Site::of(Credentials::new(UID, UID, Vec::new())).await;
    let paths = site.running.paths.clone().unwrap();
    paths.server().timeline.enable().await.unwrap();
    paths.make_dir(&root(), &place("d"), 0o777, false).await.unwrap();
    (site, paths)
}

/// Sends the head of an upload to `d/f`.
async fn announce(site: &Site, len: u64, headers: &str) -> TcpStream {
    let head = format!(
        "PUT /v1/files/d/f HTTP/1.1\nHost: {}\nConnection: close\nExpect: 100-continue\n\
         {headers}Content-Length: {len}",
        site.address
    );
    site.send(&head, b"").await
}

/// Uploads `new` to `d/f`, and runs `meanwhile` after the server has accepted the request.
async fn upload_during(site: &Site, headers: &str, meanwhile: impl Future) -> Answer {
    let mut conn = announce(site, 3, headers).await;
    let mut interim = *b"HTTP/1.1 100 Continue\r\n\r\n";
    conn.read_exact(&mut interim).await.unwrap();
    assert!(interim.starts_with(b"HTTP/1.1 100"));
    meanwhile.await;
    conn.write_all(b"new").await.unwrap();
    answer(conn).await
}

#[test]
fn regression_upload_does_not_follow_its_file_to_another_name() {
    run(async {
        let (site, paths) = start().await;
        let rename = async |from, to| {
            Box::pin(paths.rename(&root(), &place(from), &place(to), false)).await.unwrap();
        };
        site.put("d/f", b"old").await;
        assert_eq!(upload_during(&site, "", rename("d/f", "d/f.bak")).await.status, 412);
        assert_eq!(site.ask("GET /v1/files/d/f.bak").await.body, b"old");

        let etag = site.put("d/f", b"first").await.header("etag").unwrap().to_owned();
        let condition = format!("If-Match: {etag}\n");
        assert_eq!(upload_during(&site, &condition, rename("d/f.bak", "d/f")).await.status, 412);
        assert_eq!(site.ask("GET /v1/files/d/f").await.body, b"old");
    });
}

#[test]
fn regression_upload_needs_its_permission_until_the_commit() {
    run(async {
        let (site, paths) = start().await;
        site.put("d/f", b"old").await;
        let set = SetAttr { uid: Some(0), ..SetAttr::default() };
        let take = async { Box::pin(paths.set(&root(), &place("d/f"), set)).await.unwrap() };
        assert_eq!(upload_during(&site, "", take).await.status, 403);
        assert_eq!(site.ask("GET /v1/files/d/f").await.body, b"old");
    });
}

#[test]
fn length_that_cannot_fit_is_refused_before_the_body() {
    run(async {
        let (site, paths) = start().await;
        assert_eq!(answer(announce(&site, 1 << 42, "").await).await.status, 507);
        let limit =
            paths.set_quota(&root(), Account::User(UID), |it| it.bytes = Some(1 << 20)).await;
        limit.unwrap();
        assert_eq!(answer(announce(&site, 2 << 20, "").await).await.status, 507);
        for status in [201, 204] {
            assert_eq!(site.put("d/f", &vec![1; 900_000]).await.status, status, "it replaces");
        }
    });
}

#[test]
fn regression_default_acl_decides_the_mode_of_what_http_creates() {
    run(async {
        let (site, paths) = start().await;
        let mode =
            async |path| site.ask(&format!("GET /v1/stat/{path}")).await.json()["mode"].take();
        site.put("d/plain", b"").await;
        let entries = [(Tag::UserObj, 7), (Tag::GroupObj, 7), (Tag::Other, 0)];
        let acl = Acl::new(entries.map(|(tag, perm)| Entry { tag, perm }).into()).unwrap();
        paths.set_xattr(&root(), &place("d"), (ACL_DEFAULT.into(), acl.encode())).await.unwrap();
        site.put("d/f", b"").await;
        site.ask("POST /v1/directories/d/sub").await;
        assert_eq!(
            [mode("d/plain").await, mode("d/f").await, mode("d/sub").await],
            ["0644", "0660", "0770"]
        );
    });
}
