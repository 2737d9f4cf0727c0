//! Sparse files, scattered writes and truncation by another mount.

use dfs_tests::{sys, wait, world};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::unistd::{self, Whence};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const PAGE: u64 = 4096;
const MIB: u64 = 1 << 20;

#[test]
fn regression_compaction_keeps_holes_and_frees_mostly_dead_objects() {
    world::run(LIMIT, |w| {
        // History would retain the file without holes whenever it records a state before the fsync.
        let server = w.server_builder().arg("--no-history").start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        let objects = || sys::disk_usage(&server.data().join("objects"));
        fs::write(a.at("image"), vec![1; 16 * MIB as usize]).unwrap();
        let image = File::options().write(true).open(a.at("image")).unwrap();
        // One page of every 64 KiB stays.
        let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        for start in (0..16 * MIB).step_by(16 * PAGE as usize) {
            fallocate(&image, punch, (start + PAGE) as i64, 15 * PAGE as i64).unwrap();
        }
        image.sync_all().unwrap();
        wait::until_true(LIMIT / 2, "1 MiB of data takes at most 3 MiB", || objects() <= 3 * MIB);
        let there = File::open(b.at("image")).unwrap();
        assert_eq!(unistd::lseek(&there, 0, Whence::SeekHole), Ok(PAGE as i64));
        assert_eq!(there.metadata().unwrap().blocks() * 512, MIB);
        let want = [vec![1; PAGE as usize], vec![0; 15 * PAGE as usize]].concat().repeat(256);
        assert!(fs::read(b.at("image")).unwrap() == want);
    });
}

#[test]
fn regression_hole_over_a_huge_image_is_committed() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let (image, size) = (File::create(a.at("image")).unwrap(), 8 << 40);
        image.write_all_at(b"end", size - 3).unwrap();
        image.sync_all().unwrap();
        let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        fallocate(&image, punch, 0, size as i64).unwrap();
        image.sync_all().unwrap();
        let there = fs::metadata(b.at("image")).unwrap();
        assert_eq!((there.len(), there.blocks()), (size, 0));
    });
}

#[test]
fn regression_appender_gets_no_error_when_another_mount_truncates() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let mut log = File::options().append(true).create(true).open(a.at("log")).unwrap();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let truncator = scope.spawn(|| {
                let truncated = (0..100).try_for_each(|_| unistd::truncate(&b.at("log"), 0));
                done.store(true, Ordering::Release);
                truncated
            });
            while !done.load(Ordering::Acquire) {
                log.write_all(b"line\n").unwrap();
            }
            truncator.join().unwrap().unwrap();
        });
        log.sync_all().unwrap();
    });
}
