//! Tests of passthrough reads.

use crate::cache::{Cache, ReadOutcome, WorkingFile};
use dfs_core::Ino;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::Range;
use std::fs::OpenOptions;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

pub(in crate::cache::working) const INO: Ino = Ino(6);
const SIZE: u64 = 5 * CHECKSUM_BLOCK + 1000;
const WHOLE: Range = Range { start: 0, end: SIZE };

pub(in crate::cache::working) fn open(dir: &Path) -> Cache {
    Cache::open(dir, u64::MAX / 2).unwrap()
}

pub(in crate::cache::working) fn base() -> Vec<u8> {
    (0..SIZE).map(|i| (i % 251) as u8 + 1).collect()
}

fn full(cache: &Cache) -> Arc<WorkingFile> {
    let file = cache.open_file(INO, 1, SIZE).unwrap();
    assert!(file.fill(1, 0, &base()).unwrap());
    file
}

/// Simulates a store through a mapping.
pub(in crate::cache::working) fn store(file: &WorkingFile, at: u64, bytes: &[u8]) {
    OpenOptions::new().write(true).open(file.path()).unwrap().write_all_at(bytes, at).unwrap();
}

fn on_disk(file: &WorkingFile) -> Vec<u8> {
    std::fs::read(file.path()).unwrap()
}

pub(in crate::cache::working) fn read(file: &WorkingFile) -> Vec<u8> {
    let mut bytes = Vec::new();
    assert!(matches!(file.read(WHOLE, &mut bytes).unwrap(), ReadOutcome::Bytes(_)));
    bytes
}

pub(in crate::cache::working) fn with_full_file() -> (tempfile::TempDir, Cache, Arc<WorkingFile>) {
    let dir = tempfile::tempdir().unwrap();
    let cache = open(dir.path());
    let file = full(&cache);
    (dir, cache, file)
}

#[test]
fn passthrough_ends_when_no_process_has_the_file_open() {
    let (_dir, _cache, file) = with_full_file();
    assert!(file.enter_passthrough().unwrap());
    let reader = std::fs::File::open(file.path()).unwrap();
    file.leave_passthrough();
    assert!(file.is_passthrough(), "a reader has it open");
    drop(reader);
    let registered = file.on_disk().unwrap();
    file.leave_passthrough();
    assert!(!file.is_passthrough(), "a duplicate of our descriptor does not count");
    drop(registered);
    assert!(file.enter_passthrough().unwrap());
    file.expect_stores().unwrap();
    file.leave_passthrough();
    assert!(file.is_passthrough(), "stores are expected");
}

#[test]
fn passthrough_requires_a_complete_file_verified_by_this_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let cache = open(dir.path());
    let file = cache.open_file(INO, 1, SIZE).unwrap();
    assert!(!file.enter_passthrough().unwrap(), "nothing is cached");
    file.fill(1, 0, &base()[..1000]).unwrap();
    assert!(!file.enter_passthrough().unwrap(), "only a part is cached");
    file.fill(1, 0, &base()[..]).unwrap();
    assert!(file.enter_passthrough().unwrap() && file.is_passthrough());
    cache.persist().unwrap();
    drop((file, cache));
    let cache = open(dir.path());
    let file = cache.get(INO).unwrap().unwrap();
    assert!(!file.enter_passthrough().unwrap(), "not verified since the restart");
    let mut bytes = Vec::new();
    file.read(Range::new(0, 3 * CHECKSUM_BLOCK), &mut bytes).unwrap();
    assert!(!file.enter_passthrough().unwrap(), "only a part is verified");
    assert!(read(&file) == base() && file.enter_passthrough().unwrap());
}

#[test]
fn passthrough_file_has_zeros_on_disk_in_holes() {
    let dir = tempfile::tempdir().unwrap();
    let cache = open(dir.path());
    let file = cache.open_file(INO, 1, SIZE).unwrap();
    assert!(file.fill_hole(1, WHOLE).unwrap());
    cache.persist().unwrap();
    let path = file.path();
    drop((file, cache));
    let disk = OpenOptions::new().write(true).open(path).unwrap();
    disk.write_all_at(b"rot", 100).unwrap();
    let cache = open(dir.path());
    let file = cache.get(INO).unwrap().unwrap();
    assert!(file.enter_passthrough().unwrap());
    assert!(on_disk(&file) == vec![0; SIZE as usize]);
}

#[test]
fn passthrough_file_keeps_old_bytes_until_they_are_overwritten() {
    let (_dir, _cache, file) = with_full_file();
    assert!(file.enter_passthrough().unwrap());
    file.evict(WHOLE).unwrap();
    assert!(file.missing(WHOLE).is_empty(), "it is not evicted");
    let changed = Range::new(70_000, 71_000);
    file.advance(2, SIZE + 500, &[changed]).unwrap();
    assert!(on_disk(&file) == base(), "the old bytes stay");
    assert!(!file.enter_passthrough().unwrap(), "the file is incomplete");
    for gap in file.missing(Range::ALL) {
        let mut newer = base();
        newer.resize(SIZE as usize + 500, 9);
        newer[70_000..71_000].fill(8);
        file.fill(2, gap.start, &newer[gap.start as usize..gap.end as usize]).unwrap();
    }
    assert!(file.enter_passthrough().unwrap());
    let now = on_disk(&file);
    assert!(now.len() as u64 == SIZE + 500 && now[70_000] == 8 && now[SIZE as usize] == 9);
    file.reset(3, 1000).unwrap();
    assert!(on_disk(&file) == base()[..1000], "truncated, not emptied");
    assert_eq!(file.missing(Range::ALL), [Range::new(0, 1000)]);
}

#[test]
fn regression_shorter_version_does_not_zero_the_pages_that_a_passthrough_reader_has() {
    let (_dir, _cache, file) = with_full_file();
    assert!(file.enter_passthrough().unwrap());
    // The pipe refers to the pages, like a read in progress.
    let (disk, (mut from, to)) = (file.on_disk().unwrap().unwrap(), std::io::pipe().unwrap());
    assert_eq!(rustix::fs::sendfile(to, disk, Some(&mut 0), 2000), Ok(2000));
    file.reset(2, 1000).unwrap();
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes).unwrap();
    assert!(bytes == base()[..2000] && on_disk(&file) == base()[..1000]);
}
