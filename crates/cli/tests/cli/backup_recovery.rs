//! Listing and verifying a generation, `--bwlimit`, and local restores that meet a fault.

use crate::backup_safety::{LARGE, flip_bit};
use crate::world::{World, run};
use serde_json::Value;
use std::fs;
use std::time::{Duration, Instant};

#[test]
fn any_generation_is_listed_and_verified() {
    let world = World::new();
    world.ok("mkdir /docs");
    world.put_large("/docs/old", b'a');
    world.ok("backup bk");
    world.put_large("/docs/größe", b'b');
    world.ok("backup bk");
    let generations: Value = serde_json::from_str(&world.ok("backup bk --list --json")).unwrap();
    let earlier =
        format!("--generation {}", generations["generations"][1]["name"].as_str().unwrap());
    let listing = world.ok("backup bk --files");
    let paths = Vec::from_iter(listing.lines().filter_map(|line| line.rsplit(' ').next()));
    assert_eq!(paths, ["/", "/docs/", "/docs/größe", "/docs/old"]);
    let listing = world.ok(&format!("backup bk --files --json --path docs {earlier}"));
    let files: Vec<Value> = serde_json::from_str(&listing).unwrap();
    assert_eq!(Vec::from_iter(files.iter().map(|file| &file["path"])), ["/docs", "/docs/old"]);
    assert_eq!(files[1]["size"], LARGE + usize::from(b'a'));
    flip_bit(&world.object("bk", b'b'));
    assert!(world.fails("backup bk --verify").contains("/docs/gr"));
    world.ok(&format!("backup bk --verify {earlier}"));
    assert!(world.fails("backup bk --files --generation none").contains("has no generation"));
    assert!(world.fails("backup bk --files --path /none").contains("no such file"));
    for options in [
        "--generation x",
        "--list --generation x",
        "--path /docs",
        "--verify --path /docs",
        "--json",
        "--verify --json",
        "--files --verify",
        "--files --list",
        "--files --repair",
        "--bwlimit 500",
        "--bwlimit fast",
        "--verify --bwlimit 1M",
    ] {
        assert_eq!(run(&mut world.dfs(&format!("backup bk {options}"))).code, 2, "{options}");
    }
}

#[test]
fn bwlimit_slows_a_local_backup() {
    let world = World::new();
    world.script("head -c 2M /dev/urandom >file; $0 put file /file");
    let began = Instant::now();
    world.ok("backup bk --bwlimit 2M");
    assert!(began.elapsed() > Duration::from_millis(900));
}

#[test]
fn local_restore_continues_and_skips_an_unreadable_object() {
    let world = World::new();
    for (path, byte) in [("/bad", b'a'), ("/torn", b'b'), ("/kept", b'c')] {
        world.put_large(path, byte);
    }
    world.ok("backup bk");
    // An unreadable manifest stops the restore after it has copied the objects.
    world.script("mv bk/backup/manifest .; mkdir bk/backup/manifest");
    world.fails("restore bk new");
    world.script("rmdir bk/backup/manifest; mv manifest bk/backup; cp -a bk other");
    assert!(world.fails("restore other new").contains("holds a restore of"));
    flip_bit(&world.object("new", b'b'));
    let bad = world.object("bk", b'a');
    fs::remove_file(&bad).unwrap();
    std::os::unix::fs::symlink(".", &bad).unwrap();
    let output = run(&mut world.dfs("restore bk new"));
    assert!(output.code == 1 && output.stdout.contains("already restored: 1"), "{output:?}");
    let named = Vec::from_iter(output.stderr.lines().filter(|line| line.starts_with('/')));
    assert!(matches!(named[..], [it] if it.starts_with("/bad") && it.contains("cannot be read")));
    world.ok("restore new torn --path /torn");
    assert!(output.stderr.contains("--path PATH"), "{output:?}");
    let refusal = world.fails("restore bk new");
    assert!(refusal.contains("is not empty") && refusal.contains("--path"), "{refusal}");
    assert!(world.fails("backup nodir --files").starts_with("dfs: nodir: "));
}
