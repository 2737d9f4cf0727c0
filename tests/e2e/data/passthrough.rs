//! Passthrough: the kernel reads large files directly from the cache (`docs/internals/design/kernel.md`).

use crate::history::sh;
use dfs_tests::disk::LoopDisk;
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::world::World;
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

/// A mount that uses passthrough for live files.
const READ_ONLY: &str = "ro,passthrough=on";

/// A server, a writable mount, and a read-only one with passthrough.
fn writer_and_reader(w: &World) -> (Server, Mount, Mount) {
    let server = w.server();
    let (a, b) = (w.mount(&server, "a"), w.mount_builder(&server, "b").option(READ_ONLY).start());
    (server, a, b)
}

/// Opens a fully cached file that has no other handle.
pub(super) fn cached_reader(mount: &Mount, name: &str) -> File {
    std::fs::read(mount.at(name)).unwrap();
    // The kernel releases a handle after close(2) returns, and an open waits only briefly for that.
    wait::until_true(SOON, "the release of closed handles", || fusectl::is_idle(mount.path()));
    File::open(mount.at(name)).unwrap()
}

/// Opens a fully cached file in passthrough mode.
fn reader(mount: &Mount, name: &str) -> File {
    let file = cached_reader(mount, name);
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
        let (server, a, b) = writer_and_reader(w);
        std::fs::write(a.at("f"), tree::version_bytes(1, LENGTH)).unwrap();
        drop(reader(&b, "f"));
        for (name, options) in [("off", "ro,passthrough=off"), ("default", "ro")] {
            assert_needs_the_daemon(&w.mount_builder(&server, name).option(options).start(), "f");
        }
        w.say("read while stopped with ro,passthrough=on only");
    });
}

fn assert_needs_the_daemon(mount: &Mount, name: &str) {
    let file = cached_reader(mount, name);
    assert!(!is_served_by_the_kernel(mount, &file, Duration::from_secs(1)), "{:?}", mount.at(name));
}

#[test]
fn regression_writable_mount_uses_passthrough_only_for_snapshots() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let on = w.mount_builder(&server, "on").option("passthrough=on").start();
        std::fs::write(a.at("f"), tree::version_bytes(1, LENGTH)).unwrap();
        sh(w, &server, "dfs snapshot create / first");
        for mount in [&a, &on] {
            assert_needs_the_daemon(mount, "f");
            let old = reader(mount, ".snapshots/first/f");
            assert_eq!(tree::version_of(&at(&old, 0, LENGTH)), Ok(1));
        }
        assert!(on.log().contains("the mount is writable") && !a.log().contains("is writable"));
    });
}

#[test]
fn regression_passthrough_reader_follows_a_file_beyond_the_cache_limit() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let b = w.mount_builder(&server, "b").option(READ_ONLY).option("cache_size=64m").start();
        let content: Vec<u8> = tree::random_bytes(&mut w.random(1), 1 << 20).repeat(70);
        std::fs::write(a.at("f"), &content[..LENGTH]).unwrap();
        let file = reader(&b, "f");
        write_at(&a.at("f"), LENGTH as u64, &content[LENGTH..]);
        file.lock_shared().unwrap();
        assert_eq!(b.at("f").metadata().unwrap().len(), content.len() as u64);
        assert!(at(&file, 0, content.len()) == content);
    });
}

#[test]
fn regression_passthrough_reader_on_a_full_disk_is_reported_and_stat_is_true() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, disk) =
            (w.mount(&server, "a"), LoopDisk::new(w, &w.dir().join("disk"), "ext4", 32));
        let b = w.mount_builder(&server, "b").option(READ_ONLY).option("cache_size=64m");
        let b = b.cache(&disk.path().join("cache")).start();
        std::fs::write(a.at("f"), vec![b'o'; LENGTH]).unwrap();
        let file = reader(&b, "f");
        write_at(&a.at("f"), LENGTH as u64, &vec![b'n'; 40 << 20]);
        assert_eq!(b.at("f").metadata().unwrap().len(), (LENGTH + (40 << 20)) as u64);
        sh(w, &server, "refused 'see an older version' dfs health mnt-b");
        assert_eq!(std::fs::read(b.at("f")).unwrap().len(), LENGTH + (40 << 20), "a new reader");
        drop(file);
    });
}

#[test]
fn passthrough_reader_and_its_mapping_see_what_another_mount_saves_in_place() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = writer_and_reader(w);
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
fn passthrough_reader_keeps_a_file_that_is_unlinked_replaced_or_truncated() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = writer_and_reader(w);
        let old = tree::version_bytes(1, LENGTH);
        for name in ["unlinked", "replaced"] {
            std::fs::write(a.at(name), &old).unwrap();
        }
        let open = ["unlinked", "replaced"].map(|name| reader(&b, name));
        std::fs::remove_file(a.at("unlinked")).unwrap();
        std::fs::write(a.at("new"), b"new").unwrap();
        std::fs::rename(a.at("new"), a.at("replaced")).unwrap();
        for file in &open {
            assert!(at(file, 0, LENGTH) == old);
        }
        assert_eq!(std::fs::read(b.at("replaced")).unwrap(), b"new");
        std::fs::write(a.at("cut"), &old).unwrap();
        let file = reader(&b, "cut");
        sys::open(&a.at("cut"), libc::O_WRONLY).unwrap().set_len(10).unwrap();
        file.lock_shared().unwrap();
        assert_eq!(file.read_at(&mut [0; 100], 0).unwrap(), 10);
        w.say("read to the end after their names were gone");
    });
}

#[test]
fn passthrough_readers_and_mappings_keep_their_bytes_when_the_cache_is_full() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let b = w.mount_builder(&server, "b").option(READ_ONLY).option("cache_size=64m").start();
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
        let (_server, a, mut b) = writer_and_reader(w);
        std::fs::write(a.at("f"), tree::version_bytes(1, LENGTH)).unwrap();
        drop(reader(&b, "f"));
        b.kill();
        b.again();
        assert_eq!(tree::version_of(&std::fs::read(b.at("f")).unwrap()), Ok(1));
        let file = reader(&b, "f");
        std::fs::write(a.at("f"), tree::version_bytes(2, LENGTH)).unwrap();
        assert_eq!(tree::version_of(&std::fs::read(b.at("f")).unwrap()), Ok(2));
        assert_eq!(tree::version_of(&at(&file, 0, LENGTH)), Ok(2));
        w.say("killed, mounted again, read by the kernel again");
    });
}
