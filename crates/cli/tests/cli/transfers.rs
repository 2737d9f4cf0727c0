//! `dfs put` and `dfs get` on a poor link: changed blocks, resumption and `--bwlimit`.

use crate::backup_safety::flip_bit;
use crate::link::{Link, MB, before_each_request, random};
use crate::world::{World, run, until};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Copies `a` to the server and from there to `b`, and checks the result.
fn round_trip(world: &World, link: &Link) {
    world.ok(&format!("put a /f {}", link.option));
    world.ok(&format!("get /f b {}", link.option));
    let [a, b] = ["a", "b"].map(|name| fs::read(world.base_dir.join(name)).unwrap());
    assert!(a == b, "the copy differs");
}

/// The sizes of the temporary files of `dfs get`.
fn leftovers(world: &World) -> Vec<u64> {
    let entries = fs::read_dir(&world.base_dir).unwrap().map(Result::unwrap);
    let found = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(".dfs-get"));
    found.map(|entry| entry.metadata().map_or(0, |status| status.len())).collect()
}

#[test]
fn put_and_get_transfer_only_changed_blocks() {
    let world = World::new();
    let (link, file) = (Link::to(&world), File::create(world.base_dir.join("a")).unwrap());
    file.write_all_at(&random(20 * MB, 1), 0).unwrap();
    round_trip(&world, &link);
    assert!(link.take().iter().all(|bytes| *bytes > 20 * MB));
    let changes: [(&dyn Fn() -> std::io::Result<()>, u64); 6] = [
        (&|| file.write_all_at(b"changed", 9 * MB), 120_000),
        (&|| file.write_all_at(b"appended", 20 * MB), 120_000),
        (&|| file.set_modified(std::time::UNIX_EPOCH), 40_000),
        (&|| file.set_len(13 * MB), 120_000),
        (&|| file.write_all_at(b"after a hole", 40 * MB), 240_000),
        (&|| file.write_all_at(&[0; 300_000], 4 * MB), 420_000),
    ];
    for (change, most) in changes {
        change().unwrap();
        round_trip(&world, &link);
        link.assert_below(most);
    }
    assert!(fs::metadata(world.base_dir.join("b")).unwrap().blocks() * 512 < 15 * MB, "holes stay");
    world.ok("gc");
    world.ok("scrub");
}

/// Writes a file with the time that npm gives to all files.
fn write_dated(world: &World, path: &str, data: &[u8]) {
    let file = File::create(world.base_dir.join(path)).unwrap();
    file.write_all_at(data, 0).unwrap();
    file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(499_162_500)).unwrap();
}

const COPIES: [&str; 3] = ["put tree/. /put", "cp -r /put/. /cp", "get /cp/. got"];

#[test]
fn regression_copies_replace_a_file_with_the_same_size_and_time() {
    let world = World::new();
    fs::create_dir(world.base_dir.join("tree")).unwrap();
    let mut large = random(5 * MB, 1);
    for version in [b"1.0.1", b"1.0.2"] {
        large[4_500_000] ^= 1;
        let files: [(&str, &[u8]); 4] = [
            ("small", &version[..]),
            ("large", &large[..]),
            ("same", &b"same"[..]),
            ("empty", &[][..]),
        ];
        files.iter().for_each(|(name, data)| write_dated(&world, &format!("tree/{name}"), data));
        COPIES.iter().for_each(|copy| drop(world.ok(copy)));
        for (name, data) in files {
            assert!(fs::read(world.base_dir.join("got").join(name)).unwrap() == data, "{name}");
        }
    }
}

#[test]
fn repeated_copy_of_an_unchanged_tree_takes_few_bytes_and_requests() {
    const FILES: u64 = 600;
    let world = World::new();
    fs::create_dir(world.base_dir.join("tree")).unwrap();
    (0..FILES).for_each(|n| write_dated(&world, &format!("tree/{n}"), &random(2000, n)));
    write_dated(&world, "tree/large", &random(10 * MB, 0));
    COPIES.iter().for_each(|copy| drop(world.ok(copy)));
    // Equal data in other objects.
    world.ok("rm /cp/large");
    world.ok("put tree/large /cp");
    world.ok("snapshot create /cp s");
    let before = world.ok("stat --json /cp/large");
    let link = Link::to(&world);
    for copy in COPIES.into_iter().chain(["get /cp/.snapshots/s/. got"]) {
        world.ok(&format!("{copy} {}", link.option));
        link.assert_below(FILES * 500);
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = requests.clone();
        let option = before_each_request(&world, move || _ = counted.fetch_add(1, SeqCst));
        world.ok(&format!("{copy} {option}"));
        fs::remove_file(world.base_dir.join("hooked")).unwrap();
        assert!(requests.load(SeqCst) < 25, "{copy}: {requests:?} requests");
    }
    assert_eq!(world.ok("stat --json /cp/large"), before);
}

#[test]
fn put_and_get_finish_on_a_link_that_keeps_dropping() {
    let world = World::new();
    let link = Link::to(&world);
    for (seed, drop_after) in [(1, 6 * MB), (2, 3 * MB / 2)] {
        link.limit(drop_after, u64::MAX);
        fs::write(world.base_dir.join("a"), random(10 * MB, seed)).unwrap();
        round_trip(&world, &link);
        link.assert_below(20 * MB);
    }
    assert_eq!(leftovers(&world), [0; 0]);
}

#[test]
fn large_put_sends_concurrent_parts_that_end_with_a_drop_or_a_refusal() {
    let world = World::new();
    let (link, file) = (Link::to(&world), File::create(world.base_dir.join("a")).unwrap());
    // The holes make it large.
    for (seed, off) in [(1, 1000), (2, 20 * MB), (3, 40 * MB)] {
        file.write_all_at(&random(2 * MB, seed), off).unwrap();
    }
    world.ok("quota set / --size 1M");
    let error = world.fails(&format!("put a /refused {}", link.option));
    assert!(error.contains("quota"), "{error}");
    world.ok("quota set / --size 1G");
    for drop_after in [u64::MAX, 3 * MB] {
        link.limit(drop_after, u64::MAX);
        round_trip(&world, &link);
        world.ok("rm /f");
        fs::remove_file(world.base_dir.join("b")).unwrap();
    }
}

#[test]
fn repeated_put_and_get_resume_inside_the_file() {
    let world = World::new();
    let (link, mut data) = (Link::to(&world), random(10 * MB, 1));
    fs::write(world.base_dir.join("a"), &data).unwrap();
    for command in ["put a /f", "get /f b"] {
        link.limit(u64::MAX, 8 * MB);
        world.fails(&format!("{command} {}", link.option));
        assert!(!world.base_dir.join("b").exists());
        if command.starts_with("put") {
            assert_eq!(world.ok("ls"), "");
            // What was sent before this change must not end up in the file.
            data[100] ^= 1;
            fs::write(world.base_dir.join("a"), &data).unwrap();
        }
        link.take();
        link.limit(u64::MAX, u64::MAX);
        world.ok(&format!("{command} {}", link.option));
        link.assert_below(4 * MB);
    }
    assert!(fs::read(world.base_dir.join("b")).unwrap() == data);
    assert_eq!(leftovers(&world), [0; 0]);
}

#[test]
fn get_resumes_after_a_kill() {
    let world = World::new();
    let (link, data) = (Link::to(&world), random(10 * MB, 1));
    fs::write(world.base_dir.join("a"), &data).unwrap();
    world.ok("put a /f");
    let mut kept = 0;
    // The second run must keep something although the link fails soon.
    for (carried, gain) in [(7 * MB, 6 * MB), (3 * MB / 2, MB / 2)] {
        link.limit(u64::MAX, carried);
        let mut get = world.dfs(&format!("get /f b {}", link.option)).spawn().unwrap();
        let longest = || leftovers(&world).into_iter().max().unwrap_or(0);
        until("the download makes progress", || longest() > kept + gain);
        get.kill().unwrap();
        get.wait().unwrap();
        kept = longest();
        link.take();
    }
    link.limit(u64::MAX, u64::MAX);
    world.ok(&format!("get /f b {}", link.option));
    link.assert_below(4 * MB);
    assert!(fs::read(world.base_dir.join("b")).unwrap() == data);
    assert_eq!(leftovers(&world), [0; 0]);
}

#[test]
fn gc_removes_the_data_of_an_interrupted_upload() {
    let world = World::new();
    let link = Link::to(&world);
    fs::write(world.base_dir.join("a"), random(10 * MB, 1)).unwrap();
    link.limit(u64::MAX, 8 * MB);
    world.fails(&format!("put a /f {}", link.option));
    world.ok("gc");
    link.take();
    link.limit(u64::MAX, u64::MAX);
    round_trip(&world, &link);
    assert!(link.take()[0] > 10 * MB);
}

#[test]
fn file_that_a_quota_refuses_is_not_sent_again_until_there_is_room() {
    let world = World::new();
    let link = Link::to(&world);
    fs::write(world.base_dir.join("a"), random(5 * MB, 1)).unwrap();
    world.ok("quota set / --size 1M");
    world.fails(&format!("put a /f {}", link.option));
    link.until_closed();
    link.assert_below(6 * MB);
    for _ in 0..2 {
        world.fails(&format!("put a /f {}", link.option));
    }
    link.assert_below(50_000);
    world.ok("quota set / --size 1G");
    round_trip(&world, &link);
    link.assert_below(6 * MB);
}

#[test]
fn put_repairs_a_corrupt_file_instead_of_keeping_its_blocks() {
    let world = World::new();
    let (link, file) = (Link::to(&world), File::create(world.base_dir.join("a")).unwrap());
    file.write_all_at(&vec![b'a'; MB as usize], 0).unwrap();
    round_trip(&world, &link);
    // The server has computed the digests once.
    File::open(world.base_dir.join("b")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    round_trip(&world, &link);
    flip_bit(&world.object("data", b'a'));
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    fs::remove_file(world.base_dir.join("b")).unwrap();
    round_trip(&world, &link);
}

#[test]
fn regression_file_with_lost_data_is_not_reported_as_absent() {
    let world = World::new();
    fs::write(world.base_dir.join("a"), vec![b'a'; MB as usize]).unwrap();
    world.ok("put a /f");
    fs::remove_file(world.object("data", b'a')).unwrap();
    for command in ["cat /f", "get /f b"] {
        let error = world.fails(command);
        assert!(error.contains("/f: part of its data is lost"), "{error}");
    }
}

#[test]
fn bwlimit_is_shared_by_all_files_and_refuses_a_missing_unit() {
    let world = World::new();
    fs::create_dir(world.base_dir.join("d")).unwrap();
    for (seed, len) in [600_000, 300_000, 50_000, 50_000].into_iter().enumerate() {
        fs::write(world.base_dir.join(format!("d/{seed}")), random(len, seed as u64)).unwrap();
    }
    for command in ["put d /d", "get /d e"] {
        let began = Instant::now();
        world.ok(&format!("{command} --bwlimit 500K"));
        assert!(began.elapsed() > Duration::from_millis(1800), "{command}");
    }
    assert_eq!(run(&mut world.shell("diff -r d e")).code, 0);
    let output = run(&mut world.dfs("put d /d --bwlimit 500"));
    assert!(output.code == 2 && output.stderr.contains("the lowest limit is 10K"), "{output:?}");
}
