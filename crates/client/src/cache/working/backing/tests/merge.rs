//! Tests of newer versions that arrive while a mapping has uncommitted stores.

use super::*;

/// The block that has the stores.
const BLOCK: Range = Range { start: CHECKSUM_BLOCK, end: 2 * CHECKSUM_BLOCK };

fn with_mapped_file(test: impl FnOnce(&WorkingFile)) {
    let dir = tempfile::tempdir().unwrap();
    let cache = open(dir.path());
    let file = full(&cache);
    assert!(file.enter_passthrough().unwrap());
    file.track_pages().unwrap();
    file.expect_stores().unwrap();
    test(&file);
    file.lock().map.check();
}

fn edited(edits: &[(usize, &str)]) -> Vec<u8> {
    let mut bytes = base();
    for (at, text) in edits {
        bytes[*at..at + text.len()].copy_from_slice(text.as_bytes());
    }
    bytes
}

#[test]
fn stores_next_to_a_range_changed_by_a_newer_version_are_kept() {
    with_mapped_file(|file| {
        store(file, 70_000, b"stored");
        file.advance(2, SIZE, &[Range::of_len(80_000, 3), Range::of_len(200_000, 3)]).unwrap();
        file.merge(2, 0, &edited(&[(80_000, "one"), (200_000, "two")])).unwrap();
        assert_eq!(file.find_stores().unwrap(), [BLOCK]);
        assert!(read(file) == edited(&[(70_000, "stored"), (80_000, "one"), (200_000, "two")]));
    });
}

#[test]
fn stores_survive_fills_and_further_versions_until_the_merge() {
    with_mapped_file(|file| {
        file.reset(2, SIZE).unwrap();
        store(file, 70_000, b"stored");
        file.fill(2, 0, &base()).unwrap();
        file.fill_hole(2, BLOCK).unwrap();
        file.advance(3, SIZE, &[Range::of_len(200_000, 6)]).unwrap();
        file.merge(2, 0, &base()).unwrap();
        assert_eq!(file.missing(WHOLE), [WHOLE]);
        assert_eq!(file.find_stores().unwrap(), [BLOCK]);
        file.merge(3, 0, &edited(&[(200_000, "remote")])).unwrap();
        assert_eq!(file.find_stores().unwrap(), [BLOCK]);
        assert!(read(file) == edited(&[(70_000, "stored"), (200_000, "remote")]));
    });
}

#[test]
fn store_in_a_rewritten_file_keeps_only_its_page() {
    with_mapped_file(|file| {
        store(file, 70_000, b"stored");
        file.reset(2, SIZE).unwrap();
        let mut want = vec![b'n'; SIZE as usize];
        file.merge(2, 0, &want).unwrap();
        let page = 17 * 4096..18 * 4096;
        want[page.clone()].copy_from_slice(&edited(&[(70_000, "stored")])[page]);
        assert!(read(file) == want);
        assert_eq!(file.find_stores().unwrap(), [BLOCK]);
    });
}

#[test]
fn store_in_a_hole_survives_a_merge() {
    with_mapped_file(|file| {
        file.punch(BLOCK, true).unwrap();
        file.committed(&file.dirty_snapshot().unwrap(), 2).unwrap();
        let committed = read(file);
        store(file, 70_000, b"stored");
        let found = file.find_stores().unwrap();
        file.reset(3, SIZE).unwrap();
        file.merge(3, 0, &committed).unwrap();
        file.take_stores(&found).unwrap();
        assert_eq!(file.unsaved().unwrap().ranges, [BLOCK]);
        assert_eq!(read(file)[70_000..70_006], *b"stored");
    });
}

#[test]
fn write_before_the_merge_keeps_stores_and_remote_changes() {
    with_mapped_file(|file| {
        store(file, 70_000, b"stored");
        file.reset(2, SIZE).unwrap();
        file.write(80_000, b"one").unwrap();
        file.write(200_000, b"two").unwrap();
        file.merge(2, 0, &edited(&[(200_000, "remote")])).unwrap();
        assert!(read(file) == edited(&[(70_000, "stored"), (80_000, "one"), (200_000, "twoote")]));
    });
}

#[test]
fn truncation_before_the_merge_keeps_stores_and_remote_changes() {
    with_mapped_file(|file| {
        store(file, 70_000, b"stored");
        file.advance(2, 100_000, &[Range::of_len(80_000, 3)]).unwrap();
        file.advance(3, 95_000, &[]).unwrap();
        file.truncate(90_000).unwrap();
        file.merge(3, 0, &edited(&[(80_000, "one")])[..95_000]).unwrap();
        assert!(read(file) == edited(&[(70_000, "stored"), (80_000, "one")])[..90_000]);
        assert_eq!(file.find_stores().unwrap(), [Range::new(BLOCK.start, 90_000)]);
    });
}

#[test]
fn merge_replaces_corrupt_bytes() {
    with_mapped_file(|file| {
        let disk = file.on_disk().unwrap().unwrap();
        let modified = disk.metadata().unwrap().modified().unwrap();
        store(file, 70_000, b"rot");
        store(file, 200_000, b"rot");
        disk.set_modified(modified).unwrap();
        file.advance(2, SIZE, &[Range::of_len(80_000, 3), Range::of_len(200_000, 3)]).unwrap();
        let newer = edited(&[(80_000, "one"), (200_000, "two")]);
        file.merge(2, 0, &newer).unwrap();
        assert!(on_disk(file) == newer);
    });
}

#[test]
fn stores_from_before_a_crash_do_not_replace_remote_changes() {
    with_mapped_file(|file| {
        store(file, 70_000, b"stored");
        store(file, 200_000, b"stored");
        file.lock().passthrough.pages = Default::default();
        file.resume_stores(&[]).unwrap();
        file.reset(2, SIZE).unwrap();
        file.merge(2, 0, &edited(&[(210_000, "remote")])).unwrap();
        assert!(read(file) == edited(&[(70_000, "stored"), (210_000, "remote")]));
    });
}

#[test]
fn changes_by_the_daemon_are_not_stores() {
    with_mapped_file(|file| {
        file.write(70_000, &[1; 10_000]).unwrap();
        file.punch(Range::new(100_000, 140_000), true).unwrap();
        file.truncate(300_000).unwrap();
        file.write(400_000, b"end").unwrap();
        assert_eq!(file.find_stores().unwrap(), []);
        file.committed(&file.dirty_snapshot().unwrap(), 2).unwrap();
        file.reset(3, 200_000).unwrap();
        file.advance(4, SIZE, &[]).unwrap();
        file.merge(4, 0, &base()).unwrap();
        file.fill_pieces(4, 0, &[&base()[..250_000], &base()[250_000..]]).unwrap();
        assert!(read(file) == base());
        assert_eq!(file.find_stores().unwrap(), []);
    });
}
