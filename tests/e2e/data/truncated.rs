//! A reader of a file that another client has truncated gets no zeros up to the old size.

use dfs_tests::mount::Mount;
use dfs_tests::process::Process;
use dfs_tests::restarts::Keeper;
use dfs_tests::{shell, wait, world};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use rustix::fs::{FlockOperation, MemfdFlags, flock, memfd_create, sendfile};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);
/// The distance of the reads and sizes below, which is a multiple of every page size.
const STEP: usize = 64 << 10;

fn by_read(file: &File, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let read = file.read_at(&mut bytes, 0).unwrap();
    bytes[..read].to_vec()
}

fn by_sendfile(file: &File, len: usize) -> Vec<u8> {
    let copy = File::from(memfd_create("copy", MemfdFlags::CLOEXEC).unwrap());
    sendfile(&copy, file, Some(&mut 0), len).unwrap();
    by_read(&copy, len)
}

/// Rewrites a file with `size` bytes, and lets the kernel of `reader` request its end while the
/// attributes change. `daemon` is the reader's.
fn read_after_truncation(
    (writer, reader): (&Mount, &Mount),
    size: usize,
    read: fn(&File, usize) -> Vec<u8>,
    daemon: Process,
) {
    let (name, tail) = (format!("files/{}-{size}", daemon.pid()), size / STEP * STEP);
    fs::write(writer.at(&name), vec![b'L'; tail + 4 * STEP]).unwrap();
    let file = File::open(reader.at(&name)).unwrap();
    fs::write(writer.at(&name), vec![b's'; size]).unwrap();
    // The daemon moves to the new version, and the kernel keeps the old size.
    flock(&file, FlockOperation::LockShared).unwrap();
    daemon.stop();
    // The first read needs no data. Its empty reply sets a size that is still too large, and
    // makes the kernel ignore where the second one ends.
    for off in [tail + 2 * STEP, tail] {
        let advice = PosixFadviseAdvice::POSIX_FADV_WILLNEED;
        posix_fadvise(&file, off as i64, STEP as i64, advice).unwrap();
    }
    daemon.resume();
    // A read past the kernel's size would refresh that.
    let bytes = read(&file, tail + STEP);
    let zeros = bytes.iter().filter(|byte| **byte == 0).count();
    assert!(bytes == vec![b's'; size], "{size}: {} bytes with {zeros} zeros", bytes.len());
    assert!(!reader.log().contains("cannot give the kernel"), "{}", reader.log());
}

/// Truncates files of several sizes in the directory `files`.
pub(crate) fn assert_no_zeros(writer: &Mount, reader: &Mount, daemon: Process) {
    read_after_truncation((writer, reader), 100, by_read, daemon);
    read_after_truncation((writer, reader), 70_000, by_sendfile, daemon);
    read_after_truncation((writer, reader), 3_000_000, by_read, daemon);
}

#[test]
fn regression_read_after_a_remote_truncation_ends_without_zeros() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let writer = w.mount(&server, "writer");
        // The daemon of the user cannot reach the files by their paths.
        shell::script(LIMIT, writer.path(), "mkdir -m 700 files");
        let plain = w.mount_builder(&server, "user").by_user().start();
        let kept = w.mount_builder(&server, "kept").option("restart").start();
        assert_no_zeros(&writer, &plain, plain.daemon());
        assert_no_zeros(&writer, &kept, Keeper::of(&kept).daemon());
    });
}

/// The kernel zeroes part of a page if the `utimensat` that raises an event changes the size.
#[test]
fn regression_rapid_rewrites_show_no_zeros_on_a_mount_with_events() {
    const REWRITES: usize = 300;
    const SIZES: [usize; 2] = [200_000, 70_000];
    world::run(5 * LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let writer = w.mount(&server, "writer");
        let reader = w.mount_builder(&server, "reader").option("restart,events").start();
        fs::write(writer.at("file"), "x").unwrap();
        let is_over = Arc::new(AtomicBool::new(false));
        // Only a read past the kernel's size refreshes that.
        let readers = [SIZES[0], SIZES[0] + 1].map(|len| {
            let (file, is_over) = (File::open(reader.at("file")).unwrap(), is_over.clone());
            wait::start("read", move || {
                while !is_over.load(Ordering::Relaxed) {
                    let bytes = by_read(&file, len);
                    assert!(!bytes.contains(&0), "{:?}", bytes.iter().position(|byte| *byte == 0));
                }
            })
        });
        for size in SIZES.into_iter().cycle().take(REWRITES) {
            fs::write(writer.at("file"), vec![b'x'; size]).unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        readers.into_iter().for_each(|reader| reader.within(LIMIT));
    });
}
