//! Background work follows change, not size, and renewal by watermark keeps the rules of `minver`.

mod benchmark;
mod failover;
mod populated;

use super::site::{Server, put, until};
use dfs_proto::call::Reply;
use dfs_proto::v1::{BumpVersionReq, DeleteCopyReq, StoreTarget, Watermark};
use populated::{Populated, object, object_path};
use std::fs;
use std::path::Path;
use std::process::Command;

/// A renewal is possible every second. The shortest interval between full passes is 7.5 s.
const TIMERS: &str = "repair=500ms,renewal=900ms";
/// A renewal is due after this many versions were used.
const RENEWAL_VERSIONS: u64 = 11;

async fn start(dir: &Path, objects: u64) -> Populated {
    let mut cluster = Populated::new(dir, objects, TIMERS).await;
    cluster.names.begin();
    renew(&cluster).await;
    cluster
}

/// Uses up enough versions for a renewal, and returns the last.
async fn use_versions(cluster: &Populated) -> Option<u64> {
    let mut version = None;
    for _ in 0..RENEWAL_VERSIONS {
        let request = dfs_proto::v1::DoCreateReq { path: "/unused".into() };
        let reply = cluster.names.names().do_create(request).await.ok()?;
        version = Some(reply.into_inner().into_result().ok()?.version);
    }
    version
}

/// Waits until `minver` has passed all versions in use now.
async fn renew(cluster: &Populated) {
    let version = until("the cluster is ready", || use_versions(cluster)).await;
    until("minver advances", async || {
        use_versions(cluster).await;
        (cluster.minver() > version).then_some(())
    })
    .await;
}

async fn until_logged(cluster: &Populated, text: &str) {
    until(text, async || {
        use_versions(cluster).await;
        cluster.names.log().contains(text).then_some(())
    })
    .await;
}

async fn lists(store: &Server, name: &str) -> bool {
    store.listed().await.iter().any(|copy| copy.name == name && !copy.tombstone)
}

/// Waits until each store has applied the current `minver`.
async fn until_applied(cluster: &Populated) {
    let minver = cluster.minver();
    for store in &cluster.stores {
        let is_applied = |line: &str| {
            let raised = line.split_once("minver was raised minver=");
            raised.is_some_and(|(_, rest)| {
                rest.split(' ').next().unwrap().parse::<u64>().unwrap() >= minver
            })
        };
        until("minver is applied", async || store.log().lines().any(is_applied).then_some(()))
            .await;
    }
}

fn quarantined(store: &Server) -> usize {
    fs::read_dir(store.data_dir.join("objects/quarantine")).map_or(0, Iterator::count)
}

#[tokio::test]
async fn small_changes_and_renewals_touch_few_rows() {
    const OBJECTS: u64 = 3000;
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path(), OBJECTS).await;
    // The passes that follow a start read everything, and nothing announces their end.
    until("no process reads a row per object", async || {
        let before = cluster.rows().await;
        cluster.write_and_delete(3).await;
        // Each takes two seconds or more, so they outlast the shortest interval of full passes.
        for _ in 0..4 {
            renew(&cluster).await;
        }
        let used = cluster.rows().await.into_iter().zip(before).map(|(now, then)| now.since(then));
        let used: Vec<_> = used.collect();
        println!("{used:?}");
        assert!(used.iter().all(|rows| (1..OBJECTS / 10).contains(&rows.written)), "{used:?}");
        used.iter().all(|rows| rows.read < OBJECTS / 3).then_some(())
    })
    .await;
    until_applied(&cluster).await;
    let minver = cluster.minver();
    for store in &cluster.stores {
        let listed = store.listed().await;
        assert!(listed.len() as u64 >= OBJECTS && listed.iter().all(|copy| copy.version >= minver));
        assert_eq!(quarantined(store), 0);
    }
}

#[tokio::test]
async fn files_outlive_minver_only_while_they_are_needed() {
    let dir = tempfile::tempdir().unwrap();
    // Enough objects that no periodic full pass helps.
    let cluster = start(dir.path(), 1000).await;
    for path in ["/kept", "/unlinked", "/deleted"] {
        put(&cluster.names, path, b"data").await;
    }
    renew(&cluster).await;
    // This leaves no tombstone.
    cluster.client().await.delete("unlinked", false).await.unwrap();
    let request = DeleteCopyReq { name: "/deleted".into(), ..DeleteCopyReq::default() };
    cluster.stores[0].store().delete(request).await.unwrap().into_inner().into_result().unwrap();
    until("the stores forget both files and the tombstone", async || {
        use_versions(&cluster).await;
        let mut listed = cluster.stores[0].listed().await;
        listed.extend(cluster.stores[1].listed().await);
        listed.iter().all(|copy| copy.name == "/kept" || !copy.name.starts_with('/')).then_some(())
    })
    .await;
    assert!(lists(&cluster.stores[0], "/kept").await && lists(&cluster.stores[1], "/kept").await);
    let mut client = cluster.client().await;
    assert_eq!(client.get("kept", None).await.unwrap(), b"data");
    assert!(client.stat("deleted").await.is_err());
}

#[tokio::test]
async fn rolled_back_store_keeps_its_old_watermark_and_brings_nothing_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), 100).await;
    put(&cluster.names, "/gone", b"data").await;
    renew(&cluster).await;
    let (current, older) = (cluster.stores[0].data_dir.clone(), dir.path().join("older"));
    cluster.stores[0].kill();
    assert!(Command::new("cp").arg("-a").args([&current, &older]).status().unwrap().success());
    cluster.stores[0].begin();
    cluster.client().await.delete("gone", false).await.unwrap();
    renew(&cluster).await;
    cluster.stores[0].kill();
    cluster.stores[0].data_dir = older;
    cluster.stores[0].begin();
    renew(&cluster).await;
    let store = &cluster.stores[0];
    assert!(!lists(store, "/gone").await && cluster.client().await.stat("gone").await.is_err());
    assert!(quarantined(store) >= 1, "the object of the deleted file");
    assert!((0..100).all(|n| object_path(&store.data_dir, object(0, n)).exists()));
}

#[tokio::test]
async fn regression_whole_file_is_replicated_after_minver_has_passed_its_version() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), 100).await;
    put(&cluster.names, "/kept", b"data").await;
    renew(&cluster).await;
    cluster.stores[0].kill();
    cluster.stores[0].data_dir = dir.path().join("new-disk");
    cluster.stores[0].begin();
    until("the new disk has the file", async || {
        lists(&cluster.stores[0], "/kept").await.then_some(())
    })
    .await;
    renew(&cluster).await;
}

#[tokio::test]
async fn minver_waits_while_a_referenced_object_has_no_replica() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), 1000).await;
    let paths = cluster.stores.each_ref().map(|store| object_path(&store.data_dir, object(0, 0)));
    let content = fs::read(&paths[0]).unwrap();
    cluster.stores.iter_mut().for_each(Server::kill);
    paths.iter().for_each(|path| fs::remove_file(path).unwrap());
    cluster.stores.iter_mut().for_each(Server::begin);
    until_logged(&cluster, "minver stays: objects have too few renewed replicas").await;
    // Later attempts check only what has changed. Each uses one version.
    let (minver, first) = (cluster.minver(), use_versions(&cluster).await.unwrap());
    let own = std::cell::Cell::new(0);
    until("two more attempts have ended", async || {
        own.set(own.get() + RENEWAL_VERSIONS);
        (use_versions(&cluster).await.unwrap() >= first + own.get() + 3).then_some(())
    })
    .await;
    assert_eq!(cluster.minver(), minver);
    cluster.stores[0].kill();
    fs::write(&paths[0], &content).unwrap();
    cluster.stores[0].begin();
    renew(&cluster).await;
    assert_eq!(fs::read(&paths[1]).unwrap(), content, "the lost replica was recreated");
}

#[tokio::test]
async fn watermark_request_needs_the_right_target() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path(), 100).await;
    let other = Some(StoreTarget { file_system_id: 1, instance: 1 });
    for (target, code) in [(None, dfs_core::Code::Invalid), (other, dfs_core::Code::Stale)] {
        let watermark = Some(Watermark { target, version: 1 << 40, ..Watermark::default() });
        let request = BumpVersionReq { watermark, ..BumpVersionReq::default() };
        let reply = cluster.stores[0].store().bump_version(request).await.unwrap().into_inner();
        assert_eq!(reply.into_result().unwrap_err().code, code);
    }
    assert!(cluster.stores[0].listed().await.iter().all(|copy| copy.version < 1 << 40));
}
