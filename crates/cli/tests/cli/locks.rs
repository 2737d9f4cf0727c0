//! Persistent locks in the output of the commands.

use crate::world::{World, run};
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::{LockIdReq, User};
use serde_json::Value;

fn json(world: &World, line: &str) -> Value {
    serde_json::from_str(&world.ok(line)).unwrap()
}

fn lock(world: &World, file_id: u64) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let address = format!("unix://{}/s", world.base_dir.display());
        let uid = nix::unistd::geteuid().as_raw();
        let user = Some(User { client: "nightly".into(), uid, ..User::default() });
        let request = LockIdReq { user, file_id, write: true, wait_ms: 20_000 };
        let reply = LocksClient::connect(address).await.unwrap().lock(request).await.unwrap();
        assert_eq!(reply.into_inner().fail, None);
    });
}

#[test]
fn persistent_lock_is_shown_until_it_is_broken() {
    let world = World::new();
    std::fs::write(world.base_dir.join("report"), "x").unwrap();
    world.ok("put report /report");
    let stat = json(&world, "stat /report --json");
    lock(&world, stat.get(0).unwrap_or(&stat)["inode"].as_u64().unwrap());
    for command in ["locks", "locks /report", "locks /", "locks --all", "health"] {
        // The result of `health` also depends on the free space of this machine.
        let text = run(&mut world.dfs(command)).stdout;
        let words = ["persistent", "write", "nightly (user ", "/report"];
        let line = text.lines().find(|line| words.iter().all(|word| line.contains(word)));
        assert!(line.is_some_and(|line| !line.contains("FAILED")), "{command}: {text}");
    }
    assert!(world.ok("who-has /report").contains("persistent write lock of nightly"));
    assert_eq!(json(&world, "who-has /report --json")[0]["state"], "locked");
    assert_eq!(json(&world, "locks --json")[0]["path"], "/report");
    let broken = world.ok("locks --break /report");
    assert!(broken.starts_with("/report: broke the persistent write lock of nightly"), "{broken}");
    assert_eq!(json(&world, "locks --json"), Value::Array(Vec::new()));
    assert!(world.fails("locks --break /report").contains("has no persistent lock"));
}
