//! Omitted options, renamed directories and changes of mind.

use super::local::Dir;
use crate::world::{World, run, until};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// A directory that was synced with `/w`, and in which 20 of 21 files were then deleted.
fn mostly_deleted(world: &World) -> Dir<'_> {
    let a = Dir::new(world, "a");
    a.write("diary", "private");
    (0..20).for_each(|number| a.write(&format!("d/{number}"), "x"));
    assert_eq!(a.sync("--once --remote /w").code, 0);
    fs::remove_dir_all(a.at("d")).unwrap();
    let output = a.sync("--once --remote /w");
    assert!(
        output.code == 1 && output.stderr.contains("`--reject` copies them back"),
        "{output:?}"
    );
    a
}

#[test]
fn confirmation_without_remote_applies_to_the_recorded_directory() {
    let world = World::new();
    let a = mostly_deleted(&world);
    let output = a.sync("--once --remote /typo");
    assert!(output.code == 1 && output.stderr.contains("it was synced with /w"), "{output:?}");
    assert_eq!(a.sync("--once --confirm").code, 0);
    assert_eq!((world.ok("ls /"), world.ok("ls /w")), ("w\n".into(), "diary\n".into()));
}

#[test]
fn rejected_deletions_are_copied_back() {
    let world = World::new();
    let mut a = mostly_deleted(&world);
    assert_eq!(a.sync("--once --reject").code, 0);
    assert_eq!(a.names("d/").len(), 20);
    world.ok("rm -r /w/d");
    a.start();
    a.wait_for_status("stopped: 20 of 21 files would be removed here");
    assert_eq!(a.sync("--reject").code, 0);
    a.wait_for_status("in step");
    assert_eq!((a.names("d/").len(), world.ok("ls /w/d").lines().count()), (20, 20));
}

#[test]
fn daemon_is_found_however_the_server_is_spelled() {
    let world = World::new();
    let mut a = mostly_deleted(&world);
    let alias = format!("--server unix:{}/alias", world.base_dir.display());
    std::os::unix::fs::symlink("s", world.base_dir.join("alias")).unwrap();
    for options in ["--status", "--once --confirm"] {
        let output = a.sync(&format!("{alias} {options}"));
        assert!(output.code == 1 && output.stderr.contains("--server unix:"), "{output:?}");
    }
    a.start();
    until("the status is that of the daemon", || {
        a.sync(&format!("{alias} --status")).stdout.starts_with("stopped: 20 of 21")
    });
    for wrong in [alias.as_str(), "--remote /typo"] {
        let output = a.sync(&format!("{wrong} --confirm"));
        assert!(output.code == 1 && output.stderr.contains("the running sync uses"), "{output:?}");
    }
    let without_server = r#"DFS_SERVER= XDG_STATE_HOME="$PWD/state" "$0" sync a --confirm"#;
    assert_eq!(run(&mut world.shell(without_server)).code, 0);
    until("the files are deleted", || world.ok("ls /w") == "diary\n");
}

#[test]
fn new_remote_directory_has_the_mode_of_the_local_one() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    fs::set_permissions(a.at(""), fs::Permissions::from_mode(0o700)).unwrap();
    assert_eq!(a.sync("--once --remote /people/ann").code, 0);
    assert!(world.ok("ls -l /people").starts_with("drwx------"));
    assert!(world.ok("ls -l /").starts_with("drwxr-xr-x"));
}

#[test]
fn renamed_remote_directory_is_reported() {
    let world = World::new();
    let mut a = Dir::new(&world, "a");
    a.start_with("--remote /w");
    a.wait_for_status("in step");
    world.ok("mv /w /elsewhere");
    a.write("new", "work");
    a.wait_for_status(
        "1 cannot be synced\nnew: not synced: the directory on the server was renamed",
    );
    assert_eq!(a.sync("--status").code, 1);
    world.ok("mv /elsewhere /w");
    a.wait_for_status("in step");
    assert_eq!(world.ok("cat /w/new"), "work");
}

#[test]
fn daemon_exits_when_its_directory_is_renamed_and_the_status_says_why() {
    let world = World::new();
    let mut a = Dir::new(&world, "a");
    a.start();
    a.wait_for_status("in step");
    fs::rename(a.at(""), world.base_dir.join("old")).unwrap();
    a.wait_for_status("not running; last status: stopped: ");
    assert!(a.sync("--status").stdout.contains("the directory was removed or replaced"));
}

#[test]
fn single_run_names_each_conflict_copy() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write("f", "one");
    b.write("f", "another");
    a.once();
    let output = b.sync("--once").stdout;
    assert_eq!(output, format!("f: conflict; the local version is now {}\n", b.names("f.")[0]));
}

#[test]
fn kept_files_of_a_subdirectory_are_not_reported_as_none() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    a.write("d/f", "x");
    a.once();
    assert!(world.fails("sync a/d --kept").contains("name the top directory"));
}

#[test]
fn renamed_directory_keeps_its_remote_directory() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write("diary", "private");
    assert_eq!(a.sync("--once --remote /w").code, 0);
    fs::rename(a.at(""), b.at("")).unwrap();
    b.write("new", "work");
    b.once();
    assert_eq!((world.ok("ls /"), world.ok("ls /w")), ("w\n".into(), "diary\nnew\n".into()));
}

#[test]
fn rejection_also_covers_deletions_that_need_no_confirmation() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    (0..5).for_each(|number| a.write(&number.to_string(), "x"));
    a.once();
    fs::remove_file(a.at("0")).unwrap();
    assert_eq!(a.sync("--once --reject").code, 0);
    assert_eq!((a.read("0"), world.ok("cat /0")), ("x".into(), "x".into()));
}

#[test]
fn regression_one_start_with_another_file_system_changes_nothing() {
    let (world, other) = (World::new(), World::new());
    let a = Dir::new(&world, "a");
    for name in ["kept", "also kept", "removed"] {
        a.write(name, "private");
    }
    a.once();
    fs::remove_file(a.at("removed")).unwrap();
    let output = a.sync(&format!("--once --server unix:{}/s", other.base_dir.display()));
    assert!(output.code == 1 && output.stderr.contains("another file system"), "{output:?}");
    assert_eq!(other.ok("ls /"), "");
    a.once();
    assert_eq!(world.ok("ls /"), "also kept\nkept\n");
}

#[test]
fn remote_with_a_server_is_refused() {
    let world = World::new();
    let output = Dir::new(&world, "a").sync("--once --remote store:/work");
    assert!(
        output.code == 2 && output.stderr.contains("--server store --remote /work"),
        "{output:?}"
    );
    assert_eq!(world.ok("ls /"), "");
}
