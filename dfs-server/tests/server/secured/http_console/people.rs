//! Several people: their names, a guest's link, a shared directory in the trash, and leaving.

use super::{Client, column};
use crate::harness::run;
use serde_json::json;

#[test]
fn regression_confined_read_only_link_shows_only_present_files() {
    run(async {
        let (site, operator) = Client::start(&[]).await;
        let [_, user, _] = operator.users().await;
        user.change(json!([{"do": "mkdir", "path": "home/d"},
            {"do": "store", "path": "home/d/paper", "text": "text"},
            {"do": "store", "path": "home/d/salaries", "text": "private"}]))
            .await;
        user.expect(201, "POST /v1/snapshots/home/d?name=s", "").await;
        user.expect(204, "DELETE /v1/files/home/d/salaries", "").await;
        let old = user.get("/v1/stat/home/d/.snapshots/s/salaries").await["inode"].take();
        let old_dir = user.get("/v1/stat/home/d/.snapshots/s").await["inode"].as_u64().unwrap();

        let mut rights = json!({"user": "daemon", "path": "/home/d", "read_only": true});
        let guest = operator.user(rights.clone()).await;
        rights["history"] = true.into();
        let allowed = operator.user(rights).await;
        let command = ["token", "--as=daemon", "--path=/home/d", "--read-only", "--history"];
        let link = String::from_utf8(site.command(&command).stdout).unwrap();
        let token = link.trim().split_once("?token=").unwrap().1.into();
        let by_command = Client { token, ..operator.clone() };

        assert_eq!(guest.get("/v1/list/").await["entries"][0]["user"], "daemon");
        for (client, history) in [(&guest, false), (&allowed, true), (&by_command, true)] {
            assert_eq!(client.get("/v1/auth").await["history"], history);
        }
        for (refusal, path) in [
            (403, "trash/"),
            (403, "versions/paper"),
            (403, "snapshots/"),
            (404, "list/.snapshots"),
            (404, "stat/.snapshots/s"),
            (404, "files/.snapshots/@0s%20ago/paper"),
            (404, "files/.snapshots/s/salaries"),
            (404, "names/.snapshots/s"),
            (404, "archive/.snapshots/s"),
            (404, "archive/?name=.snapshots"),
            (404, &format!("fetch/{old}")),
        ] {
            allowed.expect(200, &format!("GET /v1/{path}"), "").await;
            guest.expect(refusal, &format!("GET /v1/{path}"), "").await;
        }
        // The status must not reveal that the file existed.
        guest.expect(404, "GET /v1/stat/.snapshots/s/salaries/x", "").await;
        let page = guest.send(&format!("GET /v1/list/?after={old_dir:x}-0-"), &[], "").await;
        assert!(!String::from_utf8_lossy(&page.body).contains("salaries"));
    });
}

#[test]
fn regression_restore_counts_the_files_of_others_that_stay_in_the_trash() {
    run(async {
        let (_site, operator) = Client::start(&[]).await;
        let [root, owner, colleague] = operator.users().await;
        owner.change(json!([{"do": "mkdir", "path": "home/d", "mode": "0777"}])).await;
        owner.expect(201, "PUT /v1/files/home/d/a", "a").await;
        colleague.expect(201, "PUT /v1/files/home/d/b", "b").await;
        colleague.expect(204, "DELETE /v1/files/home/d?recursive=true", "").await;

        let trash = colleague.get("/v1/trash/").await;
        assert_eq!(column(&trash["entries"], "remover_name"), ["bin"]);
        let own = json!({"uid": 2, "user": "bin", "entries": 1, "bytes": 512});
        assert_eq!(trash["purge"], json!({"entries": 1, "bytes": 512, "owners": [own]}));
        let all = root.get("/v1/trash/").await;
        assert_eq!(column(&all["purge"]["owners"], "user"), ["daemon", "bin"]);

        let request = json!({"path": "/home/d", "trash": true});
        for (client, expected) in [(&owner, [2, 1, 1]), (&colleague, [1, 0, 0])] {
            let done = client.restore(200, request.clone()).await;
            let counts = ["restored", "skipped", "left_of_others"].map(|key| done[key].as_u64());
            assert_eq!(counts, expected.map(Some), "{done}");
        }
        assert_eq!(column(&root.get("/v1/list/home/d").await["entries"], "user").len(), 2);
        assert_eq!(root.get("/v1/stat/home/d/b").await["user"], "bin");
    });
}

#[test]
fn revocation_names_the_remaining_access_and_a_user_leaves_in_one_step() {
    run(async {
        let (site, operator) = Client::start(&[]).await;
        let link = async |name, user| operator.user(json!({"name": name, "user": user})).await;
        let (tablet, phone) = (link("tablet", "daemon").await, link("phone", "bin").await);
        for (name, user) in [("laptop", "daemon"), ("old", "1"), ("spare", "daemon")] {
            site.invite(name, &["--as", user]);
        }
        site.invite("ws", &["--host"]);
        let reply = operator.expect(200, "DELETE /v1/auth/members/laptop", "").await.json();
        assert_eq!(reply["remaining"], json!(["old", "spare", "tablet"]));
        let warning = String::from_utf8(site.command(&["revoke", "old"]).stderr).unwrap();
        assert!(warning.contains("daemon still has access through: spare, tablet;"), "{warning}");

        phone.expect(403, "DELETE /v1/auth/users/daemon", "").await;
        operator.expect(404, "DELETE /v1/auth/users/no-such-user", "").await;
        let reply = operator.expect(200, "DELETE /v1/auth/users/daemon", "").await.json();
        assert_eq!(
            reply,
            json!({"user": "daemon", "revoked": ["spare", "tablet"], "hosts": ["ws"]})
        );
        tablet.expect(401, "GET /v1/list/", "").await;
        phone.expect(200, "GET /v1/list/", "").await;
        assert_eq!(site.command(&["revoke", "--user", "bin"]).stdout, b"revoked phone\n");
        phone.expect(401, "GET /v1/list/", "").await;
        assert_eq!(column(&operator.get("/v1/auth/members").await, "name"), ["ws"]);
    });
}
