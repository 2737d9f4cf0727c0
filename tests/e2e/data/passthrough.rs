//! Passthrough: the kernel reads large files directly from the cache (`docs/internals/design/kernel.md`).

use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::{fusectl, sys, tree, wait, world};
use nix::libc;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

pub(super) const LIMIT: Duration = Duration::from_secs(240);
/// Maximum delay until a reader sees what another mount saved.
pub(super) const SOON: Duration = Duration::from_secs(20);
pub(super) const LENGTH: usize = 3 << 20;

/// Opens a fully cached file in passthrough mode.
pub(super) fn reader(mount: &Mount, name: &str) -> File {
    std::fs::read(mount.at(name)).unwrap();
    // The kernel releases a handle after close(2) returns, and an open waits only briefly for that.
    wait::until_true(SOON, "the release of closed handles", || fusectl::is_idle(mount.path()));
    let file = File::open(mount.at(name)).unwrap();
    assert!(is_served_by_the_kernel(mount, &file, SOON), "{name} is not in passthrough mode");
    file
}

/// Returns whether a read completes within `limit` while the daemon is stopped. The FUSE inode's
/// pages are dropped first, so the data can only come from the working file.
fn is_served_by_the_kernel(mount: &Mount, file: &File, limit: Duration) -> bool {
    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    let daemon = mount.daemon();
    daemon.stop();
    let copy = file.try_clone().unwrap();
    let read = wait::start("a read that bypasses the daemon", move || {
        let mut bytes = [0; 4096];
        copy.read_exact_at(&mut bytes, 1 << 20).unwrap();
        // Close later, because closing calls the daemon.
        copy
    });
    let served = read.ends_within(limit);
    daemon.resume();
    if served.is_none() {
        read.within(SOON);
    }
    served.is_some()
}

pub(super) fn at(file: &File, place: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, place).unwrap();
    bytes
}

pub(super) fn write_at(path: &Path, place: u64, bytes: &[u8]) {
    sys::open(path, libc::O_WRONLY).unwrap().write_all_at(bytes, place).unwrap();
}

#[test]
fn passthrough_reads_continue_while_the_daemon_is_stopped() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        std::fs::write(a.at("f"), tree::version_bytes(1, LENGTH)).unwrap();
        drop(reader(&a, "f"));
        let off = w.mount_builder(&server, "off").option("passthrough=off").start();
        std::fs::read(off.at("f")).unwrap();
        wait::until_true(SOON, "the release of the handle", || fusectl::is_idle(off.path()));
        let file = File::open(off.at("f")).unwrap();
        assert!(!is_served_by_the_kernel(&off, &file, Duration::from_secs(1)), "passthrough=off");
        w.say("read while stopped with passthrough=on only");
    });
}

#[test]
fn passthrough_reader_and_its_mapping_see_what_another_mount_saves_in_place() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), vec![b'o'; LENGTH]).unwrap();
        let file = reader(&b, "f");
        let mapping = Mapping::new(&file, LENGTH, Sharing::Shared, true).unwrap();
        assert_eq!(mapping.get(70_000, 4), b"oooo");
        write_at(&a.at("f"), 70_000, b"news");
        assert_eq!(std::fs::read(b.at("f")).unwrap()[69_999..70_005], *b"onewso", "a new open");
        assert_eq!(at(&file, 69_999, 6), b"onewso", "the open reader, after a new open returned");
        assert_eq!(mapping.get(69_999, 6), b"onewso", "its mapping");
        // Replace all data with a longer version.
        let longer = vec![b'n'; 2 * LENGTH];
        let over = sys::open(&a.at("f"), libc::O_WRONLY | libc::O_TRUNC).unwrap();
        over.write_all_at(&longer, 0).unwrap();
        drop(over);
        wait::until_true(SOON, "the open reader follows", || {
            // The file grows as data arrives.
            let mut bytes = vec![0; 2 * LENGTH];
            file.read_exact_at(&mut bytes, 0).is_ok() && bytes == longer
        });
        wait::until_true(SOON, "a mapping follows", || mapping.get(0, LENGTH) == longer[..LENGTH]);
        // Truncate below the mapping's length. The remaining part stays readable.
        sys::open(&a.at("f"), libc::O_WRONLY).unwrap().set_len(1 << 20).unwrap();
        assert_eq!(std::fs::read(b.at("f")).unwrap().len(), 1 << 20);
        assert_eq!(mapping.get((1 << 20) - 4, 4), b"nnnn");
        assert_eq!(file.read_at(&mut [0; 10], 1 << 20).unwrap(), 0);
        w.say("changed in place, replaced, made longer and shorter under a reader");
    });
}

#[test]
fn passthrough_reader_sees_every_write_on_its_mount() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), vec![b'o'; LENGTH]).unwrap();
        let file = reader(&a, "f");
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
fn passthrough_mmap_stores_are_visible_on_the_other_mount_after_close() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), vec![b'o'; LENGTH]).unwrap();
        let file = reader(&a, "f");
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
        // No handle remains open, so the last stores are saved in the background.
        mapping.put(300_020, b"last");
        wait::until_true(Duration::from_secs(20), "stores without a handle", || {
            std::fs::read(b.at("f")).unwrap()[300_020..300_024] == *b"last"
        });
        assert_eq!(std::fs::read(b.at("f")).unwrap()[2_000_000..2_000_005], *b"other");
        assert_eq!(mapping.get(2_000_000, 5), b"other");
        assert_eq!(std::fs::read(a.at("f")).unwrap(), std::fs::read(b.at("f")).unwrap());
        w.say("stores saved by fsync, by close and in the background");
    });
}

#[test]
fn passthrough_reader_keeps_a_file_that_is_unlinked_replaced_or_truncated() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let old = tree::version_bytes(1, LENGTH);
        for name in ["unlinked", "replaced", "here"] {
            std::fs::write(a.at(name), &old).unwrap();
        }
        let open = ["unlinked", "replaced", "here"].map(|name| reader(&b, name));
        std::fs::remove_file(a.at("unlinked")).unwrap();
        std::fs::write(a.at("new"), b"new").unwrap();
        std::fs::rename(a.at("new"), a.at("replaced")).unwrap();
        std::fs::remove_file(b.at("here")).unwrap();
        for file in &open {
            assert!(at(file, 0, LENGTH) == old);
        }
        assert_eq!(std::fs::read(b.at("replaced")).unwrap(), b"new");
        std::fs::write(b.at("cut"), &old).unwrap();
        let file = reader(&b, "cut");
        sys::open(&b.at("cut"), libc::O_WRONLY).unwrap().set_len(10).unwrap();
        assert_eq!(file.read_at(&mut [0; 100], 0).unwrap(), 10);
        w.say("read to the end after their names were gone");
    });
}

#[test]
fn passthrough_readers_and_mappings_keep_their_bytes_when_the_cache_is_full() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let b = w.mount_builder(&server, "b").option("cache_size=64m").start();
        for file in 0..30 {
            std::fs::write(a.at(format!("f{file}")), tree::version_bytes(file, 4 << 20)).unwrap();
        }
        let file = reader(&b, "f0");
        let closed = reader(&b, "f1");
        let mapping = Mapping::new(&closed, 4 << 20, Sharing::Shared, true).unwrap();
        drop(closed);
        for file in 2..30 {
            let read = std::fs::read(b.at(format!("f{file}"))).unwrap();
            assert_eq!(tree::version_of(&read), Ok(file));
        }
        assert_eq!(tree::version_of(&at(&file, 0, 4 << 20)), Ok(0), "an open reader");
        assert_eq!(tree::version_of(&mapping.get(0, 4 << 20)), Ok(1), "a mapping that is left");
        assert!(sys::disk_usage(b.cache()) <= 72 << 20, "the cache keeps its limit");
        w.say("120 MiB through a cache of 64 MiB with an open reader and a mapping");
    });
}

#[test]
fn passthrough_resumes_after_the_daemon_was_killed() {
    world::run(LIMIT, |w| {
        let (_server, mut a, b) = w.two_mounts();
        std::fs::write(a.at("f"), tree::version_bytes(1, LENGTH)).unwrap();
        drop(reader(&a, "f"));
        a.kill();
        a.again();
        assert_eq!(tree::version_of(&std::fs::read(a.at("f")).unwrap()), Ok(1));
        let file = reader(&a, "f");
        std::fs::write(b.at("f"), tree::version_bytes(2, LENGTH)).unwrap();
        assert_eq!(tree::version_of(&std::fs::read(a.at("f")).unwrap()), Ok(2));
        assert_eq!(tree::version_of(&at(&file, 0, LENGTH)), Ok(2));
        // Stores that a daemon did not detect before it died are saved by the next daemon.
        let both = sys::open(&a.at("f"), libc::O_RDWR).unwrap();
        let mut mapping = Mapping::new(&both, LENGTH, Sharing::Shared, false).unwrap();
        mapping.put(1_000_000, b"stored");
        a.kill();
        drop((mapping, both, file));
        a.again();
        wait::until_true(Duration::from_secs(60), "the earlier store to be saved", || {
            std::fs::read(b.at("f")).unwrap()[1_000_000..1_000_006] == *b"stored"
        });
        w.say("killed, mounted again, read by the kernel again, nothing lost");
    });
}
