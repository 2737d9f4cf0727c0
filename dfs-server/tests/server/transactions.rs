//! Transactions over HTTP.

use crate::harness::run;
use crate::harness::site::{Answer, Site};
use dfs_core::access::Credentials;
use serde_json::{Value, json};
use std::sync::Arc;

async fn transact(site: &Site, document: &Value) -> Answer {
    site.with("POST /v1/transactions", "", document.to_string().as_bytes()).await
}

/// The response to a transaction that must succeed.
async fn done(site: &Site, document: Value) -> Value {
    let answer = transact(site, &document).await;
    assert_eq!(answer.status, 200, "{document}: {}", String::from_utf8_lossy(&answer.body));
    answer.json()
}

#[test]
fn changes_happen_in_their_order_and_reads_come_before_them() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let changes = json!([
            {"do": "mkdir", "path": "d"},
            {"do": "store", "path": "d/a%20b", "text": "first", "mode": "0640"},
            {"do": "store", "path": "d/raw", "base64": "AP8="},
            {"do": "link", "path": "d/too", "to": "d/raw"},
            {"do": "symlink", "path": "d/l", "target": "a%20b"},
        ]);
        done(&site, json!({ "changes": changes })).await;
        let changes = json!([
            {"do": "move", "from": "d/raw", "to": "raw"},
            {"do": "store", "path": "d/a%20b", "text": "second"},
            {"do": "chmod", "path": "d", "mode": "0700"},
            {"do": "remove", "path": "d/l"},
        ]);
        let reads = json!(["d/a%20b", "d/raw"]);
        let read = done(&site, json!({"reads": reads, "changes": changes})).await["reads"].clone();
        assert_eq!((&read[0]["text"], &read[1]["base64"]), (&json!("first"), &json!("AP8=")));
        let file = site.ask("GET /v1/files/d/a%20b").await;
        assert_eq!(file.body, b"second");
        assert_ne!(read[0]["etag"], file.header("etag").unwrap());
        let stat = site.ask("GET /v1/stat/raw").await.json();
        assert_eq!((&stat["links"], &stat["etag"]), (&json!(2), &read[1]["etag"]));
        assert_eq!(site.ask("GET /v1/stat/d").await.json()["mode"], "0700");
        assert_eq!(site.ask("GET /v1/stat/d/a%20b").await.json()["mode"], "0640");
        assert_eq!(site.ask("GET /v1/list/d").await.json()["entries"].as_array().unwrap().len(), 2);
    });
}

#[test]
fn refusal_names_the_condition_or_the_change_and_nothing_happens() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let tag = site.put("a", b"old").await.header("etag").unwrap().to_owned();
        let store = json!({"do": "store", "path": "a", "text": "new"});
        for (conditions, number) in [
            (json!([{"path": "a", "exists": false}]), 0),
            (json!([{"path": "a", "etag": tag}, {"path": "b", "exists": true}]), 1),
            (json!([{"path": "a", "exists": true}, {"path": "a", "etag": "\"2-2\""}]), 1),
        ] {
            let document = json!({"conditions": conditions, "changes": [store]});
            let answer = transact(&site, &document).await;
            assert_eq!((answer.status, answer.code().as_str()), (409, "TxnConflict"));
            assert_eq!(answer.json()["error"]["condition"], number, "{document}");
        }
        for (change, status) in [
            (json!({"do": "remove", "path": "b"}), 404),
            (json!({"do": "mkdir", "path": "a"}), 409),
            (json!({"do": "store", "path": "b/c", "text": ""}), 404),
            (json!({"do": "store", "path": "b"}), 400),
            (json!({"do": "store", "path": "b", "text": "", "mode": "9"}), 400),
            (json!({"do": "stir", "path": "b"}), 400),
        ] {
            let answer = transact(&site, &json!({"changes": [store, change]})).await;
            assert_eq!(answer.status, status, "{change}");
        }
        assert_eq!(site.ask("GET /v1/files/a").await.body, b"old");
        let document = json!({"conditions": [{"path": "a", "etag": tag}], "changes": [store]});
        done(&site, document).await;
        assert_eq!(site.ask("GET /v1/files/a").await.body, b"new");
    });
}

#[test]
fn concurrent_counters_lose_no_update() {
    const EACH: usize = 25;
    run(async {
        let site = Arc::new(Site::of(Credentials::root()).await);
        for name in ["a", "b"] {
            site.put(name, b"0").await;
        }
        let counting = (0..4).map(|_| {
            let site = site.clone();
            tokio::spawn(async move {
                for _ in 0..EACH {
                    while !count(&site).await {}
                }
            })
        });
        for counts in counting.collect::<Vec<_>>() {
            counts.await.unwrap();
        }
        let total = (4 * EACH).to_string();
        for name in ["a", "b"] {
            let file = site.ask(&format!("GET /v1/files/{name}")).await;
            assert_eq!(String::from_utf8(file.body).unwrap(), total);
        }
    });
}

/// Increments both files, which are always equal. Returns false after a conflict.
async fn count(site: &Site) -> bool {
    let reads = done(site, json!({"reads": ["a", "b"]})).await["reads"].clone();
    let text = reads[0]["text"].as_str().unwrap();
    assert_eq!(reads[1]["text"], text);
    let next = (text.parse::<usize>().unwrap() + 1).to_string();
    let document = json!({
        "conditions": [{"path": "a", "etag": reads[0]["etag"]}],
        "changes": [
            {"do": "store", "path": "b", "text": next},
            {"do": "store", "path": "a", "text": next},
        ],
    });
    let answer = transact(site, &document).await;
    assert!([200, 409].contains(&answer.status), "{}", String::from_utf8_lossy(&answer.body));
    answer.status == 200
}

#[test]
fn files_of_one_transaction_are_removed_independently() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let text = |sign: &str, len| sign.repeat(len);
        let sizes = [("a", 100_000), ("b", 5_000_000), ("c", 70_000), ("d", 3), ("e", 6_000_000)];
        let store = |(name, len)| json!({"do": "store", "path": name, "text": text(name, len)});
        done(&site, json!({"changes": sizes.map(store)})).await;
        for (name, len) in sizes {
            let file = site.ask(&format!("GET /v1/files/{name}")).await;
            assert!(file.body == text(name, len).as_bytes(), "{name}");
        }
        for name in ["a", "b", "e"] {
            assert_eq!(site.ask(&format!("DELETE /v1/files/{name}")).await.status, 204);
        }
        site.put("d", b"other").await;
        assert!(site.ask("GET /v1/files/c").await.body == text("c", 70_000).as_bytes());
    });
}
