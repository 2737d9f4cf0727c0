//! Health checks report the outcome of work that fails behind a live heartbeat.

use super::cluster::{drain, store, until_registered};
use super::*;
use dfs_proto::v1::{DrainReq, HealthCheck, HealthReq, StoresReq};
use std::fs;

async fn checks(server: &Server, obstacles_only: bool) -> Vec<HealthCheck> {
    let request = HealthReq { obstacles_only, ..HealthReq::default() };
    client(server).await.admin.health(request).await.unwrap().into_inner().checks
}

/// Waits until a check has this state, and returns what it has found.
async fn until_check(server: &Server, name: &str, state: &str) -> String {
    until(&format!("{name} is {state}"), async || {
        let check = checks(server, false).await.into_iter().find(|check| check.name == name)?;
        let passed = if check.warning { "warning" } else { "ok" };
        (state == if check.ok { passed } else { "FAILED" }).then_some(check.found)
    })
    .await
}

async fn with_one_store(dir: &Path) -> (Server, Server) {
    let names = start(dir, "names", &["--role=name", "--replicas=2"]);
    let one = store(dir, "one", &names);
    until_registered(&names, 1).await;
    (names, one)
}

/// The files of a store's objects, including metadata records.
fn object_files(store: &Server) -> Vec<PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path());
    list(store.data_dir.join("objects")).flat_map(list).flat_map(list).collect()
}

#[tokio::test]
async fn regression_idle_single_server_notices_that_its_disk_takes_no_writes() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), "server", &[]);
    until_check(&server, "commits", "ok").await;
    let (temp, moved) = (server.data_dir.join("objects/tmp"), dir.path().join("moved"));
    fs::rename(&temp, &moved).unwrap();
    assert!(until_check(&server, "disk", "FAILED").await.contains("objects/tmp"));
    assert_eq!(Vec::from_iter(checks(&server, true).await.into_iter().map(|it| it.name)), ["disk"]);
    fs::rename(&moved, &temp).unwrap();
    until("the disk works", async || {
        checks(&server, false).await.iter().all(|check| check.ok && !check.warning).then_some(())
    })
    .await;
}

#[tokio::test]
async fn regression_store_whose_index_refuses_writes_is_reported_until_it_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let (names, one) = with_one_store(dir.path()).await;
    let two = store(dir.path(), "two", &names);
    until_registered(&names, 2).await;
    let index = rusqlite::Connection::open(two.data_dir.join("copies.db")).unwrap();
    let refuse = "BEGIN SELECT RAISE(FAIL, 'refused by the test'); END";
    let triggers = format!(
        "CREATE TRIGGER copies BEFORE INSERT ON copy {refuse};
         CREATE TRIGGER probes BEFORE INSERT ON note WHEN new.name = '' {refuse}"
    );
    index.execute_batch(&triggers).unwrap();
    write(&names, &["a"]).await;
    until("the store is reported", async || {
        let found = until_check(&names, "stores", "FAILED").await;
        let is_named = found.contains(&format!("read-only: {}", two.address));
        (is_named && found.contains("refused by the test")).then_some(())
    })
    .await;
    index.execute_batch("DROP TRIGGER copies; DROP TRIGGER probes").unwrap();
    for check in ["stores", "replicas", "repair"] {
        until_check(&names, check, "ok").await;
    }
    assert_eq!(objects(&one), objects(&two));
}

#[tokio::test]
async fn regression_repair_that_keeps_failing_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (names, one) = with_one_store(dir.path()).await;
    write(&names, &["a"]).await;
    let name = objects(&one).remove(0);
    let file = object_files(&one).into_iter().find(|file| file.ends_with(&name)).unwrap();
    let intact = fs::read(&file).unwrap();
    fs::write(&file, [b"corrupt", &intact[7..]].concat()).unwrap();
    let two = store(dir.path(), "two", &names);
    assert!(until_check(&names, "repair", "FAILED").await.contains(&two.address));
    fs::write(&file, intact).unwrap();
    until_check(&names, "repair", "ok").await;
    // Both stores are on one host.
    until("the shared domain is reported", async || {
        until_check(&names, "domains", "warning").await.contains("1 object with").then_some(())
    })
    .await;
}

#[tokio::test]
async fn regression_copy_of_the_metadata_is_reported_while_it_fails_and_replaced_if_lost() {
    let dir = tempfile::tempdir().unwrap();
    let (names, mut one) = with_one_store(dir.path()).await;
    until_check(&names, "copy", "ok").await;
    drain(&names, &one).await;
    client(&names).await.put("small", b"inline").await;
    until_check(&names, "copy", "FAILED").await;
    let undo = DrainReq { store: one.address.clone(), undo: true };
    names.names().drain(undo).await.unwrap().into_inner().into_result().unwrap();
    until_check(&names, "copy", "ok").await;
    one.kill();
    fs::remove_dir_all(&one.data_dir).unwrap();
    one.begin();
    until("the copy is written again", async || object_files(&one).pop()).await;
}

#[tokio::test]
async fn regression_new_leader_reports_awaited_stores_as_unknown() {
    let dir = tempfile::tempdir().unwrap();
    // With the default timers, the leader waits for its stores for longer than this test takes.
    let mut names = Server::start(dir.path().join("names"), &["--role=name"]);
    let mut one = store(dir.path(), "one", &names);
    until_registered(&names, 1).await;
    write(&names, &["a"]).await;
    one.kill();
    names.kill();
    names.begin();
    let all = checks(&names, false).await;
    assert!(
        all.iter().all(|it| it.ok == (it.name != "stores") && !it.hint.contains("drain")),
        "{all:?}"
    );
    for name in ["stores", "data", "replicas"] {
        let check = all.iter().find(|check| check.name == name).unwrap();
        assert!(check.found.starts_with("not known yet"), "{check:?}");
    }
    assert!(checks(&names, true).await[0].found.contains(&one.address), "calls wait for it");
    one.begin();
    until_check(&names, "data", "ok").await;
}

#[tokio::test]
async fn regression_empty_store_that_is_switched_off_fails_no_check() {
    let dir = tempfile::tempdir().unwrap();
    let names = Server::start(dir.path().join("names"), &["--role=name", "--replicas=1"]);
    let [_one, mut two] = ["one", "two"].map(|name| store(dir.path(), name, &names));
    until_registered(&names, 2).await;
    drain(&names, &two).await;
    until("the store is empty", async || {
        let stores = names.names().stores(StoresReq {}).await.ok()?.into_inner().stores;
        stores.iter().any(|store| store.draining && store.copies == 0).then_some(())
    })
    .await;
    two.kill();
    let all = checks(&names, false).await;
    assert!(all.iter().all(|check| check.ok), "{all:?}");
}

#[tokio::test]
async fn regression_garbage_that_cannot_be_deleted_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), "server", &["--no-history"]);
    write(&server, &["a"]).await;
    let file = object_files(&server).remove(0);
    // Not even root can unlink a directory.
    fs::remove_file(&file).and_then(|()| fs::create_dir(&file)).unwrap();
    client(&server).await.delete("a", false).await.unwrap();
    assert!(until_check(&server, "gc", "FAILED").await.contains("cannot delete 1"));
    fs::remove_dir(&file).unwrap();
    until_check(&server, "gc", "ok").await;
}
