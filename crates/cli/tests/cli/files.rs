//! Files: copied, listed, renamed and removed.

use crate::link::{Link, MB, random};
use crate::world::{World, end_of, run, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs::{File, FileTimes, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

/// Creates a file with this mode and a fixed modification time.
fn file(path: &Path, content: &[u8], mode: u32) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, content).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    file.set_permissions(Permissions::from_mode(mode)).unwrap();
    let time = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, u32::from_ne_bytes([7; 4]));
    file.set_times(FileTimes::new().set_modified(time)).unwrap();
}

#[test]
fn tree_round_trips_and_is_copied_only_once() {
    let world = World::new();
    let tree = world.base_dir.join("tree");
    file(&tree.join("a/b/program"), b"#!/bin/sh\n", 0o750);
    file(&tree.join("empty"), b"", 0o600);
    file(&tree.join("large"), &[7; 5_000_000], 0o644);
    let sparse = File::create(tree.join("a/sparse")).unwrap();
    sparse.write_all_at(b"end", 64 << 20).unwrap();
    world.ok("put tree /");
    assert_eq!(
        world.ok("ls -R tree"),
        "tree:\na\nempty\nlarge\n\ntree/a:\nb\nsparse\n\ntree/a/b:\nprogram\n"
    );
    let before = world.ok("stat --json tree/large");
    world.ok("put tree /");
    world.ok("put tree /tree");
    world.ok("put tree/. tree");
    assert_eq!(world.ok("stat --json tree/large"), before, "the file was not copied again");
    assert_eq!(world.ok("ls tree"), "a\nempty\nlarge\n");

    world.ok("get tree copy");
    let diff = Command::new("diff").arg("-r").args([&tree, &world.base_dir.join("copy")]).output();
    assert!(diff.unwrap().status.success());
    for name in ["a/b/program", "empty", "large", "a/sparse"] {
        let [from, to] = ["tree", "copy"].map(|top| world.base_dir.join(top).join(name));
        let [from, to] = [from, to].map(|path| path.metadata().unwrap());
        assert_eq!(from.mode(), to.mode(), "{name}");
        assert_eq!((from.mtime(), from.mtime_nsec()), (to.mtime(), to.mtime_nsec()), "{name}");
        assert!(to.blocks() * 512 < 8 << 20, "{name} keeps its hole");
    }
    let inode = || world.base_dir.join("copy/large").metadata().unwrap().ino();
    let (before, _) = (inode(), world.ok("get tree/a tree/large copy"));
    assert_eq!(inode(), before, "the file was not copied again");
}

#[test]
fn links_are_copied_as_links_and_special_files_are_reported() {
    let world = World::new();
    let link = |target: &str, name: &str| {
        let _ = std::fs::remove_file(world.base_dir.join(name));
        std::os::unix::fs::symlink(target, world.base_dir.join(name)).unwrap();
    };
    file(&world.base_dir.join("d/a"), b"a", 0o644);
    link("a", "d/link");
    world.ok("put d new");
    link("/nowhere", "d/link");
    world.ok("put d/. new");
    assert!(world.ok("ls -l new").contains("link -> /nowhere"));
    // A local link is not followed, even though its name is now a directory on the server.
    link("d", "got");
    world.ok("get new/. got");
    assert_eq!(std::fs::read_link(world.base_dir.join("d/link")).unwrap(), Path::new("/nowhere"));
    world.ok("rm new/link");
    world.ok("mkdir new/link");
    assert_eq!(world.fails("put d/. new"), "dfs: new/link: is a directory\n");
    world.ok("put d/a new/link");
    link("../elsewhere", "d/link");
    std::fs::create_dir(world.base_dir.join("elsewhere")).unwrap();
    assert!(world.fails("get new/. d").starts_with("dfs: d/link: "));
    assert_eq!(std::fs::read_dir(world.base_dir.join("elsewhere")).unwrap().count(), 0);
    std::fs::remove_file(world.base_dir.join("d/link")).unwrap();
    let made = std::process::Command::new("mkfifo").arg(world.base_dir.join("d/pipe")).status();
    assert!(made.unwrap().success());
    assert_eq!(world.fails("put d/. new"), "dfs: d/./pipe: skipped: it is a special file\n");
}

#[test]
fn copies_go_where_cp_would_put_them() {
    let world = World::new();
    file(&world.base_dir.join("a"), b"one", 0o644);
    file(&world.base_dir.join("b"), b"two", 0o644);
    let output = world.fails("put a b new");
    assert_eq!(output, "dfs: new: no such directory\nhint: `dfs mkdir -p new` creates it\n");
    world.ok("mkdir -p x/new");
    world.ok("put a b x/new");
    world.ok("put a x/c");
    assert_eq!(world.ok("cat x/new/a x/new/b x/c"), "onetwoone");
    world.ok("get x/new/b x/c .");
    assert_eq!(std::fs::read(world.base_dir.join("c")).unwrap(), b"one");
    // A destination that is not a regular file keeps its type.
    file(&world.base_dir.join("long"), b"what was there", 0o644);
    std::os::unix::fs::symlink("long", world.base_dir.join("link")).unwrap();
    let script =
        "$0 get x/new/a link; mkfifo pipe; $0 get x/new/a pipe & cat pipe link; test -p pipe";
    assert_eq!(run(&mut world.shell(script)).stdout, "oneone");
    assert!(world.base_dir.join("link").is_symlink());
    assert!(world.fails("mkdir /").contains("exists"));
    world.ok("mkdir -p /");
}

#[test]
fn names_are_moved_and_removed() {
    let world = World::new();
    file(&world.base_dir.join("a"), b"a", 0o644);
    world.ok("mkdir d");
    world.ok("put a /");
    world.ok("mv a b");
    world.ok("mv b d");
    assert_eq!(world.ok("find *"), "d\nd/b\n");
    assert_eq!(world.ok("find b d"), "d/b\n");
    assert!(run(&mut world.dfs("find /d")).stderr.contains("a pattern is relative to PATH"));
    assert_eq!(world.ok("ls d/[ab]"), "d/b\n");
    let output = world.fails("rm d nothing");
    let lines: Vec<_> = output.lines().collect();
    assert!(lines[0].starts_with("dfs: d: ") && lines[1].contains("dfs rm -r"), "{output}");
    assert_eq!(lines[2], "dfs: nothing: no such file or directory");
    world.ok("rm -r d");
    assert_eq!(world.ok("ls"), "");
}

#[test]
fn cp_copies_files_and_trees_on_the_server() {
    let world = World::new();
    file(&world.base_dir.join("tree/a/program"), b"#!/bin/sh\n", 0o750);
    file(&world.base_dir.join("tree/f"), &[7; 5_000_000], 0o600);
    world.ok("put tree /");
    let output = world.fails("cp tree copy");
    assert!(output.contains("tree: is a directory\nhint: `dfs cp -r`"), "{output}");
    let output = world.fails("cp -r tree tree/a");
    assert!(output.starts_with("dfs: tree: cannot be copied into itself"), "{output}");
    world.ok("cp -r tree copy");
    world.ok("cp tree/f copy/a");
    world.ok("cp tree/a/program copy/f");
    let found = world.ok("find * copy");
    let found: BTreeSet<&str> = found.lines().collect();
    assert_eq!(found, BTreeSet::from(["copy/a", "copy/a/f", "copy/a/program", "copy/f"]));
    assert_eq!(world.ok("cat copy/f"), "#!/bin/sh\n");
    // Attributes are preserved, and up-to-date files are skipped.
    let before = world.ok("stat --json copy/a/program");
    world.ok("cp -r tree/. copy");
    world.ok("rm -r tree");
    assert_eq!(world.ok("stat --json copy/a/program"), before);
    world.ok("get copy .");
    for (name, mode) in [("a/program", 0o750), ("f", 0o600), ("a/f", 0o600)] {
        let copy = world.base_dir.join("copy").join(name).metadata().unwrap();
        assert_eq!((copy.mode() & 0o777, copy.mtime()), (mode, 1_000_000_000), "{name}");
    }
    assert_eq!(std::fs::read(world.base_dir.join("copy/f")).unwrap(), [7; 5_000_000]);
}

/// If the copy is interrupted, no reader sees a mix of old and new data.
#[test]
fn file_whose_copy_is_interrupted_is_the_old_or_the_new_one() {
    let world = World::new();
    file(&world.base_dir.join("old/f"), b"old", 0o644);
    file(&world.base_dir.join("new/f"), &random(24 * MB, 1), 0o644);
    world.ok("put old/f /");
    let link = Link::to(&world);
    link.stall_after(9 * MB);
    let put = world.dfs(&format!("put new/f / {}", link.option)).spawn().unwrap();
    link.until_stalled();
    until("the lease of the copy", || world.ok("leases").contains("dfs put"));
    kill(Pid::from_raw(put.id() as i32), Signal::SIGINT).unwrap();
    assert_ne!(end_of(put).code, 0);
    link.stall_after(u64::MAX);
    until("the lease is released", || !world.ok("leases").contains("dfs put"));
    assert_eq!(world.ok("cat f"), "old");
}

#[test]
fn get_that_is_interrupted_leaves_nothing_behind() {
    let world = World::new();
    file(&world.base_dir.join("f"), &random(8 * MB, 1), 0o644);
    world.ok("put f /");
    let copy = world.base_dir.join("copy");
    std::fs::create_dir(&copy).unwrap();
    let link = Link::to(&world);
    link.stall_after(MB / 2);
    let mut get = world.dfs(&format!("get f copy {}", link.option));
    let get = get.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let names = || copy.read_dir().unwrap().map(|e| e.unwrap().file_name()).collect::<Vec<_>>();
    until("the copy begins", || !names().is_empty());
    kill(Pid::from_raw(get.id() as i32), Signal::SIGINT).unwrap();
    let output = end_of(get);
    assert_eq!(output.code, 130, "{output:?}");
    assert_eq!(names(), [""; 0]);
}

#[test]
fn closed_pipe_ends_the_command_quietly() {
    let world = World::new();
    file(&world.base_dir.join("f"), &[b'\n'; 1_000_000], 0o644);
    world.ok("put f /");
    let script = "{ \"$0\" cat f; echo \"ended with $?\" >&2; } | head -n1";
    let output = run(&mut world.shell(script));
    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("\n", "ended with 0\n"));
}

#[test]
fn regression_read_only_calls_continue_after_a_lost_connection() {
    let (world, names) = (World::new(), Vec::from_iter((0..40).map(|n| format!("d{n}"))).join(" "));
    world.ok(&format!("mkdir {names}"));
    let link = Link::to(&world);
    let command = format!("stat {names} {}", link.option);
    let shown = world.ok(&command);
    link.until_closed();
    link.limit(link.take().iter().sum::<u64>() / 2, u64::MAX);
    assert_eq!(world.ok(&command), shown);
}
