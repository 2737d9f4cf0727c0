//! Ignore rules, and changes of them.

use super::local::Dir;
use crate::world::{World, until};
use std::fs;

fn filled<'w>(world: &'w World, paths: &[&str]) -> Dir<'w> {
    let a = Dir::new(world, "a");
    paths.iter().chain(&["1", "2", "3"]).for_each(|path| a.write(path, "old"));
    a.once();
    a
}

#[test]
fn regression_lifting_a_rule_deletes_nothing_and_resumes_edits() {
    let world = World::new();
    let a = filled(&world, &["d/here", "d/there", "d/edited"]);
    a.write(".dfsignore", "d/\n");
    a.once();
    fs::remove_file(a.at("d/here")).unwrap();
    world.ok("rm d/there");
    a.write("d/edited", "new");
    a.once();
    assert_eq!(world.ok("cat d/edited"), "old");
    a.write(".dfsignore", "");
    a.once();
    assert_eq!(a.names("d/"), ["d/edited", "d/here", "d/there"]);
    assert_eq!(world.ok("cat d/edited d/here d/there"), "newoldold");
}

#[test]
fn regression_rule_applies_as_soon_as_it_is_saved() {
    let world = World::new();
    let mut a = filled(&world, &["d/f"]);
    let _socket = std::os::unix::net::UnixListener::bind(a.at("socket")).unwrap();
    a.start();
    a.wait_for_status("1 cannot be synced");
    assert_eq!(a.sync("--status").code, 1);
    a.write(".dfsignore", "d\nsecret\nsocket\n");
    a.write("secret", "password");
    fs::remove_dir_all(a.at("d")).unwrap();
    until("the rules are uploaded", || world.ok("ls").contains(".dfsignore"));
    a.wait_for_status("in step");
    assert_eq!(world.ok("ls"), ".dfsignore\n1\n2\n3\nd\n");
    assert_eq!(world.ok("cat d/f"), "old");
}

#[test]
fn regression_new_machine_obeys_the_shared_rules_and_its_own() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write(".dfsignore", "*.{key,pem}\n");
    a.once();
    b.write(".dfsignore", "own\n");
    for name in ["x.key", "x.pem", "own", "public"] {
        b.write(name, "text");
    }
    b.once();
    let names = world.ok("ls");
    let names: Vec<_> = names.lines().filter(|name| !name.starts_with(".dfsignore")).collect();
    assert_eq!(names, ["public"]);
}

#[test]
fn regression_invalid_line_is_named_and_pauses_the_sync() {
    let world = World::new();
    let mut a = filled(&world, &[]);
    a.write("secret", "password");
    for line in [&b"[abc"[..], b"{a,b", b"[[:none:]]", b"\xff"] {
        fs::write(a.at(".dfsignore"), [b"secret\r\n\r\n", line].concat()).unwrap();
        let output = a.sync("--once");
        assert!(
            output.code == 1 && output.stderr.starts_with("dfs: .dfsignore: line 3: "),
            "{output:?}"
        );
    }
    a.start();
    a.wait_for_status("1 cannot be synced\n.dfsignore: line 3: ");
    assert_eq!(world.ok("ls"), "1\n2\n3\n");
    let utf16: Vec<u8> = "\u{feff}secret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    // Atomically: a truncated file has no rules, so the daemon would upload the secret.
    fs::write(world.base_dir.join("rules"), utf16).unwrap();
    fs::rename(world.base_dir.join("rules"), a.at(".dfsignore")).unwrap();
    a.wait_for_status("in step");
    assert_eq!(world.ok("ls"), ".dfsignore\n1\n2\n3\n");
}

#[test]
fn regression_deleted_tree_with_a_nested_ignored_file_is_finished() {
    let world = World::new();
    let a = filled(&world, &["p/q/r/main.c"]);
    a.write(".dfsignore", "*.o\n");
    a.write("p/q/r/main.o", "object");
    a.once();
    world.ok("rm -r p");
    a.once();
    a.once();
    assert_eq!(a.names("p/q/r/"), ["p/q/r/main.o"]);
    assert_eq!(world.ok("ls"), ".dfsignore\n1\n2\n3\n");
}

#[test]
fn rule_that_is_lifted_before_the_server_returns_deletes_nothing() {
    let world = World::new();
    let a = filled(&world, &["d/f"]);
    let (socket, hidden) = (world.base_dir.join("s"), world.base_dir.join("hidden"));
    fs::rename(&socket, &hidden).unwrap();
    a.write(".dfsignore", "d\n");
    fs::remove_dir_all(a.at("d")).unwrap();
    assert_eq!(a.sync("--once").code, 1);
    a.write(".dfsignore", "");
    fs::rename(&hidden, &socket).unwrap();
    a.once();
    assert_eq!(a.read("d/f"), "old");
}
