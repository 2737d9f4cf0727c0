//! Rebalancing onto a new file store, and maintenance of a store.

use super::cluster::{drain, registered, store, until_logged, until_registered};
use super::*;
use dfs_core::Code;
use dfs_proto::v1::{HealthReq, RebalanceProgress, SetMaintenanceReq, StoresRep, StoresReq};
use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;
const MIB: usize = 1 << 20;

async fn cluster(dir: &Path, count: usize, flags: &[&str]) -> (Server, Vec<Server>) {
    let planned = count.to_string();
    let args = [&["--role", "name", "--num-file-servers", &planned], flags].concat();
    let names = start(dir, "names", &args);
    let stores = (0..count).map(|index| store(dir, &format!("store{index}"), &names)).collect();
    until_registered(&names, count).await;
    (names, stores)
}

async fn until_stores(names: &Server, what: &str, test: impl Fn(&StoresRep) -> bool) -> StoresRep {
    until(what, async || {
        let reply = names.names().stores(StoresReq {}).await.ok()?.into_inner();
        reply.into_result().ok().filter(&test)
    })
    .await
}

fn progress(stores: &StoresRep) -> RebalanceProgress {
    stores.rebalance.clone().unwrap()
}

/// `None` ends the maintenance. Waits while repair is unfinished.
async fn maintain(names: &Server, store: &str, duration_ms: Option<u64>) -> Result<(), Code> {
    until("no replica is missing", async || {
        let (undo, duration_ms) = (duration_ms.is_none(), duration_ms.unwrap_or(0));
        let request = SetMaintenanceReq { store: store.into(), duration_ms, undo };
        let reply = names.names().set_maintenance(request).await.unwrap().into_inner();
        let result = reply.into_result().map(drop).map_err(|error| error.code);
        (result != Err(Code::Busy)).then_some(result)
    })
    .await
}

/// The number of replicas of each object on these stores.
fn replicas(stores: &[Server]) -> Vec<usize> {
    let mut counts = BTreeMap::<String, usize>::new();
    stores.iter().flat_map(objects).for_each(|name| *counts.entry(name).or_default() += 1);
    counts.into_values().collect()
}

async fn write_large(names: &Server, count: u8) {
    let mut client = client(names).await;
    for file in 1..=count {
        client.put(&file.to_string(), &vec![file; MIB]).await;
    }
}

async fn assert_large_readable(names: &Server, count: u8) {
    let mut client = client(names).await;
    for file in 1..=count {
        assert!(client.get(&file.to_string(), None).await.unwrap() == vec![file; MIB], "{file}");
    }
}

#[tokio::test]
async fn new_store_gets_its_share_at_the_set_rate_and_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--replicas", "2", "--rebalance-rate", "64K"];
    let (mut names, mut stores) = cluster(dir.path(), 2, &flags).await;
    write_large(&names, 40).await;
    // The estimate of the remaining bytes comes from heartbeats.
    let is_current =
        |all: &StoresRep| all.stores.iter().all(|store| store.stored_bytes >= 40 << 20);
    until_stores(&names, "the stores report all their data", is_current).await;
    stores.push(store(dir.path(), "new", &names));
    let is_moving = |stores: &StoresRep| progress(stores).moved_bytes > 0;
    let moving = progress(&until_stores(&names, "rebalancing begins", is_moving).await);
    assert!(moving.active && moving.remaining_bytes > 20 << 20, "{moving:?}");
    names.kill();
    // At the full rate, a batch has 16 objects.
    assert!(objects(&stores[2]).len() < 8);
    *names.args.last_mut().unwrap() = "1G".into();
    names.begin();
    let is_done = |stores: &StoresRep| is_moving(stores) && !progress(stores).active;
    until_stores(&names, "rebalancing ends", is_done).await;
    assert!((12..=30).contains(&objects(&stores[2]).len()));
    // The restart may have interrupted a move, which leaves a surplus replica for a while.
    until("no surplus is left", async || (replicas(&stores) == [2; 40]).then_some(())).await;
    assert_large_readable(&names, 40).await;
}

#[tokio::test]
async fn move_keeps_the_old_replica_if_another_one_is_missing_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (names, mut stores) = cluster(dir.path(), 2, &["--replicas", "2"]).await;
    write_large(&names, 40).await;
    // The table still lists these replicas. An obsolete metadata record may vanish meanwhile.
    let mut removal = Command::new("sh");
    removal.args(["-c", r#"rm -f "$1"/objects/*/*/*"#, "sh"]).arg(&stores[1].data_dir);
    assert!(removal.status().unwrap().success() && objects(&stores[1]).is_empty());
    stores.push(store(dir.path(), "new", &names));
    let has_moved = |stores: &StoresRep| progress(stores).moved_bytes >= MIB as u64;
    until_stores(&names, "a move from the intact store has ended", has_moved).await;
    let [first, second, new] = [0, 1, 2].map(|index| objects(&stores[index]));
    assert!(new.iter().all(|name| first.contains(name) || second.contains(name)));
    assert_large_readable(&names, 40).await;
}

#[tokio::test]
async fn rebalancing_pauses_for_maintenance_and_keeps_single_replicas_readable() {
    let dir = tempfile::tempdir().unwrap();
    let (names, mut stores) = cluster(dir.path(), 1, &["--replicas", "1"]).await;
    write_large(&names, 40).await;
    maintain(&names, &stores[0].address, Some(HOUR_MS)).await.unwrap();
    stores.push(store(dir.path(), "new", &names));
    until_stores(&names, "it pauses", |stores| progress(stores).paused.contains("maintenance"))
        .await;
    assert_eq!(objects(&stores[1]).len(), 0);
    maintain(&names, &stores[0].address, None).await.unwrap();
    let done = until("rebalancing ends", async || {
        assert_large_readable(&names, 40).await;
        let now = progress(&until_stores(&names, "a reply", |_| true).await);
        (!now.active).then_some(now)
    });
    let (done, moved) = (done.await, objects(&stores[1]).len());
    assert!(
        (5..=20).contains(&moved) && done.moved_bytes as usize / MIB == moved,
        "{moved} {done:?}"
    );
    assert_eq!(replicas(&stores), [1; 40]);
}

/// Four stores with three replicas of 12 files. The first store is down for maintenance, and a
/// full repair pass has run since. Returns the objects of each store.
async fn downtime(dir: &Path) -> (Server, Vec<Server>, Vec<Vec<String>>) {
    let (names, mut stores) = cluster(dir, 4, &[]).await;
    write(&names, &["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"]).await;
    assert_eq!(replicas(&stores), [3; 12]);
    let before = stores.iter().map(objects).collect();
    maintain(&names, &stores[0].address, Some(HOUR_MS)).await.unwrap();
    stores[0].kill();
    until_deferred(&names, &stores).await;
    (names, stores, before)
}

async fn until_deferred(names: &Server, stores: &[Server]) {
    let held = objects(&stores[0]).len() as u64;
    let is_checked = |now: &StoresRep| now.stores.len() == 3 && now.missing >= held;
    let now = until_stores(names, "repair has seen the absence", is_checked).await;
    assert!(now.maintenance[0].store == stores[0].address && !now.maintenance_overridden);
}

async fn until_replicas(stores: &[Server], count: usize) {
    until("replicas are recreated", async || (replicas(stores) == [count; 12]).then_some(())).await;
}

#[tokio::test]
async fn maintenance_defers_repair_across_a_restart_until_it_expires() {
    let dir = tempfile::tempdir().unwrap();
    let (mut names, stores, before) = downtime(dir.path()).await;
    names.kill();
    names.begin();
    until_deferred(&names, &stores).await;
    assert_eq!(stores.iter().map(objects).collect::<Vec<_>>(), before);
    let health = client(&names).await.admin.health(HealthReq::default()).await.unwrap();
    let checks = health.into_inner().checks;
    let check = |name: &str| checks.iter().find(|check| check.name == name).unwrap();
    assert!(check("maintenance").found.contains(&stores[0].address) && !check("stores").ok);
    maintain(&names, &stores[0].address, Some(1000)).await.unwrap();
    until_logged(&names, "has expired").await;
    until_replicas(&stores[1..], 3).await;
}

#[tokio::test]
async fn health_fails_while_all_stores_are_drained() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores) = cluster(dir.path(), 3, &[]).await;
    write(&names, &["a"]).await;
    let mut client = client(&names).await;
    for store in &stores {
        drain(&names, store).await;
    }
    let checks = client.admin.health(HealthReq::default()).await.unwrap().into_inner().checks;
    assert!(checks.iter().any(|check| check.name == "placement" && !check.ok), "{checks:?}");
}

#[tokio::test]
async fn second_failure_overrides_maintenance() {
    let dir = tempfile::tempdir().unwrap();
    let (names, mut stores, _) = downtime(dir.path()).await;
    stores[1].kill();
    until_replicas(&stores[2..], 2).await;
    assert!(until_stores(&names, "a reply", |_| true).await.maintenance_overridden);
    stores[1].begin();
    until_replicas(&stores[1..], 3).await;
}

#[tokio::test]
async fn maintenance_is_validated_and_undo_starts_repair() {
    let dir = tempfile::tempdir().unwrap();
    let (names, stores, _) = downtime(dir.path()).await;
    let up = &registered(&names).await[0];
    assert_eq!(maintain(&names, "unknown:1", Some(HOUR_MS)).await, Err(Code::NotFound));
    for duration_ms in [0, 25 * HOUR_MS, u64::MAX] {
        assert_eq!(maintain(&names, up, Some(duration_ms)).await, Err(Code::Invalid));
    }
    let second = SetMaintenanceReq { store: up.clone(), duration_ms: HOUR_MS, undo: false };
    let refused = names.names().set_maintenance(second).await.unwrap().into_inner().into_result();
    assert_eq!(refused.unwrap_err().code, Code::Busy, "another store is down");
    maintain(&names, &stores[0].address, None).await.unwrap();
    until_replicas(&stores[1..], 3).await;
}
