//! `mode=strict`: a read sees every write that returned before it, on any client (PROTOCOL 4.4).

use dfs_tests::mount::Mount;
use dfs_tests::register::{Done, fault};
use dfs_tests::{sizes, sys, wait, world};
use nix::libc;
use rand::RngExt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(200);
/// (offset, length) ranges in one file, none page-aligned. The longest are stored as objects.
const PLACES: [(u64, usize); 5] =
    [(3, 8), (300, 504), (4000, 9_000), (20_000, 80_000), (4_190_000, 9_000)];
const LONGEST: usize = 400_000;

fn strict(w: &world::World, server: &dfs_tests::server::Server, name: &str) -> Mount {
    w.mount_builder(server, name).option("mode=strict").start()
}

fn open(mount: &Mount) -> File {
    sys::open(&mount.at("f"), libc::O_RDWR | libc::O_CREAT).unwrap()
}

#[test]
fn histories_of_four_mounts_are_linearizable() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mounts: Vec<Mount> = (0..4).map(|n| strict(w, &server, &n.to_string())).collect();
        open(&mounts[0]).set_len(PLACES[4].0 + PLACES[4].1 as u64).unwrap();
        let calls = sizes::strict_calls();
        let players: Vec<_> = (0..4u64)
            .map(|player| {
                let (file, mut random) = (open(&mounts[player as usize]), w.random(player));
                wait::start(format!("player {player}"), move || {
                    let mut history = vec![Vec::new(); PLACES.len()];
                    for call in 0..calls {
                        let place = random.random_range(0..PLACES.len());
                        let ((at, len), write) = (PLACES[place], random.random_range(0..3) == 0);
                        let mut value = ((call as u64) << 3) | (player + 1);
                        let mut bytes = value.to_le_bytes().repeat(len / 8);
                        let called = Instant::now();
                        match write {
                            true => file.write_all_at(&bytes, at).unwrap(),
                            false => file.read_exact_at(&mut bytes, at).unwrap(),
                        }
                        let returned = Instant::now();
                        value = u64::from_le_bytes(bytes[..8].try_into().unwrap());
                        assert!(bytes == value.to_le_bytes().repeat(len / 8), "torn write");
                        history[place].push(Done { value, write, called, returned });
                    }
                    history
                })
            })
            .collect();
        let histories: Vec<_> = players.into_iter().map(|player| player.within(STEP)).collect();
        for place in 0..PLACES.len() {
            let all = histories.iter().flat_map(|history| history[place].clone());
            assert_eq!(fault(&all.collect::<Vec<_>>()), None, "place {place}");
        }
        w.say(format!("{} calls of 4 mounts", 4 * calls));
    });
}

#[test]
fn file_written_on_two_mounts_equals_an_array() {
    world::run(LIMIT, |w| {
        let server = w.server();
        // On the third mount, an extended attribute of the file selects strict mode.
        let (a, b, c) = (strict(w, &server, "a"), strict(w, &server, "b"), w.mount(&server, "c"));
        let files = [open(&a), open(&b), {
            sys::set_xattr(&c.at("f"), "user.dfs.mode", b"strict").unwrap();
            open(&c)
        }];
        let (mut random, mut image) = (w.random(1), Vec::<u8>::new());
        for call in 0..sizes::strict_calls() {
            let file = &files[random.random_range(0..3)];
            let at = random.random_range(0..LONGEST);
            let len = random.random_range(1..[100, 5_000, 200_000][call % 3]);
            match random.random_range(0..10) {
                0 => {
                    file.set_len(at as u64).unwrap();
                    image.resize(at, 0);
                }
                1 => assert_eq!(file.metadata().unwrap().len(), image.len() as u64, "call {call}"),
                2..6 => {
                    file.write_all_at(&vec![call as u8 | 1; len], at as u64).unwrap();
                    image.resize(image.len().max(at + len), 0);
                    image[at..at + len].fill(call as u8 | 1);
                }
                _ => {
                    let mut read = vec![0; len];
                    let got = file.read_at(&mut read, at as u64).unwrap();
                    let there = at.min(image.len())..(at + len).min(image.len());
                    assert!(read[..got] == image[there], "call {call}: {len} bytes at {at}");
                }
            }
        }
        // A mount in the default mode sees the same data.
        let closes = w.mount(&server, "d");
        std::fs::copy(closes.at("f"), w.dir().join("copy")).unwrap();
        assert!(std::fs::read(w.dir().join("copy")).unwrap() == image);
        server.kill_and_restart();
        let mut read = vec![0; image.len()];
        wait::within(STEP, "a read after a kill", move || {
            files[0].read_exact_at(&mut read, 0).unwrap();
            assert!(read == image, "written data was lost");
        });
    });
}

#[test]
fn programs_with_cached_handles_see_strict_writes() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        std::fs::write(a.at("f"), "old").unwrap();
        // These handles were opened before the file was marked strict.
        let copies = [open(&a), open(&b)];
        sys::set_xattr(&a.at("f"), "user.dfs.mode", b"strict").unwrap();
        let writer = open(&a);
        for text in ["one", "two"] {
            writer.write_all_at(text.as_bytes(), 0).unwrap();
            for copy in &copies {
                wait::until_true(STEP, "the new version", || {
                    let mut read = [0; 3];
                    copy.read_exact_at(&mut read, 0).unwrap();
                    read == text.as_bytes()
                });
            }
        }
        // A strict read first commits the unsaved writes of cached handles.
        copies[0].write_all_at(b"mine", 0).unwrap();
        let mut read = [0; 4];
        open(&b).read_exact_at(&mut read, 0).unwrap();
        assert_eq!(&read, b"mine");
    });
}

#[test]
fn regression_appending_and_executing_need_no_read_permission() {
    world::run(LIMIT, |w| {
        crate::permissions::open_to_all(&[w.dir()]);
        let server = w.server();
        let _mounts = (strict(w, &server, "a"), w.mount(&server, "b"));
        let script = "
            echo first > a/log; chmod 622 a/log; cp /bin/true a/true; chmod 711 a/true
            for mount in a b; do as 65534 sh -ec \"echo $mount >> $mount/log; $mount/true\"; done
            refused 'Permission denied' as 65534 cat a/log
            cat b/log";
        assert_eq!(crate::history::sh(w, &server, script).trim(), "first\na\nb");
    });
}
