//! Paths that cannot be synced yet because one of their ancestors is a file on the other side.

use super::local::Dir;
use crate::world::World;
use std::fs;

/// A synced directory whose only file is `d/e/old`. Removing the last file needs a confirmation,
/// which lets a test pause the daemon after it has tried all other paths.
fn synced(world: &World) -> Dir<'_> {
    let local = Dir::new(world, "a");
    local.write("d/e/old", "old");
    local.once();
    fs::write(world.base_dir.join("new"), "new").unwrap();
    local
}

fn confirm(local: &Dir<'_>) {
    assert_eq!(local.sync("--confirm").code, 0);
    local.wait_for_status("in step");
}

#[test]
fn regression_upload_resumes_when_the_blocking_file_leaves_the_server() {
    let world = World::new();
    let mut local = synced(&world);
    world.ok("rm -r d");
    world.ok("put new d");
    local.write("d/e/a", "new");
    local.start();
    local.wait_for_status("stopped");
    world.ok("rm d");
    confirm(&local);
    assert_eq!(world.ok("cat d/e/a"), "new");
    assert_eq!(local.names(""), ["d", "d/e", "d/e/a"]);
}

#[test]
fn regression_download_resumes_when_the_blocking_local_file_is_removed() {
    let world = World::new();
    let mut local = synced(&world);
    fs::remove_dir_all(local.at("d")).unwrap();
    local.write("d", "a file");
    world.ok("put new d/e/a");
    local.start();
    local.wait_for_status("stopped");
    fs::remove_file(local.at("d")).unwrap();
    confirm(&local);
    assert_eq!(local.read("d/e/a"), "new");
    assert_eq!(local.names(""), ["d", "d/e", "d/e/a"]);
}

#[test]
fn rename_into_a_directory_that_became_a_file_on_the_server_keeps_the_file() {
    let world = World::new();
    let local = Dir::new(&world, "a");
    fs::write(world.base_dir.join("new"), "new").unwrap();
    local.write("d/old", "old");
    local.write("moved", "moved");
    local.once();
    world.ok("rm -r d");
    world.ok("put new d");
    fs::rename(local.at("moved"), local.at("d/moved")).unwrap();
    let output = local.sync("--once --confirm");
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(local.read("d"), "new");
    let copy = local.names("d.").into_iter().find(|name| name.ends_with("/moved"));
    assert_eq!(world.ok(&format!("cat {}", copy.expect("a conflict copy"))), "moved");
}
