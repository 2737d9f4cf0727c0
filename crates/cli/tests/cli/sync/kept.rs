//! The files that sync deletes or replaces, its log, and the dry run.

use super::local::Dir;
use crate::world::{World, until};
use std::fs::{self, File};
use std::io::Write;

/// A directory whose `d/deleted` and `replaced` were changed on the server since the last run.
fn outdated(world: &World) -> Dir<'_> {
    let a = Dir::new(world, "a");
    for name in ["d/deleted", "replaced", "stays", "local"] {
        a.write(name, name);
    }
    a.once();
    fs::write(world.base_dir.join("new"), "new").unwrap();
    world.ok("put new replaced");
    world.ok("rm -r d");
    a
}

fn kept_paths(a: &Dir<'_>) -> Vec<String> {
    let list: serde_json::Value = serde_json::from_str(&a.sync("--kept --json").stdout).unwrap();
    list.as_array().unwrap().iter().map(|file| file["path"].as_str().unwrap().into()).collect()
}

#[test]
fn deleted_and_replaced_files_are_logged_listed_and_restored() {
    let world = World::new();
    let a = outdated(&world);
    fs::remove_file(a.at("local")).unwrap();
    let printed = a.sync("--once").stdout;
    let state = world.base_dir.join("state/dfs/sync").read_dir().unwrap().next().unwrap().unwrap();
    let log = fs::read_to_string(state.path().join("log")).unwrap();
    for line in ["d/deleted: deleted locally; kept as @", "local: deleted on the server"] {
        assert!(printed.contains(line) && log.contains(line), "{printed}{log}");
    }
    // The kept files do not depend on the journal.
    fs::remove_dir_all(state.path()).unwrap();
    a.once();
    assert_eq!(kept_paths(&a), ["replaced", "d/deleted"]);
    assert_eq!(a.sync("--kept").stdout.lines().count(), 3);
    assert_eq!(a.sync("--restore d").stdout, "d/deleted: restored\n");
    assert_eq!(a.sync("--restore @1").stdout, "replaced.restored-1: restored\n");
    for unknown in ["@9", "stays", "../a"] {
        assert_eq!(a.sync(&format!("--restore {unknown}")).code, 1);
    }
    a.once();
    assert_eq!(world.ok("cat d/deleted replaced replaced.restored-1"), "d/deletednewreplaced");
}

#[test]
fn ten_times_the_keep_size_leaves_the_newest_and_names_the_others() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    // Each takes 8 KiB.
    (0..50).for_each(|n| a.write(&format!("d/{n}"), "old"));
    a.once();
    world.ok("rm -r d");
    let log = a.sync("--once --confirm --keep-size 40K").stdout;
    assert_eq!((kept_paths(&a).len(), log.matches("kept version removed").count()), (5, 45));
}

#[test]
fn kept_files_expire_by_size_and_age_unless_they_are_open() {
    let world = World::new();
    let a = outdated(&world);
    a.once();
    assert!(a.sync("--once --keep-size 10K").stdout.contains("replaced: kept version removed"));
    assert_eq!(kept_paths(&a), ["d/deleted"]);
    let mut open = File::options().append(true).open(a.at("stays")).unwrap();
    world.ok("put new stays");
    assert_eq!(a.sync("--once --keep-days 0").code, 0);
    assert_eq!(kept_paths(&a), ["stays"]);
    // Long after the replacement, and while no sync runs.
    open.write_all(b" and more").unwrap();
    drop(open);
    a.once();
    assert_eq!(world.ok(&format!("cat {}", a.names("stays.conflict-")[0])), "stays and more");
    assert!(kept_paths(&a).is_empty());
}

#[test]
fn dry_run_names_each_step_and_changes_nothing() {
    let world = World::new();
    let a = outdated(&world);
    a.write("added", "text");
    fs::rename(a.at("local"), a.at("renamed")).unwrap();
    let before = (a.tree(), world.ok("ls"));
    let plan = "added: would be uploaded\n\
                d: would be deleted locally\n\
                d/deleted: would be deleted locally\n\
                renamed: would be renamed on the server from local\n\
                replaced: would be downloaded\n";
    for _ in 0..2 {
        let output = a.sync("--dry-run");
        assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (0, plan, ""));
    }
    let b = Dir::new(&world, "b");
    b.write("f", "text");
    assert_eq!(b.sync("--dry-run --remote /new").stdout, "f: would be uploaded\n");
    assert!(!b.at(".dfs-sync").exists());
    assert_eq!((a.tree(), world.ok("ls")), before);
}

#[test]
fn regression_change_that_keeps_size_and_time_is_downloaded() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    let time = std::time::SystemTime::now();
    for letter in ["x", "y"] {
        a.write("container", &letter.repeat(100_000));
        File::open(a.at("container")).unwrap().set_modified(time).unwrap();
        a.once();
        b.once();
        assert!(b.read("container") == a.read("container"), "{letter}");
    }
}

#[test]
fn regression_long_conflict_name_is_cut_between_characters() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    for (dir, prefix) in [&a, &b].into_iter().flat_map(|dir| ["", "1", "22"].map(|p| (dir, p))) {
        dir.write(&format!("{prefix}{}", "\u{65e5}".repeat(84)), &dir.at("").to_string_lossy());
    }
    a.once();
    b.once();
    assert_eq!(b.tree().into_keys().filter_map(|name| String::from_utf8(name).ok()).count(), 6);
}

#[test]
fn regression_confirmation_covers_only_pending_deletions() {
    let world = World::new();
    let mut a = Dir::new(&world, "a");
    let paths = |dir: &'static str| (0..12).map(move |number| format!("{dir}/{number}"));
    paths("d").chain(paths("e")).for_each(|path| a.write(&path, "text"));
    a.once();
    paths("d").chain(["e/0".into()]).for_each(|path| fs::remove_file(a.at(&path)).unwrap());
    a.start_with("--confirm");
    until("the confirmed deletions", || world.ok("ls d").is_empty());
    a.wait_for_status("in step");
    // Nothing is pending, so this must not cover the next deletions either.
    assert_eq!(a.sync("--confirm").code, 0);
    fs::rename(a.at("e"), world.base_dir.join("away")).unwrap();
    a.wait_for_status("stopped");
    a.write("witness", "text");
    until("a later change", || world.ok("ls").contains("witness"));
    assert_eq!(world.ok("ls e").lines().count(), 11);
}

#[test]
fn regression_once_ends_while_files_keep_changing() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    a.write("quiet", "text");
    let mut busy = File::create(a.at("busy")).unwrap();
    let output = std::thread::scope(|scope| {
        let run = scope.spawn(|| a.sync("--once"));
        while !run.is_finished() {
            busy.write_all(b"x").unwrap();
            std::thread::park_timeout(std::time::Duration::from_millis(5));
        }
        run.join().unwrap()
    });
    // A loaded machine can pause the writer for long enough that the upload succeeds.
    let is_named = output.code == 1 && output.stderr == "dfs: busy: it keeps changing\n";
    assert!(is_named || (output.code == 0 && world.ok("ls").contains("busy")), "{output:?}");
    assert_eq!(world.ok("cat quiet"), "text");
}
