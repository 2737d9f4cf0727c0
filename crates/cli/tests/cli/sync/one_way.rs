//! `--direction`, and the ignore rules of one machine.

use super::local::Dir;
use crate::world::World;
use std::fs;

/// Syncs `source` and then `destination`. One of them runs in both directions and stands for the
/// server. Checks that the source stays as it is, and returns the exit code and the errors.
fn copy(source: &Dir<'_>, destination: &Dir<'_>) -> (i32, String) {
    destination.sync("--once --confirm");
    let before = source.tree();
    let output = [source, destination, source].map(|dir| dir.sync("--once --confirm"));
    assert!(source.tree() == before, "the source was changed");
    output.into_iter().map(|output| (output.code, output.stderr)).max().unwrap()
}

fn one_way_sync_mirrors_the_source_and_loses_nothing(direction: &str) {
    let world = World::new();
    let (source, destination) = (Dir::new(&world, "source"), Dir::new(&world, "destination"));
    let one_way = if direction == "upload" { &source } else { &destination };
    // Later runs remember the direction.
    assert_eq!(one_way.sync(&format!("--once --direction {direction}")).code, 0);
    for name in ["edited", "deleted", "moved", "both", "gone", "d/old", "kind"] {
        source.write(name, "first");
    }
    assert_eq!(copy(&source, &destination), (0, String::new()));
    assert!(source.tree() == destination.tree());

    destination.write("own", "only here");
    destination.write("d/own", "only here");
    destination.write("edited", "edited at the destination");
    destination.write("both", "at the destination");
    fs::remove_file(destination.at("deleted")).unwrap();
    fs::rename(destination.at("moved"), destination.at("moved away")).unwrap();
    fs::remove_file(destination.at("kind")).unwrap();
    destination.write("kind/inside", "only here");
    source.write("both", "at the source");
    fs::remove_file(source.at("gone")).unwrap();
    fs::remove_dir_all(source.at("d")).unwrap();
    let (code, errors) = copy(&source, &destination);
    assert!(code == 1 && errors.starts_with("dfs: edited: was changed"), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    let read = |name: &str| destination.read(name);
    assert_eq!(["deleted", "moved", "moved away", "kind"].map(read), ["first"; 4]);
    assert_eq!(["own", "d/own"].map(read), ["only here"; 2]);
    assert_eq!(["edited", "both"].map(read), ["edited at the destination", "at the source"]);
    assert_eq!(read(&destination.names("both.conflict-")[0]), "at the destination");
    assert_eq!(read(&destination.names("kind.conflict-")[1]), "only here");
    assert!(!destination.at("gone").exists() && !destination.at("d/old").exists());

    fs::remove_file(destination.at("edited")).unwrap();
    assert_eq!(copy(&source, &destination), (0, String::new()));
    assert_eq!(read("edited"), "first");
    assert_eq!(one_way.sync("--once --direction both").code, 0);
    source.sync("--once");
    assert_eq!(source.read("own"), "only here");
}

#[test]
fn upload_never_changes_the_local_directory() {
    one_way_sync_mirrors_the_source_and_loses_nothing("upload");
}

#[test]
fn download_never_changes_the_server() {
    one_way_sync_mirrors_the_source_and_loses_nothing("download");
}

#[test]
fn download_refuses_a_missing_directory_and_a_lost_direction() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    a.write("own", "private");
    let output = a.sync("--once --direction download --remote /typo");
    assert!(output.code == 1 && output.stderr.contains("no such directory"), "{output:?}");
    // Only the work directory knows the direction of a directory that was moved.
    let moved = Dir::new(&world, "moved");
    moved.write(".dfs-sync/direction", "");
    let output = moved.sync("--once");
    assert!(output.code == 1 && output.stderr.contains("--direction"), "{output:?}");
    assert_eq!((a.sync("--once --direction up").code, world.ok("ls")), (2, String::new()));
}

#[test]
fn direction_outlasts_the_loss_of_the_work_directory() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    assert_eq!(a.sync("--once --direction download").code, 0);
    a.write("own", "private");
    fs::remove_dir_all(a.at(".dfs-sync")).unwrap();
    assert_eq!((a.sync("--once").code, world.ok("ls")), (0, String::new()));
}

#[test]
fn status_names_the_direction_and_what_reject_does() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    a.write("f", "text");
    a.once();
    assert!(!a.sync("--status").stdout.contains("direction"));
    fs::remove_file(a.at("f")).unwrap();
    assert_eq!(a.sync("--once --direction upload").code, 1);
    let status = a.sync("--status").stdout;
    assert!(status.contains("`--reject` keeps them"), "{status}");
    assert!(status.ends_with("\ndirection: upload only\n"), "{status}");
    assert_eq!((a.sync("--once --reject").code, world.ok("ls")), (0, "f\n".into()));
    assert!(!a.at("f").exists());
}

#[test]
fn dry_run_deletes_only_directories_in_which_nothing_stays() {
    for direction in ["upload", "both"] {
        let world = World::new();
        let a = Dir::new(&world, "a");
        for name in ["gone/f", "stays/f", "1", "2", "3"] {
            a.write(name, "text");
        }
        a.once();
        world.ok("put a/1 stays/new");
        for dir in ["gone", "stays"] {
            fs::remove_dir_all(a.at(dir)).unwrap();
        }
        let plan = a.sync(&format!("--dry-run --direction {direction}")).stdout;
        let deleted = |line: &'_ str| Some(line.split_once(": would be deleted")?.0.to_owned());
        let deleted: Vec<String> = plan.lines().filter_map(deleted).collect();
        assert_eq!(deleted, ["gone", "gone/f", "stays/f"], "{plan}");
        assert_eq!(a.sync(&format!("--once --direction {direction}")).code, 0);
        assert_eq!(world.ok("ls") + &world.ok("ls stays"), "1\n2\n3\nstays\nnew\n");
    }
}

#[test]
fn rules_of_one_machine_stay_there_and_add_to_the_shared_ones() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write(".dfsignore", "*.tmp\n");
    a.write("videos/large", "data");
    b.write(".dfsignore.local", "videos/\n*.own\n");
    for name in ["x.tmp", "x.own", "shared"] {
        b.write(name, "text");
    }
    a.once();
    b.once();
    assert_eq!(world.ok("ls"), ".dfsignore\nshared\nvideos\n");
    assert!(!b.at("videos").exists());
    b.write(".dfsignore.local", "[oops\n");
    let output = b.sync("--once");
    assert!(output.code == 1 && output.stderr.contains(".dfsignore.local: line 1"), "{output:?}");
    fs::remove_file(b.at(".dfsignore.local")).unwrap();
    b.once();
    assert_eq!(b.read("videos/large"), "data");
}

#[test]
fn regression_download_of_a_private_directory_closes_the_local_one() {
    use std::os::unix::fs::PermissionsExt;
    let world = World::new();
    for (name, remote, direction, expected) in [
        ("private", "700", "both", 0o700),
        ("public", "755", "both", 0o755),
        ("source", "700", "upload", 0o755),
    ] {
        let dir = Dir::new(&world, name);
        fs::set_permissions(dir.at(""), PermissionsExt::from_mode(0o755)).unwrap();
        world.ok(&format!("mkdir /{name}"));
        world.ok(&format!("chmod {remote} /{name}"));
        let output = dir.sync(&format!("--once --remote /{name} --direction {direction}"));
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(dir.at("").metadata().unwrap().permissions().mode() & 0o777, expected, "{name}");
    }
}
