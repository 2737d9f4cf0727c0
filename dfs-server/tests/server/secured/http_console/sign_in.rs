//! Signing in, users' tokens, the caller's identity and the operator routes.

use super::{Client, column, message};
use crate::harness::run;
use crate::harness::site::{Answer, Site};
use dfs_core::access::Credentials;
use serde_json::json;

#[test]
fn browser_gets_the_page_without_a_token_and_signs_in_with_one() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let browser = operator.anonymous();
        for headers in [&["Accept: text/html"][..], &["Accept: text/html", "Cookie: dfs-token=x"]] {
            let page = browser.send("GET /", headers, "").await;
            assert_eq!(page.status, 401);
            assert!(String::from_utf8(page.body).unwrap().contains("<html"));
        }
        assert_eq!(browser.expect(401, "GET /", "").await.code(), "NotPermitted");
        let api = browser.send("GET /v1/auth", &["Accept: text/html"], "").await;
        assert_eq!((api.status, api.code().as_str()), (401, "NotPermitted"));
        browser.expect(404, "GET /console/missing.js", "").await;
        browser.expect(404, "GET /console/../v1/status", "").await;

        let wrong = Client { token: "wrong".into(), ..operator.clone() };
        assert_eq!(wrong.expect(401, "POST /v1/auth/session", "").await.header("set-cookie"), None);
        let user = operator.user(json!({"user": "daemon", "read_only": true})).await;
        let signed_in = user.expect(204, "POST /v1/auth/session", "").await;
        let pair = format!("dfs-token={}", user.token);
        let set = format!("{pair}; HttpOnly; SameSite=Strict; Path=/");
        assert_eq!(signed_in.header("set-cookie"), Some(set.as_str()));
        let cookie = format!("Cookie: {pair}");
        let caller = browser.send("GET /v1/auth", &[&cookie], "").await.json();
        assert_eq!((&caller["user"], &caller["admin"]), (&json!("daemon"), &json!(false)));
        assert_eq!((&caller["read_only"], &caller["history"]), (&json!(true), &json!(true)));
        assert_eq!(browser.send("POST /v1/auth/session", &[&cookie], "").await.status, 400);
        let signed_out = browser.send("DELETE /v1/auth/session", &[&cookie], "").await;
        assert_eq!(signed_out.status, 204);
        assert!(signed_out.header("set-cookie").unwrap().starts_with("dfs-token=; Max-Age=0;"));
    });
}

/// The `Set-Cookie` headers of a response.
pub(super) fn cookies(reply: &Answer) -> Vec<&str> {
    reply.head.lines().filter_map(|line| line.strip_prefix("set-cookie: ")).collect()
}

/// Opens a client's link as a browser does, and returns the path of its window.
pub(super) async fn open_window(client: &Client) -> String {
    let query = format!("/?token={}", client.token);
    let opened = client.anonymous().send(&format!("GET {query}"), &["Accept: text/html"], "").await;
    format!("/{}", opened.header("location").unwrap().strip_suffix(&query).unwrap())
}

#[test]
fn window_accepts_only_the_cookie_of_its_link() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let ([_, first, latest], browser) = (operator.users().await, operator.anonymous());
        let (window, other) = (open_window(&first).await, open_window(&latest).await);
        let link = format!("/?token={}", first.token);
        let opened = browser.expect(303, &format!("GET {window}{link}"), "").await;
        let set = format!("dfs-token={}; HttpOnly; SameSite=Strict; Path={window}", first.token);
        assert_eq!((opened.header("location"), cookies(&opened)), (Some("./"), vec![set.as_str()]));
        let misplaced = browser.expect(303, &format!("GET {other}{link}"), "").await;
        assert_eq!(misplaced.header("location").unwrap(), format!("../..{link}"));
        assert!(cookies(&misplaced).is_empty());

        let only = |client: &Client| format!("Cookie: dfs-token={}", client.token);
        let both = format!("{}; dfs-token={}", only(&latest), first.token);
        for (path, user) in [(window.as_str(), "daemon"), (&other, "bin"), ("", "bin")] {
            let caller = browser.send(&format!("GET {path}/v1/auth"), &[&both], "").await;
            assert_eq!(caller.json()["user"], user, "{path}");
        }
        for path in [window.as_str(), "/window/none"] {
            let refused = browser.send(&format!("GET {path}/v1/auth"), &[&only(&latest)], "").await;
            assert_eq!(refused.status, 401, "{path}");
        }
        let members = format!("GET {window}/v1/auth/members");
        assert_eq!(browser.send(&members, &[&both], "").await.status, 403);
        let put = format!("PUT {window}/v1/files/home/a");
        assert_eq!(browser.send(&put, &[&both, "Origin: http://a.example"], "").await.status, 403);
        assert_eq!(browser.send(&put, &[&both], "").await.status, 201);
        first.expect(404, "DELETE /window/a;Path=/v1/auth/session", "").await;

        let entered = browser.send("POST /v1/auth/session?window", &[&only(&first)], "").await;
        assert_eq!(
            format!("/{}", entered.json()["window"].as_str().unwrap()),
            format!("{window}/")
        );
        assert_eq!(cookies(&entered), [&set]);
        let sign_out = format!("DELETE {window}/v1/auth/session");
        for (sent, paths) in [(both, vec![window.as_str()]), (only(&first), vec!["/", &window])] {
            let reply = browser.send(&sign_out, &[&sent], "").await;
            let cleared = cookies(&reply).into_iter().map(|set| set.split_once("Path=").unwrap().1);
            assert_eq!(cleared.collect::<Vec<_>>(), paths);
        }
    });
}

#[test]
fn token_is_for_one_user_and_its_creation_is_audited() {
    run(async {
        let audit = tempfile::NamedTempFile::new().unwrap();
        let (_site, operator) = Client::start(&["--audit", audit.path().to_str().unwrap()]).await;
        for body in [
            json!({"token": true}),
            json!({"token": "yes", "user": "daemon"}),
            json!({"token": true, "user": "no such"}),
            json!({"token": true, "user": "daemon", "admin": true}),
            json!({"token": true, "user": "daemon", "root": true}),
            json!({"token": true, "user": "daemon", "name": "../a"}),
        ] {
            operator.expect(400, "POST /v1/auth/members", &body.to_string()).await;
        }
        assert_eq!(operator.get("/v1/auth/members").await, json!([]));
        let body = json!({"token": true, "user": "daemon", "name": "reports", "path": "/typo"});
        let created = operator.expect(201, "POST /v1/auth/members", &body.to_string()).await.json();
        assert!(created["warning"].as_str().unwrap().contains("does not exist"));
        assert_eq!(operator.get("/v1/auth/members").await[0]["token"], true);
        let log = std::fs::read_to_string(audit.path()).unwrap();
        assert!(
            log.lines().any(|line| line.contains("token") && line.contains("reports")),
            "{log}"
        );
        assert!(!log.contains(created["token"].as_str().unwrap()));
    });
}

#[test]
fn health_and_stores_are_for_operators() {
    run(async {
        let (mut site, operator) = Client::start(&["--num-file-servers=2"]).await;
        let checks = operator.get("/v1/health").await;
        let names = column(&checks, "check");
        assert_eq!(names[..4], ["access", "changes", "space", "stores"]);
        assert!(names.contains(&"data") && names.contains(&"gc"), "{checks}");
        assert_eq!(checks[3]["ok"], false, "one store is missing");
        assert!(checks[3]["hint"].is_string());
        site.add_store("store").await;
        assert_eq!(operator.get("/v1/stores").await["absent"], json!([]));
        assert_eq!(operator.get("/v1/auth").await["admin"], true);
        let root = operator.user(json!({"user": "root"})).await;
        for line in ["GET /v1/health", "GET /v1/stores", "POST /v1/auth/members"] {
            root.expect(403, line, "").await;
        }
    });
}

#[test]
fn denial_names_the_http_user_and_the_remedies() {
    run(async {
        let open = Site::of(Credentials::new(61234, 61234, Vec::new())).await;
        let text = message(&open.put("a", b"").await);
        assert!(text.contains("acted as the user 61234") && text.contains("--http-user"), "{text}");
        assert!(!text.contains("token"), "{text}");
        let caller = open.ask("GET /v1/auth").await.json();
        assert_eq!((&caller["user"], &caller["admin"]), (&json!("61234"), &json!(true)));
        assert_eq!(open.ask("GET /v1/health").await.json()[0]["found"], "no authentication");
        assert_eq!(open.with("PUT /v1/quotas/", "", b"{}").await.status, 403);
        assert_eq!(open.ask("POST /v1/auth/session").await.status, 501);

        let (_site, operator) = Client::start(&[]).await;
        let text = message(&operator.expect(403, "PUT /v1/files/a", "").await);
        assert!(text.contains("the user nobody") && text.contains("token --as"), "{text}");
        let user = operator.user(json!({"user": "daemon"})).await;
        assert!(!message(&user.expect(403, "PUT /v1/files/a", "").await).contains("--http-user"));
    });
}
