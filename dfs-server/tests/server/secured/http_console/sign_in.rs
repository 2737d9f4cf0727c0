//! Signing in, users' tokens, the caller's identity and the operator routes.

use super::{Client, column, message};
use crate::harness::run;
use crate::harness::site::Site;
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
