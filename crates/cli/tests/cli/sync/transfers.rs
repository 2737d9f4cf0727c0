//! What sync sends: changed blocks, batches of small files and growing files.

use super::local::Dir;
use crate::link::{Link, MB, random};
use crate::world::{World, until};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, UNIX_EPOCH};

fn sync_all(dirs: [&Dir<'_>; 2], link: &Link) {
    for dir in dirs {
        let output = dir.sync(&format!("--once {}", link.option));
        assert_eq!((output.code, output.stderr.as_str()), (0, ""));
    }
    assert!(dirs[0].tree() == dirs[1].tree(), "the directories differ");
}

fn resumable(dir: &Dir<'_>) -> u64 {
    let entries = fs::read_dir(dir.at(".dfs-sync")).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("resume-"));
    files.flat_map(|file| file.metadata()).map(|meta| meta.len()).sum()
}

#[test]
fn sync_transfers_only_changed_blocks_and_no_data_for_a_touch() {
    let world = World::new();
    let (a, b, link) = (Dir::new(&world, "a"), Dir::new(&world, "b"), Link::to(&world));
    let [large, small] = ["large", "small"].map(|name| File::create(a.at(name)).unwrap());
    large.write_all_at(&random(20 * MB, 1), 0).unwrap();
    small.write_all_at(&random(200_000, 2), 0).unwrap();
    sync_all([&a, &b], &link);
    link.take();
    for offset in [7 * MB, 20 * MB] {
        large.write_all_at(b"changed", offset).unwrap();
        sync_all([&a, &b], &link);
        link.assert_below(160_000);
    }
    for file in [&large, &small] {
        file.set_modified(UNIX_EPOCH + Duration::from_secs(2_000_000_000)).unwrap();
    }
    sync_all([&a, &b], &link);
    link.assert_below(50_000);
}

#[test]
fn sync_finishes_on_a_link_that_keeps_dropping() {
    let world = World::new();
    let (a, b, link) = (Dir::new(&world, "a"), Dir::new(&world, "b"), Link::to(&world));
    link.limit(6 * MB, u64::MAX);
    fs::write(a.at("f"), random(20 * MB, 1)).unwrap();
    sync_all([&a, &b], &link);
    link.assert_below(25 * MB);
}

#[test]
fn killed_sync_resumes_its_download() {
    let world = World::new();
    let (a, mut b, link) = (Dir::new(&world, "a"), Dir::new(&world, "b"), Link::to(&world));
    fs::write(a.at("f"), random(10 * MB, 1)).unwrap();
    assert_eq!(a.sync(&format!("--once {}", link.option)).code, 0);
    link.take();
    link.limit(u64::MAX, 8 * MB);
    b.start_with(&link.option);
    until("most of the file has arrived", || resumable(&b) > 6 * MB);
    b.kill();
    link.take();
    link.limit(u64::MAX, u64::MAX);
    sync_all([&a, &b], &link);
    link.assert_below(9 * MB / 2);
    assert_eq!(resumable(&b), 0);
}

#[test]
fn batches_copy_small_files_exactly_and_overwrite_nothing() {
    let world = World::new();
    let (a, b, link) = (Dir::new(&world, "a"), Dir::new(&world, "b"), Link::to(&world));
    for n in 0..600 {
        let path = format!("d{}/f{n}", n % 3);
        a.write(&path, &"x".repeat(if n % 20 == 0 { 65_516 + n } else { n * 30 }));
        fs::set_permissions(a.at(&path), PermissionsExt::from_mode(0o400 | n as u32 & 0o377))
            .unwrap();
    }
    rustix::fs::setxattr(a.at("d0/f129"), "user.k", b"v", rustix::fs::XattrFlags::empty()).unwrap();
    sync_all([&a, &b], &link);
    // Each file is a few fields of a batch, and no call of its own.
    let data: usize = a.tree().values().map(|(_, data)| data.len()).sum();
    link.assert_below(data as u64 + 600 * 1000);
    for n in 0..10 {
        a.write(&format!("both{n}"), "from a");
        b.write(&format!("both{n}"), "from b");
    }
    assert_eq!(a.sync(&format!("--once {}", link.option)).code, 0);
    sync_all([&b, &a], &link);
    let copies = b.names("both").into_iter().filter(|name| name.contains(".conflict-"));
    assert_eq!(Vec::from_iter(copies.map(|name| b.read(&name))), ["from b"; 10]);
}

#[test]
fn log_that_never_stops_growing_is_synced_periodically() {
    let world = World::new();
    let mut a = Dir::new(&world, "a");
    let (mut log, mut written, mut seen) = (File::create(a.at("log")).unwrap(), String::new(), 0);
    a.start();
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let writer = std::thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
            let line = format!("line at {}\n", written.len());
            log.write_all(line.as_bytes()).unwrap();
            written += &line;
        }
        written
    });
    let mut versions = Vec::new();
    for _ in 0..3 {
        until("the server has more of the log", || {
            let text = crate::world::run(&mut world.dfs("cat log")).stdout;
            let has_grown = text.len() > std::mem::replace(&mut seen, text.len());
            versions.push(text);
            has_grown
        });
    }
    stop.send(()).unwrap();
    let written = writer.join().unwrap();
    assert!(versions.iter().all(|text| written.starts_with(text)));
    until("the server has the whole log", || world.ok("cat log") == written);
}

#[test]
fn versions_of_one_file_do_not_displace_other_kept_files() {
    let world = World::new();
    let (a, b) = (Dir::new(&world, "a"), Dir::new(&world, "b"));
    for (name, versions) in [("notes", 2), ("log", 16)] {
        for n in 1..=versions {
            a.write(name, &"x".repeat(n));
            world.ok(&format!("put a/{name} /{name}"));
            // Each takes 8 KiB.
            assert_eq!(b.sync("--once --keep-size 100K").code, 0);
        }
    }
    let kept = b.sync("--kept").stdout;
    assert_eq!((kept.matches("notes").count(), kept.matches("log").count()), (1, 11), "{kept}");
}

#[test]
fn regression_small_change_does_not_wait_for_large_files() {
    let world = World::new();
    let mut a = Dir::new(&world, "a");
    // At this rate, they take most of an hour.
    for n in 0..12 {
        fs::write(a.at(&format!("large{n}")), random(4 * MB, n)).unwrap();
    }
    a.write("first", "");
    a.start_with("--bwlimit 20K");
    until("the sync has begun", || world.ok("ls /") == "first\n");
    for text in ["", "changed"] {
        a.write("note", text);
        until("the note is uploaded", || {
            world.ok("ls /").contains("note") && world.ok("cat /note") == text
        });
    }
}
