//! HTTP tokens of users, and invitations with a questionable scope.

use super::site::{self, Site};
use crate::harness::process::Process;
use crate::harness::{WORK_LIMIT, run};
use std::net::TcpStream;
use std::time::Instant;

/// The address and the token of a link.
struct Bearer(String, String);

impl Bearer {
    fn of(site: &Site, args: &[&str]) -> Bearer {
        let output = site.command(&[&["token"], args].concat());
        Bearer::of_link(&String::from_utf8(output.stdout).unwrap())
    }

    fn of_link(link: &str) -> Bearer {
        let (page, token) = link.trim().split_once("/?token=").unwrap();
        Bearer(page.trim_start_matches("http://").into(), token.into())
    }

    async fn ask(&self, line: &str, body: &str) -> String {
        let (Bearer(address, token), len) = (self, body.len());
        let request = format!(
            "{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {len}\r\n\
             Authorization: Bearer {token}\r\n\r\n{body}"
        );
        site::ask(address, &request).await
    }

    async fn status(&self, line: &str, body: &str) -> u16 {
        self.ask(line, body).await.split(' ').nth(1).unwrap().parse().unwrap()
    }
}

#[test]
fn token_of_a_user_has_the_rights_of_that_user_until_it_is_revoked() {
    run(async {
        let site = Site::start().await;
        let root = Bearer::of(&site, &["--as", "root"]);
        let changes = r#"{"changes": [{"do": "mkdir", "path": "open", "mode": "0777"},
            {"do": "mkdir", "path": "closed", "mode": "0700"},
            {"do": "store", "path": "closed/f", "text": "private"}]}"#;
        assert_eq!(root.status("POST /v1/transactions", changes).await, 200);
        let listing = root.ask("GET /v1/names/closed/f", "").await;
        let ino = listing.rsplit(':').next().unwrap().trim().trim_end_matches('}');

        let user = Bearer::of(&site, &["backup.job", "--as", "daemon"]);
        assert_eq!(user.status("PUT /v1/files/open/own", "text").await, 201);
        assert!(user.ask("GET /v1/stat/open/own", "").await.contains("\"uid\":1,"));
        for line in ["GET /v1/files/closed/f", &format!("GET /v1/fetch/{ino}"), "GET /v1/sessions"]
        {
            assert_eq!(user.status(line, "").await, 403, "{line}");
        }
        for bearer in [&user, &root] {
            let invitation = r#"{"name": "eve", "root": true}"#;
            assert_eq!(bearer.status("POST /v1/auth/members", invitation).await, 403);
        }
        let opened = user.ask(&format!("GET /?token={}", user.1), "").await;
        assert!(opened.contains(&format!("set-cookie: dfs-token={};", user.1)), "{opened}");
        let guessed = Bearer(user.0.clone(), format!("backup.job.{}", "0".repeat(64)));
        assert_eq!(guessed.status("GET /v1/list/", "").await, 401);

        let reader = Bearer::of(&site, &["--as", "root", "--path", "/open", "--read-only"]);
        assert_eq!(reader.status("GET /v1/files/own", "").await, 200);
        assert_eq!(reader.status("PUT /v1/files/own", "new").await, 403);
        assert_eq!(reader.status(&format!("GET /v1/fetch/{ino}"), "").await, 404);

        site.revoke("backup.job");
        assert_eq!(user.status("GET /v1/files/open/own", "").await, 401);
    });
}

#[test]
fn invitation_refuses_empty_values_and_warns_about_a_missing_path() {
    run(async {
        let site = Site::start().await;
        let root = Bearer::of(&site, &["--as", "root"]);
        assert_eq!(root.status("POST /v1/directories/there", "").await, 201);
        let warning = |path| {
            let output = site.command(&["invite", "a", "--host", "--path", path]);
            assert!(output.status.success() && output.stdout.starts_with(b"dfs-invite:"));
            String::from_utf8(output.stderr).unwrap()
        };
        assert_eq!(warning("/there"), "");
        assert!(warning("/typo").contains("warning: the directory '/typo' does not exist"));
        assert_eq!(site.command(&["invite", "b", "--as", ""]).status.code(), Some(2));

        let operator = Bearer::of_link(&site.link());
        for body in [
            r#"{"name": "b", "user": ""}"#,
            r#"{"name": "b", "host": true, "path": ""}"#,
            r#"{"name": "b"}"#,
            r#"{"name": "b", "admin": true, "host": false}"#,
            r#"{"name": "b", "host": true, "user": "daemon"}"#,
        ] {
            assert_eq!(operator.status("POST /v1/auth/members", body).await, 400, "{body}");
        }
        let invited = operator
            .ask("POST /v1/auth/members", r#"{"name": "b", "host": true, "path": "/typo"}"#)
            .await;
        assert!(invited.contains("dfs-invite:") && invited.contains("does not exist"), "{invited}");
    });
}

#[test]
#[ignore = "requires openssl"]
fn certificate_for_https_passes_strict_verification() {
    run(async {
        let site = Site::start_with_page("[::ffff:127.0.0.1]:0").await;
        let link = site.link();
        let (_, port) = link.split_once("/?token=").unwrap().0.rsplit_once(':').unwrap();
        let mut openssl = std::process::Command::new(dfs_fixtures::require_program("openssl"));
        openssl.args(["s_client", "-x509_strict", "-verify_return_error", "-connect"]);
        openssl.arg(format!("127.0.0.1:{port}")).arg("-CAfile").arg(site.authority());
        let output = openssl.output().expect("openssl starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    });
}

#[test]
fn link_of_an_administrator_writes_files_and_administers_until_it_is_revoked() {
    run(async {
        let site = Site::start().await;
        let admin = Bearer::of(&site, &["console", "--admin"]);
        assert_eq!(admin.status("PUT /v1/files/first", "text").await, 201);
        assert_eq!(admin.status("GET /v1/auth/members", "").await, 200);
        assert_eq!(Bearer::of_link(&site.link()).status("PUT /v1/files/other", "text").await, 403);
        site.revoke("console");
        assert_eq!(admin.status("GET /v1/auth/members", "").await, 401);
    });
}

#[test]
fn regression_routes_with_path_parameters_accept_the_link_of_an_administrator() {
    run(async {
        let site = Site::start().await;
        let admin = Bearer::of(&site, &["console", "--admin"]);
        let user = Bearer::of(&site, &["guest", "--as", "daemon"]);
        for (status, line) in [
            (204, "DELETE /v1/auth/members/guest"),
            (404, "DELETE /v1/stores/host:1"),
            (404, "PUT /v1/stores/host:1"),
            (200, "HEAD /console/main.js"),
        ] {
            assert_eq!(admin.status(line, "").await, status, "{line}");
        }
        assert_eq!(user.status("GET /v1/list/", "").await, 401);
    });
}

#[test]
fn invitation_creates_a_home_directory_and_takes_over_none() {
    run(async {
        let site = Site::start().await;
        let invite = |user| site.command(&["invite", user, "--as", user, "--home", "/home/d"]);
        for _ in 0..2 {
            assert!(invite("daemon").stdout.starts_with(b"dfs-invite:"));
        }
        let refused = invite("bin");
        assert!(!refused.status.success() && refused.stdout.is_empty());
        let user = Bearer::of(&site, &["--as", "daemon"]);
        assert_eq!(user.status("PUT /v1/files/home/d/f", "text").await, 201);
        assert!(user.ask("GET /v1/stat/home/d", "").await.contains("\"mode\":\"0700\""));
    });
}

#[test]
fn regression_link_is_available_once_the_http_port_accepts_connections() {
    let (work_dir, http) = (tempfile::tempdir().unwrap(), dfs_fixtures::free_address());
    let data = work_dir.path().join("data");
    let _server = Process::start_with(&data, ["--secure".into(), format!("--http-listen={http}")]);
    let started = Instant::now();
    while TcpStream::connect(http).is_err() {
        assert!(started.elapsed() < WORK_LIMIT, "the server listens");
        // A sleep would miss the interval, which was as short as one flush.
        std::thread::yield_now();
    }
    // `dfs-server token` reads this file, but takes too long to start.
    let recorded = std::fs::read_to_string(data.join("security/page"));
    assert_eq!(recorded.unwrap(), format!("http://{http}"));
}
