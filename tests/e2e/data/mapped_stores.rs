//! Stores through a shared mapping while the file gets newer versions.

use super::passthrough::{LENGTH, LIMIT, at, cached_reader, write_at};
use dfs_client::recovered::RecoveryArea;
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::restarts::Keeper;
use dfs_tests::{budget, sys, wait, world};
use nix::libc;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Creates the file `f` and maps it while another program reads it.
fn mapped(mount: &Mount) -> (File, Mapping) {
    std::fs::write(mount.at("f"), vec![b'o'; LENGTH]).unwrap();
    let _reader = cached_reader(mount, "f");
    let file = sys::open(&mount.at("f"), libc::O_RDWR).unwrap();
    let mapping = Mapping::new(&file, LENGTH, Sharing::Shared, false).unwrap();
    (file, mapping)
}

fn read_at(mount: &Mount, offset: u64, length: usize) -> Vec<u8> {
    at(&File::open(mount.at("f")).unwrap(), offset, length)
}

/// The inline data of both mounts makes the server compact the block that has the stores.
#[test]
fn regression_mapped_stores_survive_remote_writes_to_other_blocks() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let (file, mut mapping) = mapped(&a);
        for round in 0..20 {
            let text = format!("round {round:02}").into_bytes();
            mapping.put(300_000, &text);
            if round % 2 == 1 {
                // New extents with the same bytes, as after a compaction, but at a known time.
                write_at(&b.at("f"), 0, &read_at(&b, 0, 200_000));
                mapping.put(100_000, &text);
            }
            write_at(&b.at("f"), 2_000_000, &text);
            file.sync_all().unwrap();
            for mount in [&a, &b] {
                assert_eq!(read_at(mount, 300_000, text.len()), text);
                assert_eq!(read_at(mount, 2_000_000, text.len()), text);
                assert!(round % 2 == 0 || read_at(mount, 100_000, text.len()) == text);
            }
        }
    });
}

#[test]
fn regression_mapped_store_after_the_last_close_replaces_an_earlier_remote_write() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let (file, mut mapping) = mapped(&a);
        drop(file);
        write_at(&b.at("f"), 300_000, b"remote");
        write_at(&b.at("f"), 2_000_000, b"remote");
        for offset in [300_000, 2_000_000] {
            mapping.put(offset, b"stored");
            mapping.sync().unwrap();
            assert_eq!(read_at(&b, offset as u64, 6), b"stored");
        }
    });
}

#[test]
fn regression_mapped_store_keeps_remote_writes_to_the_rest_of_its_page() {
    world::run(LIMIT, |w| {
        let (server, default, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "strict").option("mode=strict").start();
        for a in [&default, &strict] {
            std::fs::write(b.at("f"), vec![b'.'; 200_000]).unwrap();
            let file = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
            let mut mapping = Mapping::new(&file, 200_000, Sharing::Shared, false).unwrap();
            for offset in [0, 100_000] {
                mapping.put(offset + 2, b"S");
                write_at(&b.at("f"), offset as u64, b"R");
                mapping.sync().unwrap();
                assert_eq!(read_at(&b, offset as u64, 4), b"R.S.");
                mapping.put(offset + 2, b".S");
                mapping.sync().unwrap();
                assert_eq!(read_at(&b, offset as u64, 4), b"R..S");
            }
        }
    });
}

#[test]
fn regression_mapped_store_of_the_earlier_value_replaces_a_remote_write() {
    world::run(LIMIT, |w| {
        let (server, default, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "strict").option("mode=strict").start();
        for a in [&default, &strict] {
            std::fs::write(b.at("f"), "....").unwrap();
            let file = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
            let mut mapping = Mapping::new(&file, 4, Sharing::Shared, false).unwrap();
            for round in b'a'..=b'j' {
                assert_eq!(mapping.get(0, 1), b".");
                write_at(&b.at("f"), 0, b"RR");
                mapping.put(0, b".");
                mapping.put(3, &[round]);
                mapping.sync().unwrap();
                assert_eq!(read_at(&b, 0, 4), [b'.', b'R', b'.', round]);
            }
        }
    });
}

#[test]
fn regression_mapping_shows_a_remote_write_that_directly_precedes_a_server_restart() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        std::fs::write(b.at("f"), "0").unwrap();
        let file = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
        let mapping = Mapping::new(&file, 1, Sharing::Shared, false).unwrap();
        assert_eq!(mapping.get(0, 1), b"0");
        for byte in [b"1", b"2", b"3"] {
            write_at(&b.at("f"), 0, byte);
            server.kill_and_restart();
            assert_eq!(mapping.get(0, 1), byte);
        }
    });
}

#[test]
fn regression_mapping_shows_a_remote_write_that_directly_follows_a_server_restart() {
    world::run(LIMIT, |w| {
        let (server, default, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "strict").option("mode=strict").start();
        std::fs::write(b.at("f"), "0").unwrap();
        let files = [&default, &strict].map(|it| sys::open(&it.at("f"), libc::O_RDWR).unwrap());
        let mappings =
            files.each_ref().map(|file| Mapping::new(file, 1, Sharing::Shared, false).unwrap());
        let shown = || mappings.each_ref().map(|mapping| mapping.get(0, 1));
        assert_eq!(shown(), [b"0"; 2]);
        b.daemon().stop();
        server.kill_and_restart();
        // The writer prolongs the grace period, in which the server grants no promise.
        wait::until_true(LIMIT, "the reader revalidates at long intervals", || {
            budget::calls(&server).get("getcontent").is_some_and(|count| *count >= 8)
        });
        b.daemon().resume();
        write_at(&b.at("f"), 0, b"1");
        assert_eq!(shown(), [b"1"; 2]);
    });
}

#[test]
fn regression_mapped_store_that_overlaps_a_part_of_a_remote_write_is_kept_aside() {
    world::run(LIMIT, |w| {
        let (server, default, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "strict").option("mode=strict").start();
        for a in [&default, &strict] {
            std::fs::write(b.at("f"), "....").unwrap();
            let file = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
            let mut mapping = Mapping::new(&file, 4, Sharing::Shared, false).unwrap();
            mapping.put(1, b"SS");
            write_at(&b.at("f"), 0, b"RR");
            assert_eq!(mapping.sync().unwrap_err().raw_os_error(), Some(libc::EIO));
            assert_eq!([a, &b].map(|mount| read_at(mount, 0, 4)), [b"RR.."; 2]);
            let recovered = RecoveryArea::of(&a.cache().join("recovered"));
            wait::until_true(LIMIT, "the store is kept", || recovered.count() == 1);
        }
    });
}

#[test]
fn regression_mapped_page_of_a_killed_daemon_does_not_undo_a_remote_write() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().start();
        let b = w.mount(&server, "b");
        for (name, options) in [("default", "restart"), ("strict", "restart,mode=strict")] {
            let a = w.mount_builder(&server, name).option(options).start();
            let keeper = Keeper::of(&a);
            std::fs::write(b.at("f"), "....").unwrap();
            let file = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
            let mut mapping = Mapping::new(&file, 4, Sharing::Shared, false).unwrap();
            // The mount's own commits are no conflict.
            for store in [b"S...", b"...."] {
                mapping.put(0, store);
                keeper.kill();
                mapping.sync().unwrap();
                assert_eq!(read_at(&b, 0, 4), store, "{name}");
            }
            file.lock().unwrap();
            mapping.put(0, b"S");
            keeper.kill();
            write_at(&b.at("f"), 2, b"R");
            let is_saved = file.unlock().is_ok();
            assert_eq!(mapping.sync().is_ok(), is_saved, "{name}");
            assert_eq!(read_at(&b, 0, 4), if is_saved { b"S.R." } else { b"..R." }, "{name}");
            let recovered = RecoveryArea::of(&a.cache().join("recovered"));
            wait::until_true(LIMIT, "the store is kept", || is_saved || recovered.count() == 1);
        }
    });
}

#[test]
fn regression_mapped_counters_in_one_page_lose_no_update() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), [0; 2]).unwrap();
        let files = [&a, &b].map(|mount| sys::open(&mount.at("f"), libc::O_RDWR).unwrap());
        let mut counters =
            files.each_ref().map(|file| Mapping::new(file, 2, Sharing::Shared, false).unwrap());
        for (at, counter) in counters.iter_mut().enumerate() {
            counter.put(at, &[1]);
        }
        counters.iter().for_each(|counter| counter.sync().unwrap());
        assert_eq!([&a, &b].map(|mount| read_at(mount, 0, 2)), [[1, 1]; 2]);
    });
}

#[test]
fn regression_mapping_shows_a_copied_range() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let (file, mut mapping) = mapped(&a);
        std::fs::write(a.at("source"), vec![b'c'; 1 << 20]).unwrap();
        let source = File::open(a.at("source")).unwrap();
        assert_eq!(rustix::fs::copy_file_range(&source, None, &file, None, 1 << 20), Ok(1 << 20));
        assert_eq!(mapping.get(300_000, 4), b"cccc");
        mapping.put(300_001, b"stored");
        file.sync_all().unwrap();
        assert_eq!(read_at(&b, 300_000, 8), b"cstoredc");
    });
}

#[test]
fn regression_mapped_stores_that_keep_the_block_checksum_are_saved() {
    // Each record ends with its CRC-32C, so all of them give a block the same CRC-32C.
    const RECORDS: [&[u8]; 3] =
        [b"one\xe9\xb2\x94\x2a", b"two\xa3\xb3\xd8\x52", b"six\x45\x17\xa2\x29"];
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let (file, mut mapping) = mapped(&a);
        for record in RECORDS {
            mapping.put(300_000, record);
            file.sync_all().unwrap();
            assert_eq!(read_at(&b, 300_000, record.len()), record);
        }
        write_at(&b.at("f"), 300_000, RECORDS[0]);
        assert_eq!(read_at(&a, 300_000, RECORDS[0].len()), RECORDS[0], "a remote write");
        mapping.put(300_000, RECORDS[1]);
        write_at(&b.at("f"), 310_000, &[b'o'; 100_000]);
        write_at(&a.at("f"), 300_100, b"same page");
        file.sync_all().unwrap();
        assert_eq!(read_at(&b, 300_000, RECORDS[1].len()), RECORDS[1]);
    });
}

#[test]
fn regression_unlocking_commits_mapped_stores() {
    type Call = fn(&File) -> std::io::Result<()>;
    let locks: [(&str, Call, Call); 3] = [
        ("flock", File::lock, File::unlock),
        ("fcntl", sys::wait_record_lock, sys::record_unlock),
        ("downgrade", sys::wait_record_lock, |file| {
            sys::try_record_lock(file, false).and_then(|()| sys::record_unlock(file))
        }),
    ];
    world::run(LIMIT, move |w| {
        let (server, a, b) = w.two_mounts();
        let [c, d] =
            ["c", "d"].map(|it| w.mount_builder(&server, it).option("mode=strict").start());
        let cases = locks.into_iter().flat_map(|it| [(it, [&a, &b]), (it, [&c, &d])]);
        for ((name, lock, unlock), mounts) in cases {
            std::fs::write(a.at(name), [0; 4096]).unwrap();
            let mut counters = mounts.map(|mount| {
                let file = sys::open(&mount.at(name), libc::O_RDWR).unwrap();
                (Mapping::new(&file, 4096, Sharing::Shared, false).unwrap(), file)
            });
            for turn in 0..10_u8 {
                let (counter, file) = &mut counters[usize::from(turn % 2)];
                lock(file).unwrap();
                assert_eq!(counter.get(0, 1), [turn], "{name}");
                counter.put(0, &[turn + 1]);
                unlock(file).unwrap();
            }
        }
    });
}

#[test]
fn regression_closing_a_read_only_lock_commits_mapped_stores() {
    world::run(LIMIT, |w| {
        let (server, default, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "strict").option("mode=strict").start();
        for a in [&default, &strict] {
            std::fs::write(b.at("f"), ".").unwrap();
            let file = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
            let mut mapping = Mapping::new(&file, 1, Sharing::Shared, false).unwrap();
            let [first, next] = [a, &b].map(|mount| File::open(mount.at("f")).unwrap());
            first.lock().unwrap();
            mapping.put(0, b"S");
            drop(first);
            next.lock().unwrap();
            assert_eq!(at(&next, 0, 1), b"S");
        }
    });
}

#[test]
fn reader_of_a_cached_file_sees_every_write_on_its_mount() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), vec![b'o'; LENGTH]).unwrap();
        let file = cached_reader(&a, "f");
        let only = sys::open(&a.at("f"), libc::O_WRONLY).unwrap();
        only.write_all_at(b"one", 100).unwrap();
        assert_eq!(at(&file, 99, 5), b"oone"[..].iter().chain(b"o").copied().collect::<Vec<_>>());
        let both = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
        both.write_all_at(b"two", 200_000).unwrap();
        assert_eq!(at(&both, 200_000, 3), b"two");
        assert_eq!(at(&both, 100, 3), b"one");
        assert_eq!(at(&file, 200_000, 3), b"two");
        let end = sys::open(&a.at("f"), libc::O_WRONLY | libc::O_APPEND).unwrap();
        std::io::Write::write_all(&mut &end, b"end").unwrap();
        assert_eq!(at(&file, LENGTH as u64, 3), b"end", "appended data, as read by tail -f");
        assert_eq!(file.metadata().unwrap().len(), LENGTH as u64 + 3);
        drop((only, both, end));
        let there = std::fs::read(b.at("f")).unwrap();
        assert_eq!(there.len(), LENGTH + 3);
        assert_eq!((&there[100..103], &there[200_000..200_003]), (&b"one"[..], &b"two"[..]));
        assert_eq!(there[LENGTH..], *b"end");
        w.say("written in place, through both kinds of handles, and appended");
    });
}

#[test]
fn stores_beside_a_reader_are_visible_on_the_other_mount_after_close() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), vec![b'o'; LENGTH]).unwrap();
        let file = cached_reader(&a, "f");
        let both = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
        let mut mapping = Mapping::new(&both, LENGTH, Sharing::Shared, false).unwrap();
        mapping.put(300_000, b"stored");
        assert_eq!(at(&file, 300_000, 6), b"stored", "the concurrent reader");
        assert_eq!(at(&both, 300_000, 6), b"stored", "a read of the same handle");
        both.sync_all().unwrap();
        assert_eq!(std::fs::read(b.at("f")).unwrap()[299_999..300_007], *b"ostoredo", "fsync");
        // Store to the same page again, combined with a write to the same block and a remote write.
        mapping.put(300_010, b"again");
        both.write_all_at(b"write", 300_100).unwrap();
        drop(both);
        let there = std::fs::read(b.at("f")).unwrap();
        assert_eq!(
            (&there[300_010..300_015], &there[300_100..300_105]),
            (&b"again"[..], &b"write"[..])
        );
        write_at(&b.at("f"), 2_000_000, b"other");
        mapping.put(300_020, b"last");
        mapping.sync().unwrap();
        assert_eq!(std::fs::read(b.at("f")).unwrap()[300_020..300_024], *b"last", "msync");
        assert_eq!(std::fs::read(b.at("f")).unwrap()[2_000_000..2_000_005], *b"other");
        assert_eq!(mapping.get(2_000_000, 5), b"other");
        assert_eq!(std::fs::read(a.at("f")).unwrap(), std::fs::read(b.at("f")).unwrap());
        w.say("stores saved by fsync, by close and by msync");
    });
}

#[test]
fn regression_stores_survive_the_daemon_after_msync() {
    world::run(LIMIT, |w| {
        let (_server, mut a, b) = w.two_mounts_with_short_sessions();
        let (file, mut mapping) = mapped(&a);
        mapping.put(1_000_000, b"stored");
        mapping.sync().unwrap();
        a.kill();
        drop((mapping, file));
        assert_eq!(read_at(&b, 1_000_000, 6), b"stored", "without another mount of the cache");
    });
}
