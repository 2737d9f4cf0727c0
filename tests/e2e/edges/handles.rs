//! Handles that outlive their paths, file system totals and stable inode numbers.

use super::{CallResults, Group, KnownDifference};
use dfs_tests::{raw_calls, sys, wait};
use nix::libc;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

pub const GROUPS: &[(&str, Group)] =
    &[("handles", handles), ("unnamed", unnamed), ("totals", totals), ("listing", listing)];

pub const KNOWN: &[KnownDifference] = &[];

fn handles(dir: &Path, answers: &mut CallResults) {
    let path = dir.join("f");
    std::fs::write(&path, b"content").unwrap();
    std::fs::create_dir_all(dir.join("d/e")).unwrap();
    let on = File::open(dir).unwrap();
    let handle = raw_calls::name_to_handle(&path).unwrap();
    let inner = raw_calls::name_to_handle(&dir.join("d/e")).unwrap();
    let read = |handle| {
        let mut text = String::new();
        raw_calls::open_by_handle(&on, handle, libc::O_RDONLY)?
            .read_to_string(&mut text)
            .map(|_| text)
    };
    answers.call("open by handle", read(&handle));
    std::fs::rename(&path, dir.join("d/g")).unwrap();
    answers.call("after a rename", read(&handle));
    let directory = raw_calls::open_by_handle(&on, &inner, libc::O_RDONLY);
    answers.done("a directory", directory);
    let open = File::open(dir.join("d/g")).unwrap();
    std::fs::remove_file(dir.join("d/g")).unwrap();
    answers.call("after an unlink, still open", read(&handle));
    drop(open);
    // The kernel reports the last close to the daemon asynchronously.
    let gone = wait::until(Duration::from_secs(60), "the file to go", || read(&handle).err());
    answers.call("after an unlink", Err::<(), _>(gone));
}

fn unnamed(dir: &Path, answers: &mut CallResults) {
    answers.done("O_TMPFILE", sys::open(dir, libc::O_RDWR | libc::O_TMPFILE));
    for (name, flags) in [("linked", 0), ("exclusive", libc::O_EXCL)] {
        let mut file = sys::open(dir, libc::O_WRONLY | libc::O_TMPFILE | flags).unwrap();
        file.write_all(name.as_bytes()).unwrap();
        answers.note("links before", file.metadata().unwrap().nlink());
        answers.note("names before", sys::names(dir).unwrap());
        answers.done(name, super::unnamed::link(&file, &dir.join(name)));
        answers.note("links after", file.metadata().unwrap().nlink());
        answers.call("content", std::fs::read_to_string(dir.join(name)));
    }
    let temporary = tempfile::tempfile_in(dir);
    answers.done("temporary file", temporary.and_then(|mut file| file.write_all(b"temporary")));
    let path = dir.join("f");
    let mut file = File::create_new(&path).unwrap();
    file.write_all(b"before").unwrap();
    std::fs::remove_file(&path).unwrap();
    file.write_all(b" after").unwrap();
    answers.note("size without a name", file.metadata().unwrap().len());
    let again = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
    answers.call("opened again", std::fs::read_to_string(&again));
    answers.done("fsync", file.sync_all());
    answers.done("truncate", file.set_len(3));
    answers
        .done("allocate", rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 9));
    answers.note("size", file.metadata().unwrap().len());
    answers.note("names", sys::names(dir).unwrap());
}

fn totals(dir: &Path, answers: &mut CallResults) {
    let total = rustix::fs::statvfs(dir).unwrap();
    answers.note("free is part of all", total.f_bfree <= total.f_blocks);
    answers.note("available is part of free", total.f_bavail <= total.f_bfree);
    answers.note("free inodes are part of all", total.f_ffree <= total.f_files);
    answers.note("longest name", total.f_namemax);
    answers.note("unit", total.f_frsize);
    let path = dir.join("f");
    std::fs::write(&path, vec![1; 3_000_000]).unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    let blocks = std::fs::metadata(&path).unwrap().blocks();
    answers.note("blocks of 3 MB", (5_859..=5_900).contains(&blocks));
}

/// Unlinking during a listing, as `rm -r` does, skips no entries.
fn listing(dir: &Path, answers: &mut CallResults) {
    // More than one listing page. Kept small because each entry costs two synced calls.
    const NAMES: usize = 1_100;
    for number in 0..NAMES {
        std::os::unix::fs::symlink("target", dir.join(format!("name{number}"))).unwrap();
    }
    let mut removed = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        std::fs::remove_file(entry.unwrap().path()).unwrap();
        removed += 1;
    }
    answers.note("removed", removed);
    answers.note("left", sys::names(dir).unwrap());
    let before = std::fs::metadata(dir).unwrap().ino();
    let file = File::create_new(dir.join("f")).unwrap();
    let number = file.metadata().unwrap().ino();
    std::fs::rename(dir.join("f"), dir.join("g")).unwrap();
    answers
        .note("number after a rename", std::fs::metadata(dir.join("g")).unwrap().ino() == number);
    answers.note("number in the listing", {
        let mut entries = std::fs::read_dir(dir).unwrap();
        std::os::unix::fs::DirEntryExt::ino(&entries.next().unwrap().unwrap()) == number
    });
    answers.note("number of the folder", std::fs::metadata(dir).unwrap().ino() == before);
    answers.call(
        "read of an empty file",
        file.read_at(&mut [0; 1], 0).map_err(|_| std::io::Error::from_raw_os_error(libc::EBADF)),
    );
}
