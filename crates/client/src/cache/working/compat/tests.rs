//! Tests of stores through mappings, as earlier releases made them.

use crate::cache::working::backing::tests::{INO, base, open, read, store, with_full_file};
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::Range;

#[test]
fn stores_into_a_mapped_file_are_unsaved_work_not_corruption() {
    let (dir, cache, file) = with_full_file();
    assert!(file.enter_passthrough().unwrap());
    file.expect_stores().unwrap();
    assert!(file.find_stores().unwrap().is_empty());
    let mut want = base();
    store(&file, 70_000, b"stored");
    want[70_000..70_006].copy_from_slice(b"stored");
    assert!(read(&file) == want, "served, and not fetched again");
    // A write that cuts the block with the store in it.
    file.write(80_000, b"written").unwrap();
    want[80_000..80_007].copy_from_slice(b"written");
    store(&file, 10, b"too");
    want[10..13].copy_from_slice(b"too");
    let found = file.find_stores().unwrap();
    assert_eq!(found, [Range::new(0, CHECKSUM_BLOCK)], "the other one is unsaved already");
    file.take_stores(&found).unwrap();
    let snapshot = file.dirty_snapshot().unwrap();
    assert_eq!(snapshot.ranges, [Range::new(0, 2 * CHECKSUM_BLOCK)]);
    // A store during the commit, which may miss it.
    store(&file, 70_100, b"late");
    want[70_100..70_104].copy_from_slice(b"late");
    file.committed(&snapshot, 2).unwrap();
    let found = file.find_stores().unwrap();
    assert_eq!(found, [Range::new(CHECKSUM_BLOCK, 2 * CHECKSUM_BLOCK)]);
    file.take_stores(&found).unwrap();
    drop((file, cache));
    let cache = open(dir.path());
    let file = cache.get(INO).unwrap().unwrap();
    assert_eq!(file.unsaved().unwrap().ranges, found, "the store is journaled");
    assert!(file.read_dirty(&found).unwrap() == want[65_536..131_072]);
}

#[test]
fn stores_are_expected_until_the_file_is_unused_and_all_are_found() {
    let (_dir, _cache, file) = with_full_file();
    assert!(file.enter_passthrough().unwrap());
    file.expect_stores().unwrap();
    let program = std::fs::File::open(file.path()).unwrap();
    assert!(!file.try_end_stores().unwrap(), "a program may have it mapped");
    drop(program);
    assert!(file.try_end_stores().unwrap() && !file.expects_stores());
    file.expect_stores().unwrap();
    store(&file, 70_000, b"stored");
    assert!(!file.try_end_stores().unwrap(), "the store is not found yet");
    file.take_stores(&file.find_stores().unwrap()).unwrap();
    assert!(!file.try_end_stores().unwrap(), "the store is not committed yet");
}

#[test]
fn stores_that_a_killed_daemon_has_not_seen_are_found_by_the_next() {
    let (dir, cache, file) = with_full_file();
    assert!(file.enter_passthrough().unwrap());
    file.expect_stores().unwrap();
    cache.persist().unwrap();
    store(&file, 70_000, b"stored");
    drop((file, cache));
    let cache = open(dir.path());
    let mapped = cache.mapped_before().unwrap();
    let found = mapped[0].find_stores().unwrap();
    assert_eq!(found, [Range::new(CHECKSUM_BLOCK, 2 * CHECKSUM_BLOCK)]);
    assert_eq!(read(&mapped[0])[70_000..70_006], *b"stored");
    mapped[0].end_stores().unwrap();
    drop((mapped, cache));
    assert!(open(dir.path()).mapped_before().unwrap().is_empty(), "after a clean shutdown");
}
