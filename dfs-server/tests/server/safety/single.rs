//! A single server.

use super::*;
use std::fs;

#[tokio::test]
async fn missing_empty_or_foreign_metadata_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (mut server, mut other) = (start(dir.path(), "data", &[]), start(dir.path(), "other", &[]));
    write(&server, &["a"]).await;
    write(&other, &["b"]).await;
    let (own_id, other_id) = (id(&server).await, id(&other).await);
    server.kill();
    other.kill();
    let (saved, meta) = (dir.path().join("saved"), server.data_dir.join("meta.db"));
    copy_metadata(&server.data_dir, &saved);
    for has_record in [true, false] {
        fs::remove_file(&meta).unwrap();
        assert!(server.refusal().await.contains("its meta.db is missing"));
        fs::write(&meta, "").unwrap();
        assert!(server.refusal().await.contains("its meta.db is empty"));
        copy_metadata(&other.data_dir, &server.data_dir);
        let refusal = server.refusal().await;
        match has_record {
            true => assert!(
                refusal.contains(&format!("--abandon {own_id}")) && refusal.contains(&other_id)
            ),
            false => assert!(refusal.contains("--abandon unknown"), "{refusal}"),
        }
        // As an earlier release leaves the directory.
        let _ = fs::remove_file(server.data_dir.join("objects/identity"));
    }
    copy_metadata(&saved, &server.data_dir);
    server.begin();
    assert_readable(&server, &["a"]).await;
    assert_eq!(gc(&server, CleanReq::default()).await.suspended, "");
}

#[tokio::test]
async fn abandoned_file_system_is_quarantined_and_can_come_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start(dir.path(), "data", &[]);
    write(&server, &["a"]).await;
    let (first, saved) = (id(&server).await, dir.path().join("saved"));
    server.kill();
    copy_metadata(&server.data_dir, &saved);
    fs::remove_file(server.data_dir.join("meta.db")).unwrap();
    server.args = vec!["--abandon".into(), "0000000000000001".into()];
    server.refusal().await;
    server.args[1].clone_from(&first);
    server.begin();
    until_quarantined(&server, 1).await;
    server.args[1] = id(&server).await;
    server.kill();
    copy_metadata(&saved, &server.data_dir);
    server.begin();
    assert_eq!(client(&server).await.get("a", None).await, Ok(content("a")));
}

#[tokio::test]
async fn older_metadata_deletes_nothing_and_newer_metadata_finds_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start(dir.path(), "data", &["--no-history"]);
    let (older, newer) = (dir.path().join("older"), dir.path().join("newer"));
    for (name, saved) in [("old", &older), ("new", &newer)] {
        write(&server, &[name]).await;
        server.kill();
        copy_metadata(&server.data_dir, saved);
        server.begin();
    }
    server.kill();
    copy_metadata(&older, &server.data_dir);
    server.begin();
    client(&server).await.delete("old", false).await.unwrap();
    until_quarantined(&server, 1).await;
    server.kill();
    server.begin();
    let reply = gc(&server, CleanReq { purge_quarantine: true, ..CleanReq::default() }).await;
    assert!(reply.suspended.contains("--accept-history"), "a restart does not lift it");
    assert_eq!((reply.removed, reply.purged, status(&server).await.quarantined), (0, 0, 1));
    server.kill();
    copy_metadata(&newer, &server.data_dir);
    server.begin();
    assert_readable(&server, &["old", "new"]).await;
    let reply = gc(&server, CleanReq { accept_history: true, ..CleanReq::default() }).await;
    assert_eq!((reply.suspended.as_str(), reply.quarantined), ("", 0));
    client(&server).await.delete("old", false).await.unwrap();
    until("garbage is deleted", async || (objects(&server).len() == 1).then_some(())).await;
}
