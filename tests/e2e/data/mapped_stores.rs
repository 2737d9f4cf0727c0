//! Stores through a shared mapping while the file gets newer versions.

use super::passthrough::{LENGTH, LIMIT, SOON, at, reader, write_at};
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::{sys, wait, world};
use nix::libc;
use std::fs::File;

/// Creates the file `f` and maps it in passthrough mode.
fn mapped(mount: &Mount) -> (File, Mapping) {
    std::fs::write(mount.at("f"), vec![b'o'; LENGTH]).unwrap();
    let _reader = reader(mount, "f");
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
        // The first commit moves the file to the new version, but does not fetch the second block.
        for offset in [300_000, 2_000_000] {
            mapping.put(offset, b"stored");
            wait::until_true(SOON, "the store", || read_at(&b, offset as u64, 6) == b"stored");
        }
    });
}

#[test]
fn regression_passthrough_mapping_shows_a_copied_range() {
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
        let (_server, a, b) = w.two_mounts();
        for (name, lock, unlock) in locks {
            std::fs::write(a.at(name), [0; 4096]).unwrap();
            let mut counters = [&a, &b].map(|mount| {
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
