//! A name server with separate file stores.

use super::*;
use dfs_proto::v1::{DrainReq, StoresReq};
use std::fs;

const FILES: [&str; 3] = ["a", "b", "c"];

pub(super) fn store(dir: &Path, name: &str, names: &Server) -> Server {
    start(dir, name, &["--role", "store", "--name-server", &names.address])
}

pub(super) async fn registered(names: &Server) -> Vec<String> {
    let Ok(reply) = names.names().stores(StoresReq {}).await else { return Vec::new() };
    reply.into_inner().stores.into_iter().map(|store| store.address).collect()
}

pub(super) async fn until_registered(names: &Server, count: usize) {
    until("the stores register", async || (registered(names).await.len() == count).then_some(()))
        .await;
}

pub(super) async fn until_logged(server: &Server, text: &str) {
    until(text, async || server.log().contains(text).then_some(())).await;
}

async fn until_holds(store: &Server, count: usize) {
    until("the store has its replicas", async || (objects(store).len() == count).then_some(()))
        .await;
}

/// A name server and two stores that both hold [`FILES`].
async fn cluster(dir: &Path) -> (Server, [Server; 2]) {
    // Without history, a removed file is garbage immediately.
    let args = ["--role=name", "--num-file-servers=2", "--replicas=2", "--no-history"];
    let names = start(dir, "names", &args);
    let stores = ["one", "two"].map(|name| store(dir, name, &names));
    until_registered(&names, 2).await;
    write(&names, &FILES).await;
    (names, stores)
}

pub(super) async fn drain(names: &Server, store: &Server) {
    let request = DrainReq { store: store.address.clone(), undo: false };
    names.names().drain(request).await.unwrap().into_inner().into_result().unwrap();
}

fn remove_index(store: &Server) {
    for suffix in ["", "-wal", "-shm"] {
        let _ = fs::remove_file(store.data_dir.join(format!("copies.db{suffix}")));
    }
}

#[tokio::test]
async fn stores_refuse_a_name_server_of_another_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let (mut names, [mut one, mut two]) = cluster(dir.path()).await;
    let own_id = id(&names).await;
    names.kill();
    two.kill();
    // Without any record, only its contents tell where it belongs.
    remove_index(&two);
    fs::remove_file(two.data_dir.join("objects/identity")).unwrap();
    let right = std::mem::replace(&mut names.data_dir, dir.path().join("empty"));
    names.begin();
    two.begin();
    until_logged(&one, &format!("--abandon {own_id}")).await;
    until_logged(&two, "--abandon unknown").await;
    assert!(one.log().contains(&id(&names).await) && registered(&names).await.is_empty());
    one.kill();
    one.args.extend(["--abandon".into(), own_id]);
    one.begin();
    until_registered(&names, 1).await;
    assert_eq!(objects(&one), [""; 0], "they are in quarantine");
    one.args[5] = id(&names).await;
    names.kill();
    one.kill();
    names.data_dir = right;
    names.begin();
    until_registered(&names, 1).await;
    two.kill();
    one.begin();
    until_holds(&one, FILES.len()).await;
    assert_readable(&names, &FILES).await;
}

#[tokio::test]
async fn returning_store_restores_needed_replicas_and_quarantines_deleted_ones() {
    for loses_index in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (mut names, [mut one, mut two]) = cluster(dir.path()).await;
        one.kill();
        client(&names).await.delete("c", false).await.unwrap();
        until("the row is gone", async || {
            (gc(&names, CleanReq::default()).await.waiting == 0 && objects(&two).len() == 2)
                .then_some(())
        })
        .await;
        two.kill();
        names.kill();
        fs::copy(names.data_dir.join("maxver"), names.data_dir.join("minver")).unwrap();
        if loses_index {
            remove_index(&one);
        }
        names.begin();
        one.begin();
        until_registered(&names, 1).await;
        assert_eq!(objects(&one).len(), 2);
        assert_readable(&names, &FILES[..2]).await;
        assert!(client(&names).await.stat("c").await.is_err());
        assert!(fs::read_dir(one.data_dir.join("objects/quarantine")).unwrap().count() >= 1);
    }
}

#[tokio::test]
async fn drain_drops_a_replica_only_after_another_was_verified() {
    let dir = tempfile::tempdir().unwrap();
    let (names, [one, two]) = cluster(dir.path()).await;
    // The table still lists these replicas.
    let corrupt = r#"for f in "$1"/objects/*/*/*; do printf X | dd of="$f" bs=1 seek=9 conv=notrunc status=none; done"#;
    assert!(
        Command::new("sh")
            .args(["-c", corrupt, "sh"])
            .arg(&two.data_dir)
            .status()
            .unwrap()
            .success()
    );
    drain(&names, &one).await;
    until_holds(&one, 0).await;
    assert_readable(&names, &FILES).await;
    drain(&names, &two).await;
    let three = store(dir.path(), "three", &names);
    until_holds(&three, FILES.len()).await;
    until_holds(&two, 0).await;
    assert_readable(&names, &FILES).await;
}

#[tokio::test]
async fn stores_reveal_a_rollback_of_the_whole_name_server() {
    let dir = tempfile::tempdir().unwrap();
    let (mut names, stores) = cluster(dir.path()).await;
    names.kill();
    let older = dir.path().join("older");
    copy_directory(&names, &older);
    names.begin();
    until_registered(&names, 2).await;
    write(&names, &["new"]).await;
    names.kill();
    let newer = std::mem::replace(&mut names.data_dir, older);
    names.begin();
    until_registered(&names, 2).await;
    client(&names).await.delete("a", false).await.unwrap();
    until_quarantined(&names, 2).await;
    let reply = gc(&names, CleanReq { purge_quarantine: true, ..CleanReq::default() }).await;
    assert!(!reply.suspended.is_empty() && reply.purged == 0);
    assert!(stores.iter().all(|store| objects(store).len() == FILES.len()));
    names.kill();
    names.data_dir = newer;
    names.begin();
    until_registered(&names, 2).await;
    assert_readable(&names, &["a", "b", "c", "new"]).await;
}

#[tokio::test]
async fn clone_of_a_store_does_not_take_over_its_address() {
    let dir = tempfile::tempdir().unwrap();
    let (names, [one, _two]) = cluster(dir.path()).await;
    let args = ["--role", "store", "--name-server", &names.address, "--advertise", &one.address];
    let clone = start(dir.path(), "clone", &args);
    until_logged(&clone, "another running file store announces").await;
    client(&names).await.delete("a", false).await.unwrap();
    until_holds(&one, FILES.len() - 1).await;
}

/// Restarts a store, and waits until it has registered.
async fn restart(store: &mut Server) {
    store.kill();
    let registrations = |store: &Server| store.log().matches("registered with the name").count();
    let before = registrations(store);
    store.begin();
    until("the store registers", async || (registrations(store) > before).then_some(())).await;
}

fn copy_directory(from: &Server, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([&from.data_dir, to]).status().unwrap().success());
}

#[tokio::test]
async fn regression_copy_of_a_running_store_does_not_join() {
    let dir = tempfile::tempdir().unwrap();
    let (names, [mut one, _two]) = cluster(dir.path()).await;
    one.kill();
    copy_directory(&one, &dir.path().join("copy"));
    restart(&mut one).await;
    let mut copy = store(dir.path(), "copy", &names);
    until_logged(&copy, &format!("and {} use copies of one data directory", one.address)).await;
    restart(&mut one).await;
    assert!(!registered(&names).await.contains(&copy.address));
    assert_eq!(objects(&one).len(), FILES.len());

    one.kill();
    copy.kill();
    copy.begin();
    until_logged(&copy, "it was refused as a copy").await;

    // Without the original, a new copy is a store that has moved.
    copy_directory(&one, &dir.path().join("moved"));
    let moved = store(dir.path(), "moved", &names);
    until_logged(&moved, "registered with the name server").await;
    let stores = registered(&names).await;
    assert!(stores.contains(&moved.address) && !stores.contains(&one.address), "{stores:?}");
    one.begin();
    until_logged(&one, "remove the file 'store-id'").await;
    fs::remove_file(one.data_dir.join("store-id")).unwrap();
    restart(&mut one).await;
    assert_eq!(registered(&names).await.len(), 3);
    assert_readable(&names, &FILES).await;
}

#[tokio::test]
async fn copy_of_an_empty_store_is_a_new_store() {
    let dir = tempfile::tempdir().unwrap();
    let mut names = start(dir.path(), "names", &["--role=name", "--num-file-servers=2"]);
    names.kill();
    let mut one = store(dir.path(), "one", &names);
    until("the store has an ID", async || one.data_dir.join("store-id").exists().then_some(()))
        .await;
    one.kill();
    copy_directory(&one, &dir.path().join("two"));
    let _two = store(dir.path(), "two", &names);
    one.begin();
    names.begin();
    until_registered(&names, 2).await;
}
