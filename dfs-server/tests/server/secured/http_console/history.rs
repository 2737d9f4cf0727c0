//! Versions, the trash, snapshots, restores, usage and quotas.

use super::{Client, column};
use crate::harness::run;
use serde_json::json;

#[test]
fn file_is_restored_from_a_version_and_from_a_snapshot() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let [root, user, other] = operator.users().await;
        user.expect(201, "POST /v1/directories/home/d", "").await;
        user.expect(201, "PUT /v1/files/home/d/a%20%FF", "old").await;
        root.change(json!([{"do": "store", "path": "home/d/private", "text": "", "mode": "0600"}]))
            .await;
        other.expect(403, "POST /v1/snapshots/home/d?name=monday", "").await;
        user.expect(201, "POST /v1/snapshots/home/d?name=monday", "").await;
        user.expect(409, "POST /v1/snapshots/home/d?name=monday", "").await;
        user.expect(204, "PUT /v1/files/home/d/a%20%FF", "newer").await;
        let snapshots = &user.get("/v1/snapshots/home/d").await["snapshots"];
        let time = &snapshots[0]["time"];
        assert!(time.as_str().unwrap().ends_with('Z'));
        let listed = json!({"path": "/home/d", "url_path": "/home/d", "name": "monday",
            "time": time, "creator": 1, "creator_name": "daemon", "scheduled": false,
            "removed": false, "expires": null});
        assert_eq!(snapshots, &json!([listed]));

        let versions = user.get("/v1/versions/home/d/a%20%FF").await;
        assert_eq!(column(&versions, "source"), ["snapshot monday", "current"]);
        let (path, id) = (&versions[0]["url_path"], &versions[0]["id"]);
        assert_eq!((path, &versions[0]["size"]), (&json!("/home/d/a%20%FF"), &json!(3)));
        let done = user.restore(200, json!({"path": path, "version": id, "to": "/home/b"})).await;
        assert_eq!((&done["restored"], &done["skipped_paths"]), (&json!(1), &json!([])));
        assert_eq!(user.read("home/b").await, b"old");

        let request = json!({"path": "/home/d", "snapshot": "monday"});
        root.expect(204, "DELETE /v1/files/home/d/private", "").await;
        other.restore(403, request.clone()).await;
        assert_eq!(user.read("home/d/a%20%FF").await, b"newer");
        let done = user.restore(200, request).await;
        assert!(done["undo_snapshot"].is_string());
        assert_eq!(done["skipped_paths"], json!(["/home/d/private"]));
        assert_eq!(user.read("home/d/a%20%FF").await, b"old");

        other.expect(403, "DELETE /v1/snapshots/home/d?name=monday", "").await;
        operator.expect(204, "DELETE /v1/snapshots/home/d?name=monday", "").await;
        user.expect(404, "DELETE /v1/snapshots/home/d?name=monday", "").await;
    });
}

#[test]
fn trash_and_versions_are_hidden_from_other_users_and_outside_the_scope() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let [root, user, other] = operator.users().await;
        user.change(json!([{"do": "mkdir", "path": "home/d", "mode": "0700"},
            {"do": "mkdir", "path": "home/scope"},
            {"do": "store", "path": "home/d/kept", "text": "private"},
            {"do": "store", "path": "home/d/f", "text": "secret"}]))
            .await;
        user.expect(204, "DELETE /v1/files/home/d/f", "").await;
        root.expect(201, "POST /v1/snapshots/home/d?name=private", "").await;
        let trash = user.get("/v1/trash/?recursive=true").await;
        let entry = json!({"path": "/home/d/f", "url_path": "/home/d/f", "kind": "file",
            "id": trash["entries"][0]["id"].as_str().unwrap(),
            "time": trash["entries"][0]["time"], "remover": 1, "remover_name": "daemon",
            "owner": 1, "owner_name": "daemon", "bytes": 512, "entries": 1});
        assert_eq!((&trash["entries"], &trash["omitted"]), (&json!([entry]), &json!(0)));

        let scoped = operator.user(json!({"user": "root", "path": "/home/scope"})).await;
        for (client, status) in [(&other, 403), (&scoped, 404)] {
            assert_eq!(client.get("/v1/trash/").await["entries"], json!([]));
            assert_eq!(client.get("/v1/snapshots/").await["snapshots"], json!([]));
            assert_eq!(client.expect(200, "DELETE /v1/trash/", "").await.json()["purged"], 0);
            for path in ["versions/home/d/f", "versions/home/d/kept", "usage/home/d"] {
                client.expect(status, &format!("GET /v1/{path}"), "").await;
            }
            client.restore(status, json!({"path": "/home/d/f", "trash": true})).await;
        }
        scoped.expect(400, "GET /v1/versions/../d/kept", "").await;
        scoped.restore(400, json!({"path": "/../d/f", "trash": true})).await;
        let reader = operator.user(json!({"user": "daemon", "read_only": true})).await;
        reader.expect(403, "DELETE /v1/trash/", "").await;
        reader.expect(403, "POST /v1/snapshots/home/d?name=a", "").await;
        reader.restore(403, json!({"path": "/home/d/f", "trash": true})).await;

        user.restore(200, json!({"path": "/home/d/f", "trash": true})).await;
        assert_eq!(user.read("home/d/f").await, b"secret");
        user.expect(204, "DELETE /v1/files/home/d/f", "").await;
        assert_eq!(user.expect(200, "DELETE /v1/trash/home", "").await.json()["purged"], 1);
        assert_eq!(user.get("/v1/trash/").await["entries"], json!([]));
    });
}

#[test]
fn regression_identity_says_whether_a_purge_deletes_the_files_of_other_users() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let [root, user, other] = operator.users().await;
        user.expect(201, "PUT /v1/files/home/f", "text").await;
        user.expect(204, "DELETE /v1/files/home/f", "").await;
        // The operator is an administrator without privileges on files, and root is the reverse.
        for (client, purged) in [(&other, 0), (&operator, 0), (&root, 1)] {
            assert_eq!(client.get("/v1/auth").await["privileged"], purged == 1);
            assert_eq!(client.expect(200, "DELETE /v1/trash/", "").await.json()["purged"], purged);
        }
    });
}

#[test]
fn only_an_administrator_sets_a_quota_and_usage_counts_towards_it() {
    run(async {
        let audit = tempfile::NamedTempFile::new().unwrap();
        let (_site, operator) = Client::start(&["--audit", audit.path().to_str().unwrap()]).await;
        let [root, user, other] = operator.users().await;
        user.change(json!([{"do": "mkdir", "path": "home/d", "mode": "0700"},
            {"do": "store", "path": "home/d/f", "text": "12345"}]))
            .await;
        let entry = |bytes: u64, files: u64, closed: bool| {
            json!({"after": null, "entries": [{"path": "/home/d", "url_path": "/home/d",
                "bytes": bytes, "files": files, "closed": closed}]})
        };
        assert_eq!(user.get("/v1/usage/home").await, entry(512, 1, false));
        assert_eq!(other.get("/v1/usage/home").await, entry(0, 0, true));

        let limits = r#"{"bytes": null, "inodes": 2}"#;
        root.expect(403, "PUT /v1/quotas/home", limits).await;
        operator.expect(204, "PUT /v1/quotas/home", limits).await;
        assert!(std::fs::read_to_string(audit.path()).unwrap().contains("set quotas"));
        let quota = json!({"kind": "directory", "path": "/home", "url_path": "/home", "id": null,
            "uid": null, "gid": null, "name": null,
            "used_bytes": 512, "used_inodes": 2, "bytes": null, "inodes": 2});
        assert_eq!(user.get("/v1/quotas").await, json!([quota]));
        user.expect(507, "PUT /v1/files/home/more", "").await;
        for _ in 0..2 {
            operator.expect(204, "PUT /v1/quotas/home", r#"{"bytes": null, "inodes": null}"#).await;
        }
        assert_eq!(operator.get("/v1/quotas").await, json!([]));
    });
}

#[test]
fn invalid_requests_are_refused() {
    run(async {
        let (_site, operator) = Client::start(&["--http-user=root"]).await;
        operator.expect(201, "PUT /v1/files/f", "").await;
        for (status, line, body) in [
            (400, "POST /v1/restore", r#"{"path": "/f"}"#),
            (400, "POST /v1/restore", r#"{"path": "/f", "trash": true, "version": "1"}"#),
            (400, "POST /v1/restore", r#"{"path": "/%", "trash": true}"#),
            (400, "POST /v1/restore", r#"{"path": "/f", "trash": true, "too": "/g"}"#),
            (404, "POST /v1/restore", r#"{"path": "/f", "version": "0"}"#),
            (404, "POST /v1/restore", r#"{"path": "/f", "snapshot": "none"}"#),
            (400, "POST /v1/snapshots/", ""),
            (400, "POST /v1/snapshots/?name=a/b", ""),
            (400, "GET /v1/trash/?recursive=maybe", ""),
            (400, "DELETE /v1/trash/?recursive=true", ""),
            (404, "GET /v1/versions/none", ""),
            (409, "GET /v1/versions/", ""),
            (400, "GET /v1/usage/?after=x", ""),
            (400, "PUT /v1/quotas/", r#"{"bytes": -1}"#),
            (400, "PUT /v1/quotas/", r#"{"byte": 1}"#),
            (404, "PUT /v1/quotas/none", "{}"),
            (409, "PUT /v1/quotas/f", r#"{"bytes": 1}"#),
        ] {
            operator.expect(status, line, body).await;
        }
    });
}

#[test]
fn server_without_history_says_so() {
    run(async {
        let (_site, operator) = Client::start(&["--no-history"]).await;
        assert_eq!(operator.get("/v1/auth").await["history"], false);
        for route in ["versions/f", "trash/", "snapshots/", "usage/", "quotas"] {
            operator.expect(501, &format!("GET /v1/{route}"), "").await;
        }
    });
}
