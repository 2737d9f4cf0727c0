//! A rename on one side is repeated on the other, where the file keeps its inode.

use super::local::Dir;
use crate::world::{World, until};
use std::os::unix::fs::MetadataExt;

fn ino(dir: &Dir<'_>, path: &str) -> u64 {
    dir.at(path).metadata().unwrap_or_else(|error| panic!("{path}: {error}")).ino()
}

#[test]
fn rename_sends_no_content() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    for number in 0..40 {
        a.write(&format!("d/e/{number}"), &number.to_string());
    }
    a.write("f", "file");
    a.once();
    b.once();
    let (file, inside, at_server) = (ino(&b, "f"), ino(&b, "d/e/7"), world.ok("stat d/e/7"));
    // Every file of the directory has left its path, which must not count as a mass deletion.
    std::fs::rename(a.at("d"), a.at("new")).unwrap();
    std::fs::create_dir(a.at("above")).unwrap();
    std::fs::rename(a.at("f"), a.at("above/f")).unwrap();
    // Changed under its old name, and under its new one.
    b.write("d/e/1", "changed there");
    a.write("new/e/2", "changed here");
    for dir in [&a, &b, &a] {
        dir.once();
    }
    assert_eq!(a.tree(), b.tree());
    assert_eq!((ino(&b, "above/f"), ino(&b, "new/e/7")), (file, inside));
    let line =
        |text: &str, key: &str| text.lines().find(|line| line.contains(key)).map(str::to_owned);
    let now = world.ok("stat new/e/7");
    assert!(line(&now, "inode").is_some(), "{now}");
    assert_eq!(line(&now, "inode"), line(&at_server, "inode"));
    assert_eq!(
        (a.read("new/e/1"), b.read("new/e/2")),
        ("changed there".into(), "changed here".into())
    );
    assert_eq!(a.tree().len(), 44, "{:?}", a.names(""));
}

#[test]
fn rename_while_both_run_keeps_the_files() {
    let world = World::new();
    let (mut a, mut b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    for number in 0..30 {
        a.write(&format!("d/{number}"), &number.to_string());
    }
    a.start();
    b.start();
    until("b has all files", || b.names("d/").len() == 30);
    b.wait_for_status("in step");
    a.wait_for_status("in step");
    let inside = ino(&b, "d/7");
    std::fs::rename(a.at("d"), a.at("e")).unwrap();
    until("the rename reaches b", || b.names("e/").len() == 30 && b.names("d").is_empty());
    assert_eq!(ino(&b, "e/7"), inside);
    world.ok("mv e f");
    until("both follow the server", || [&a, &b].iter().all(|dir| dir.names("f/").len() == 30));
    assert_eq!(ino(&b, "f/7"), inside);
    a.wait_for_status("in step\n");
    b.wait_for_status("in step\n");
}

/// A new file can reuse the inode number of a removed one. That is not a rename.
#[test]
fn new_file_with_an_old_inode_number_is_new() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    a.write("old", "old");
    a.write("d/inside", "old");
    a.write("stays", "");
    a.once();
    b.once();
    let inos = (ino(&a, "old"), ino(&a, "d"));
    std::fs::remove_file(a.at("old")).unwrap();
    a.write("new", "entirely new");
    std::fs::remove_dir_all(a.at("d")).unwrap();
    std::fs::create_dir(a.at("n")).unwrap();
    println!("used again: {}, {}", inos.0 == ino(&a, "new"), inos.1 == ino(&a, "n"));
    a.once();
    b.once();
    assert_eq!(a.tree(), b.tree());
    assert_eq!(b.names(""), ["n", "new", "stays"]);
}
