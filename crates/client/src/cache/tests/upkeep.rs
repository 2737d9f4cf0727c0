//! Tests of pinning and other cache administration.

use super::*;
use dfs_core::Code;
use std::os::unix::fs::FileExt;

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
