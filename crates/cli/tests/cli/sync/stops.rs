//! Situations in which sync refuses or waits, so that no data is lost.

use super::local::Dir;
use crate::world::{World, until};

/// A synchronized directory `a` with `count` files.
fn filled<'w>(world: &'w World, count: usize) -> Dir<'w> {
    let a = Dir::new(world, "a");
    for number in 0..count {
        a.write(&format!("d/{number}"), &number.to_string());
    }
    a.once();
    a
}

#[test]
fn second_sync_of_a_directory_is_refused() {
    let world = World::new();
    let mut a = Dir::new(&world, "a");
    assert_eq!(a.sync("--status").code, 1);
    a.start();
    a.wait_for_status("in step\n");
    let output = a.sync("--once");
    assert!(output.code == 1 && output.stderr.contains("another `dfs sync` runs"), "{output:?}");
    a.kill();
    assert!(a.sync("--status").stdout.starts_with("not running"));
}

#[test]
fn removal_of_more_than_half_waits_for_confirmation() {
    let world = World::new();
    let mut a = filled(&world, 30);
    for number in 0..20 {
        std::fs::remove_file(a.at(&format!("d/{number}"))).unwrap();
    }
    let output = a.sync("--once");
    assert!(output.code == 1 && output.stderr.contains("20 of 30 files"), "{output:?}");
    assert_eq!(world.ok("ls d").lines().count(), 30);
    // New files must not bring the deletions under the threshold.
    for number in 0..25 {
        a.write(&format!("more/{number}"), "new");
    }
    assert_eq!(a.sync("--once").code, 1);
    assert_eq!((world.ok("ls d").lines().count(), world.ok("ls more").lines().count()), (30, 25));
    a.start();
    a.wait_for_status("stopped: 20 of 30 files would be removed at the server");
    a.write("new", "goes on");
    until("other changes are still synced", || world.ok("ls").contains("new"));
    assert_eq!(world.ok("ls d").lines().count(), 30);
    assert_eq!(a.sync("--confirm").code, 0);
    a.wait_for_status("in step");
    assert_eq!(world.ok("ls d").lines().count(), 10);
    a.kill();
    world.ok("rm -r more");
    assert_eq!(a.sync("--once --confirm").code, 0);
    // The same from the other side.
    for number in 10..30 {
        a.write(&format!("d/{number}"), "again");
    }
    a.write("d/x", "x");
    a.once();
    world.ok("rm -r d");
    let output = a.sync("--once");
    assert!(output.code == 1 && output.stderr.contains("would be removed here"), "{output:?}");
    assert_eq!(a.names("d/").len(), 21);
    assert_eq!(a.sync("--once --confirm").code, 0);
    assert_eq!(a.names(""), ["new"]);
}

#[test]
fn undone_removal_is_forgotten() {
    let world = World::new();
    let a = filled(&world, 30);
    let change = |numbers: std::ops::Range<usize>, text: Option<&str>| {
        for path in numbers.map(|number| format!("d/{number}")) {
            match text {
                Some(text) => a.write(&path, text),
                None => std::fs::remove_file(a.at(&path)).unwrap(),
            }
        }
    };
    change(0..20, None);
    assert_eq!(a.sync("--once").code, 1);
    change(0..100, Some("again"));
    a.once();
    change(0..25, None);
    a.once();
    assert_eq!(world.ok("ls d").lines().count(), 75);
}

#[test]
fn empty_or_missing_directory_is_not_treated_as_deletions() {
    let world = World::new();
    let mut a = filled(&world, 3);
    // As if its disk was not mounted.
    let (here, away) = (a.at(""), world.base_dir.join("away"));
    std::fs::rename(&here, &away).unwrap();
    assert_eq!(a.sync("--once").code, 1);
    std::fs::create_dir(&here).unwrap();
    let output = a.sync("--once");
    assert!(
        output.code == 1 && output.stderr.contains("not the directory that was synced"),
        "{output:?}"
    );
    assert_eq!(world.ok("ls d").lines().count(), 3);
    std::fs::remove_dir(&here).unwrap();
    std::fs::rename(&away, &here).unwrap();
    a.once();
    // While it runs.
    a.start();
    a.wait_for_status("in step");
    std::fs::rename(&here, &away).unwrap();
    std::fs::create_dir(&here).unwrap();
    a.write("x", "x");
    std::fs::remove_dir_all(away.join("d")).unwrap();
    until("the daemon ends", || a.sync("--status").stdout.starts_with("not running"));
    assert_eq!(world.ok("ls d").lines().count(), 3);
    // With --confirm it starts over as on a first run.
    assert_eq!(a.sync("--once --confirm").code, 0);
    assert_eq!(a.names(""), ["d", "d/0", "d/1", "d/2", "x"]);
    // The directory exists, but has been emptied.
    std::fs::remove_dir_all(a.at("d")).unwrap();
    std::fs::remove_file(a.at("x")).unwrap();
    assert_eq!(a.sync("--once").code, 1);
    assert_eq!(world.ok("ls d").lines().count(), 3);
}

#[test]
fn directory_replaced_before_the_server_replies_is_detected() {
    let world = World::new();
    let mut a = filled(&world, 3);
    let (here, away) = (a.at(""), world.base_dir.join("away"));
    let (socket, hidden) = (world.base_dir.join("s"), world.base_dir.join("hidden"));
    std::fs::rename(&socket, &hidden).unwrap();
    a.start();
    a.wait_for_status("the server does not answer");
    std::fs::rename(&here, &away).unwrap();
    std::fs::create_dir(&here).unwrap();
    std::fs::remove_dir_all(away.join("d")).unwrap();
    std::fs::rename(&hidden, &socket).unwrap();
    until("the daemon ends", || a.sync("--status").stdout.starts_with("not running"));
    assert_eq!(world.ok("ls d").lines().count(), 3);
}

/// A program that keeps a file open while it is replaced loses no writes.
#[test]
fn write_to_a_file_that_was_just_replaced_becomes_a_conflict_copy() {
    use std::io::Write;
    let world = World::new();
    let (mut a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write("f", "old");
    a.write("g", "old");
    a.once();
    b.once();
    a.start();
    a.wait_for_status("in step");
    let open = |name| std::fs::File::options().append(true).open(a.at(name)).unwrap();
    let (mut f, mut g) = (open("f"), open("g"));
    b.write("f", "newer");
    std::fs::remove_file(b.at("g")).unwrap();
    b.once();
    until("both changes arrive", || a.read("f") == "newer" && !a.at("g").exists());
    f.write_all(b" and mine").unwrap();
    g.write_all(b" and mine").unwrap();
    for name in ["f.conflict-", "g.conflict-"] {
        until("the copy", || {
            a.names(name).first().is_some_and(|copy| a.read(copy) == "old and mine")
        });
    }
}
