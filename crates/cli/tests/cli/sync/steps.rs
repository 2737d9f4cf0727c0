//! Each kind of change to a path.

use super::local::{Dir, kill_server, start_server};
use crate::world::{World, run, until};
use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::{Duration, SystemTime};

#[test]
fn directories_become_equal_including_attributes() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write("d/e/f", "one");
    a.write("program", "two");
    a.write("empty", "");
    std::fs::write(a.at("d").join(OsStr::from_bytes(b"\xff\n")), "three").unwrap();
    std::fs::create_dir(a.at("nothing in it")).unwrap();
    symlink("d/../nowhere", a.at("link")).unwrap();
    std::fs::set_permissions(a.at("program"), Permissions::from_mode(0o751)).unwrap();
    std::fs::set_permissions(a.at("d/e"), Permissions::from_mode(0o500)).unwrap();
    let old = std::time::SystemTime::UNIX_EPOCH + std::time::Duration::new(1_000_000_000, 7);
    std::fs::File::options().write(true).open(a.at("d/e/f")).unwrap().set_modified(old).unwrap();
    a.once();
    b.once();
    assert_eq!(a.tree().len(), 8, "{:?}", a.tree());
    assert_eq!(a.tree(), b.tree());

    // Change only attributes, and the target of a link.
    std::fs::set_permissions(a.at("program"), Permissions::from_mode(0o700)).unwrap();
    std::fs::File::open(a.at("empty")).unwrap().set_modified(old).unwrap();
    std::fs::remove_file(b.at("link")).unwrap();
    symlink("elsewhere", b.at("link")).unwrap();
    for dir in [&a, &b, &a, &b] {
        dir.once();
    }
    assert_eq!(a.tree(), b.tree());
    assert_eq!(a.at("link").read_link().unwrap(), OsStr::new("elsewhere"));
    assert_eq!(b.at("program").metadata().unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn regression_directory_gets_the_mode_of_its_replacement_on_the_server() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    std::fs::create_dir(a.at("d")).unwrap();
    std::fs::set_permissions(a.at("d"), Permissions::from_mode(0o750)).unwrap();
    a.once();
    ["rm -r d", "mkdir d", "chmod 755 d"].into_iter().for_each(|line| drop(world.ok(line)));
    a.once();
    assert_eq!(a.at("d").metadata().unwrap().permissions().mode() & 0o777, 0o755);
}

#[test]
fn user_xattrs_are_synced_with_the_file() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    let set = |dir: &Dir<'_>, value: &str| {
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(dir.at("f"), "user.test", value.as_bytes(), flags).unwrap();
    };
    let get = |dir: &Dir<'_>| {
        let mut value = [0; 100];
        let len = rustix::fs::getxattr(dir.at("f"), "user.test", &mut value[..]).unwrap_or(0);
        String::from_utf8_lossy(&value[..len]).into_owned()
    };
    a.write("f", "content");
    set(&a, "one");
    a.once();
    b.once();
    assert_eq!(get(&b), "one");
    // Change them together with the data on the other side, and then alone.
    set(&b, "two");
    a.write("f", "other content");
    for dir in [&a, &b, &a] {
        dir.once();
    }
    assert_eq!((get(&a), get(&b)), ("two".into(), "two".into()));
    assert_eq!(b.read("f"), "other content");
    rustix::fs::removexattr(a.at("f"), "user.test").unwrap();
    std::fs::set_permissions(a.at("f"), Permissions::from_mode(0o444)).unwrap();
    a.once();
    b.once();
    assert_eq!(get(&b), "");
    assert_eq!(a.tree(), b.tree());
}

#[test]
fn first_run_with_files_on_both_sides_keeps_all() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    for (dir, text) in [(&a, "aa"), (&b, "bb")] {
        dir.write("same", "same");
        dir.write("other", text);
        dir.write(text, text);
        // Of equal size and time, too.
        let file = std::fs::File::options().write(true).open(dir.at("other")).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 5)).unwrap();
    }
    a.once();
    b.once();
    a.once();
    assert_eq!(a.tree(), b.tree());
    // Both sides report the conflict copy.
    for dir in [&a, &b] {
        let output = dir.sync("--status").stdout;
        assert!(output.contains("1 conflict copies\nother.conflict-"), "{output}");
    }
    assert_eq!(a.names("same"), ["same"]);
    assert_eq!(
        (b.read("other"), b.read("aa"), a.read("bb")),
        ("aa".into(), "aa".into(), "bb".into())
    );
    let copies = a.names("other.conflict-");
    assert_eq!(copies.len(), 1, "{copies:?}");
    assert_eq!(a.read(&copies[0]), "bb");
}

#[test]
fn change_wins_over_a_removal_and_a_removal_reaches_the_other_side() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    for name in ["gone", "d/gone", "here", "d/there", "stays"] {
        a.write(name, "old");
    }
    a.once();
    b.once();
    for path in ["gone", "d/gone", "here"] {
        std::fs::remove_file(a.at(path)).unwrap();
    }
    a.write("d/there", "newer");
    b.write("here", "newer");
    std::fs::remove_dir_all(b.at("d")).unwrap();
    for dir in [&a, &b, &a, &b] {
        dir.once();
    }
    assert_eq!(a.tree(), b.tree());
    assert_eq!((a.read("here"), b.read("d/there")), ("newer".into(), "newer".into()));
    assert_eq!(a.names(""), ["d", "d/there", "here", "stays"]);
}

#[test]
fn entry_changes_between_file_and_directory() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write("x", "file");
    a.write("y/f", "file");
    a.write("stays", "");
    a.once();
    b.once();
    std::fs::remove_file(a.at("x")).unwrap();
    a.write("x/f", "below");
    std::fs::remove_dir_all(a.at("y")).unwrap();
    a.write("y", "above");
    a.once();
    b.once();
    assert_eq!(a.tree(), b.tree());
    assert_eq!((b.read("x/f"), b.read("y")), ("below".into(), "above".into()));
}

/// A directory on one side, with something new in it, and a file on the other.
#[test]
fn change_in_a_directory_that_became_a_file_is_kept() {
    for file_is_first in [true, false] {
        let world = World::new();
        let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
        a.write("d/e/x", "old");
        a.write("d/gone", "old");
        a.once();
        b.once();
        std::fs::remove_dir_all(a.at("d")).unwrap();
        a.write("d", "file");
        b.write("d/e/x", "changed");
        b.write("d/e/y", "new");
        let order = if file_is_first { [&a, &b, &a, &b] } else { [&b, &a, &b, &a] };
        for dir in order {
            let output = dir.sync("--once --confirm");
            assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{file_is_first}");
        }
        assert_eq!(a.tree(), b.tree());
        let tree = a.tree();
        let mut contents: Vec<_> = tree.values().map(|(_, content)| &content[..]).collect();
        contents.retain(|content| !content.is_empty());
        contents.sort();
        assert_eq!(contents, [&b"changed"[..], b"file", b"new"], "{:?}", a.names(""));
    }
}

/// An earlier release renamed entries on the server before removing them, and was killed in
/// between.
#[test]
fn removal_begun_by_an_earlier_release_is_finished() {
    let world = World::new();
    let a = Dir::new(&world, "a");
    for name in ["gone", "changed", "stays"] {
        a.write(name, name);
    }
    a.once();
    let journal = world.base_dir.join("state/dfs/sync").read_dir().unwrap().next().unwrap();
    let db = rusqlite::Connection::open(journal.unwrap().path().join("journal.db")).unwrap();
    for (number, name) in ["gone", "changed"].iter().enumerate() {
        std::fs::remove_file(a.at(name)).unwrap();
        let aside = format!(".dfs-sync-1-{number}");
        world.ok(&format!("mv {name} {aside}"));
        let row = [aside.as_bytes(), name.as_bytes()];
        db.execute("INSERT INTO aside VALUES (?1, ?2)", row).unwrap();
    }
    drop(db);
    std::fs::write(world.base_dir.join("new"), "by another").unwrap();
    world.ok("put new .dfs-sync-1-1");
    a.once();
    assert_eq!(a.names(""), ["changed", "stays"]);
    assert_eq!(a.read("changed"), "by another");
    assert_eq!(world.ok("ls"), "changed\nstays\n");
}

#[test]
fn special_and_ignored_files_are_left_alone() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write(".dfsignore", "*.o\n/out\n");
    a.write("d/a.o", "object");
    a.write("out/x", "x");
    a.write("d/a.c", "source");
    a.once();
    b.once();
    assert_eq!(b.names(""), [".dfsignore", "d", "d/a.c"]);
    let socket = std::os::unix::net::UnixListener::bind(a.at("socket")).unwrap();
    let output = a.sync("--once");
    assert_eq!(
        (output.code, output.stderr.as_str()),
        (1, "dfs: socket: skipped: it is a special file\n")
    );
    drop(socket);
}

#[test]
fn daemons_follow_changes_and_catch_up_after_a_kill() {
    let mut world = World::new();
    let base_dir = world.base_dir.clone();
    let write = |path: &str, text: &str| std::fs::write(base_dir.join(path), text).unwrap();
    let is = |path: &str, text: &str| {
        until(&format!("{path} is {text}"), || {
            std::fs::read_to_string(base_dir.join(path)).is_ok_and(|found| found == text)
        });
    };
    {
        let (mut a, mut b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
        a.start();
        b.start();
        write("a/f", "one");
        is("b/f", "one");
        std::fs::create_dir_all(base_dir.join("b/x/y")).unwrap();
        write("b/x/y/z", "deep");
        is("a/x/y/z", "deep");
        std::fs::rename(base_dir.join("a/x"), base_dir.join("a/w")).unwrap();
        is("b/w/y/z", "deep");
        until("the old name is removed", || !base_dir.join("b/x").exists());
        write("put", "by another");
        run(&mut world.dfs("put put /w/y"));
        is("a/w/y/put", "by another");
        // The kernel reports only the name through which a file is written.
        std::fs::hard_link(base_dir.join("a/f"), base_dir.join("a/linked")).unwrap();
        is("b/linked", "one");
        write("a/f", "by the other name");
        is("b/linked", "by the other name");
        a.wait_for_status("in step");
        a.kill();
        write("a/f", "while it was dead");
        write("b/g", "while it was dead");
        a.start();
        is("b/f", "while it was dead");
        is("a/g", "while it was dead");
        // A download that is not recorded yet would be repeated after the removal below.
        a.wait_for_status("in step");
        b.kill();
    }
    // The server is down.
    let state = base_dir.join("state");
    let daemon = || {
        let mut command = world.dfs("sync a");
        command.env("XDG_STATE_HOME", &state).spawn().unwrap()
    };
    let mut daemon = daemon();
    kill_server(&mut world);
    write("a/h", "offline");
    std::fs::remove_file(base_dir.join("a/g")).unwrap();
    start_server(&mut world);
    until("the offline changes reach the server", || {
        run(&mut world.dfs("cat /h")).stdout == "offline"
            && run(&mut world.dfs("stat /g")).code == 1
    });
    daemon.kill().unwrap();
    daemon.wait().unwrap();
}

#[test]
fn local_directory_named_snapshots_is_synced_like_any_other() {
    let world = World::new();
    let dir = Dir::new(&world, "a");
    dir.write("d/f", "first");
    dir.once();
    dir.write("d/.snapshots/g", "second");
    dir.once();
    assert_eq!(world.ok("cat /d/.snapshots/g"), "second");
}
