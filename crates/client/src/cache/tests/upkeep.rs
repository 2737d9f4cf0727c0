//! Tests of pinning, other cache administration, and eviction with an outdated index.

use super::*;
use dfs_core::Code;
use std::os::unix::fs::FileExt;

const LIMIT: u64 = 4 * MIB;

#[test]
fn pins_survive_a_restart() {
    let (dir, cache) = new_cache(4 * MIB);
    let refused = cache.change_pins(&[(Ino(1), 3 * MIB + 1)], &[]).unwrap_err();
    assert_eq!(refused.code, Code::NoSpace);
    cache.change_pins(&[(Ino(1), MIB), (Ino(2), MIB)], &[]).unwrap();
    fetch(&cache, 1, MIB);
    drop(cache);
    let cache = Cache::open(dir.path(), 4 * MIB).unwrap();
    let pinned: Vec<_> = cache.list().iter().map(|f| (f.ino, f.bytes > 0, f.pinned)).collect();
    // The index was not written, so the first file's data is lost, but both are still pinned.
    assert_eq!(pinned, [(Ino(1), false, true), (Ino(2), false, true)]);
    fetch(&cache, 1, MIB);
    (100..200).for_each(|ino| fetch(&cache, ino, 100 * KIB));
    assert!(is_local(&cache, 1, MIB) && !is_local(&cache, 100, 100 * KIB));
    cache.change_pins(&[], &[Ino(1)]).unwrap();
    (200..300).for_each(|ino| fetch(&cache, ino, 100 * KIB));
    assert!(!is_local(&cache, 1, MIB));
    // Removing an inode removes its pin.
    cache.remove(Ino(2)).unwrap();
    assert!(cache.list().iter().all(|file| !file.pinned));
}

#[test]
fn manual_eviction_drops_only_clean_unpinned_data() {
    let (_dir, cache) = new_cache(100 * MIB);
    (1..=3).for_each(|ino| fetch(&cache, ino, MIB));
    cache.change_pins(&[(Ino(1), MIB)], &[]).unwrap();
    let written = cache.open_file(Ino(2), 1, MIB).unwrap();
    written.write(0, &[9; 1000]).unwrap();
    let given: Vec<bool> = (1..=4).map(|ino| cache.evict_clean(Ino(ino)).unwrap() > 0).collect();
    assert_eq!(given, [false, true, true, false]);
    assert!(is_local(&cache, 1, MIB) && !cache.knows(Ino(3)));
    assert_eq!(written.read_dirty(&[Range::new(0, 1000)]).unwrap(), [9; 1000]);
    assert!(!written.missing(Range::new(0, MIB)).is_empty());
}

#[test]
fn cache_finds_bytes_that_changed_on_the_disk() {
    let (dir, cache) = new_cache(100 * MIB);
    fetch(&cache, 0x107, MIB);
    let file = cache.get(Ino(0x107)).unwrap().unwrap();
    assert_eq!(file.check(Range::ALL).unwrap(), (MIB, 0));
    let path = dir.path().join("data/07/0000000000000107");
    let data = std::fs::File::options().write(true).open(path).unwrap();
    data.write_all_at(&[!content(0x107, 70_001)[70_000]], 70_000).unwrap();
    assert_eq!(file.check(Range::new(0, 64 * KIB)).unwrap(), (64 * KIB, 0));
    assert_eq!(file.check(Range::ALL).unwrap(), (MIB, 64 * KIB));
    assert_eq!(file.missing(Range::ALL), [Range::new(64 * KIB, 128 * KIB)]);
    assert_eq!(file.check(Range::ALL).unwrap(), (MIB - 64 * KIB, 0));
}

fn fill(file: &WorkingFile, range: Range) {
    assert!(file.fill(1, range.start, &content(1, range.len())).unwrap());
}

/// Kills a reader whose index row has `indexed`, and whose file has `stored`. Returns the next
/// daemon's cache, in which the file is still open.
fn after_kill(indexed: Range, stored: Range, unsaved: &[u8]) -> (TempDir, Cache, Arc<WorkingFile>) {
    let (dir, cache) = new_cache(LIMIT);
    let file = cache.open_file(Ino(1), 1, 4 * LIMIT).unwrap();
    fill(&file, indexed);
    cache.persist().unwrap();
    file.evict(Range::new(0, stored.start)).unwrap();
    fill(&file, stored);
    file.write(3 * LIMIT, unsaved).unwrap();
    drop((file, cache));
    let cache = Cache::open(dir.path(), LIMIT).unwrap();
    let file = cache.get(Ino(1)).unwrap().unwrap();
    cache.set_open(Ino(1), true);
    (dir, cache, file)
}

#[test]
fn regression_data_that_the_index_lacks_is_evicted() {
    let (_dir, cache, _file) = after_kill(Range::new(0, MIB), Range::new(0, LIMIT), b"");
    assert!(cache.make_room(2 * MIB).unwrap().ok);
    assert!(is_local(&cache, 1, MIB), "the indexed data stays");
}

#[test]
fn regression_data_that_only_the_index_has_does_not_stall_eviction() {
    let (indexed, stored) = (Range::new(0, 2 * LIMIT), Range::new(LIMIT, 2 * LIMIT));
    let (_dir, cache, file) = after_kill(indexed, stored, b"");
    // A reader's evicted data comes first in a plan.
    file.read(Range::of_len(LIMIT, KIB), &mut Vec::new()).unwrap();
    assert!(cache.make_room(64 * KIB).unwrap().ok);
}

#[test]
fn regression_data_that_the_index_lacks_is_evicted_around_unsaved_work() {
    let (_dir, cache, file) = after_kill(Range::new(0, MIB), Range::new(0, LIMIT), b"unsaved");
    assert!(cache.force_room(2 * MIB).unwrap().ok);
    assert!(cache.stats().used_bytes < 2 * MIB);
    assert_eq!(file.read_dirty(&[Range::of_len(3 * LIMIT, 7)]).unwrap(), b"unsaved");
}
