//! A corrupt, missing or mismatched log never silently loses or reverts commits.

use super::tests::{copy_of, one_inode, open};
use super::*;
use crate::metadata::{self, SqliteStore};
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

/// The files of a killed server after `commits` commits, of which the first `applied` are in the
/// database. Every commit adds an inode and sets the number "count".
fn crashed_store(applied: u64, commits: u64) -> TempDir {
    let temp = tempfile::tempdir().unwrap();
    crashed_store_in(temp.path(), applied, commits)
}

fn crashed_store_in(dir: &Path, applied: u64, commits: u64) -> TempDir {
    let path = dir.join("meta.db");
    let store = LoggedStore::open(SqliteStore::open(&path).unwrap(), &path, 16 << 10).unwrap();
    let epoch = store.raise_epoch().unwrap();
    let mut paused = Some(store.shared.applying.lock());
    for n in 1..=commits {
        store.commit(epoch, Seq(n), &counted(n), Durability::Strict).unwrap();
        if n == applied {
            drop(paused.take());
            store.shared.apply().unwrap();
            paused = Some(store.shared.applying.lock());
        }
    }
    let copy = copy_of(dir);
    drop(paused);
    copy
}

fn counted(n: u64) -> Batch {
    Batch { numbers: [("count".into(), n)].into(), ..one_inode(n) }
}

/// The older and the newer log file.
fn logs(dir: &Path) -> [PathBuf; 2] {
    let mut logs = paths(&dir.join("meta.db"));
    logs.sort_by_key(|path| format::Segment::parse(&fs::read(path).unwrap()).unwrap().generation);
    logs
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn flip_in_the_middle(bytes: &mut [u8]) {
    let end = format::Segment::parse(bytes).unwrap().records().end;
    bytes[end / 2] ^= 1;
}

fn count(dir: &Path) -> u64 {
    open(dir).number("count").unwrap().unwrap_or(0)
}

fn assert_refused(dir: &Path, why: &str) {
    // A refusal must not make the second attempt succeed.
    for _ in 0..2 {
        let error = metadata::open(&dir.join("meta.db")).err().expect(why);
        assert!(error.message.contains(why) && error.message.contains("salvage"), "{error}");
    }
}

#[test]
fn regression_corrupt_log_does_not_roll_back_the_database() {
    let dir = crashed_store(10, 12);
    edit(&logs(dir.path())[0], |bytes| flip_in_the_middle(bytes));
    assert_eq!(count(dir.path()), 12);
}

#[test]
fn corrupt_header_loses_nothing() {
    for byte in [0, 7, 8, 19] {
        let dir = crashed_store(3, 6);
        logs(dir.path()).iter().for_each(|log| edit(log, |bytes| bytes[byte] ^= 1));
        assert_eq!(count(dir.path()), 6, "byte {byte}");
    }
}

#[test]
fn regression_corrupt_unapplied_commit_is_refused_until_it_is_salvaged() {
    let dir = crashed_store(3, 8);
    edit(&logs(dir.path())[1], |bytes| flip_in_the_middle(bytes));
    assert_refused(dir.path(), "is corrupt");
    let report = metadata::salvage(&dir.path().join("meta.db"), &[("salvaged", 1)]).unwrap();
    assert!(report.contains("commits may be lost"), "{report}");
    assert_eq!(count(dir.path()), 5);
    assert_eq!(open(dir.path()).number("salvaged"), Ok(Some(1)));
    assert_refused(&dir.path().join("corrupt.1"), "is corrupt");
}

#[test]
fn regression_missing_emptied_truncated_older_or_foreign_log_is_refused() {
    let (temp, foreign) = (tempfile::tempdir().unwrap(), crashed_store(3, 6));
    let older = crashed_store_in(temp.path(), 1, 2);
    let dir = crashed_store_in(temp.path(), 3, 6);
    let (log, other) = (&logs(dir.path())[1], |dir: &TempDir| fs::read(&logs(dir.path())[1]));
    let intact = fs::read(log).unwrap();
    fs::remove_file(log).unwrap();
    assert_refused(dir.path(), "missing");
    for bytes in
        [Vec::new(), vec![0; intact.len()], other(&older).unwrap(), other(&foreign).unwrap()]
    {
        fs::write(log, bytes).unwrap();
        assert_refused(dir.path(), "missing");
    }
    fs::write(log, &intact[..format::HEADER]).unwrap();
    assert_refused(dir.path(), "truncated");
    fs::write(log, intact).unwrap();
    assert_eq!(count(dir.path()), 6, "undoing the mistake brings everything back");
}

#[test]
fn database_that_is_older_than_its_log_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    crashed_store_in(temp.path(), 1, 2);
    let stopped = fs::read(temp.path().join("meta.db")).unwrap();
    let dir = crashed_store_in(temp.path(), 3, 6);
    fs::remove_file(dir.path().join("meta.db-wal")).unwrap();
    fs::write(dir.path().join("meta.db"), stopped).unwrap();
    assert_refused(dir.path(), "older than its log");
}

#[test]
fn stopped_database_ignores_older_and_foreign_logs() {
    let temp = tempfile::tempdir().unwrap();
    let older = crashed_store_in(temp.path(), 1, 2);
    crashed_store_in(temp.path(), 3, 6);
    for other in [older, crashed_store(1, 9)] {
        for name in ["meta.db.log-a", "meta.db.log-b"] {
            fs::copy(other.path().join(name), temp.path().join(name)).unwrap();
        }
        assert_eq!(count(temp.path()), 6);
    }
}

#[test]
fn backup_of_a_running_store_needs_no_log() {
    let (temp, backup) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(temp.path());
    store.commit(0, Seq(1), &counted(1), Durability::Strict).unwrap();
    store.copy_to(&backup.path().join("meta.db"), &mut |_| {}).unwrap();
    assert_eq!(count(backup.path()), 1);
}

/// A log file as release 6834e99 writes it.
fn legacy_file(generation: u64, commits: std::ops::Range<u64>) -> Vec<u8> {
    let mut file = [&b"dfs log\x01"[..], &generation.to_le_bytes()].concat();
    file.extend(crc32c::crc32c(&file).to_le_bytes());
    for n in commits {
        let payload = codec::encode(Seq(n), &counted(n), |_| None);
        file.extend((payload.len() as u32).to_le_bytes());
        file.extend(format::checksum(generation, &payload).to_le_bytes());
        file.extend(payload);
    }
    file
}

#[test]
fn log_of_an_earlier_release_is_replayed_unless_it_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b] = paths(&dir.path().join("meta.db"));
    fs::write(&a, legacy_file(8, 4..7)).unwrap();
    fs::write(&b, legacy_file(7, 1..4)).unwrap();
    edit(&a, |bytes| flip_in_the_middle(bytes));
    assert_refused(dir.path(), "is corrupt");
    fs::write(&a, legacy_file(8, 4..7)).unwrap();
    assert_eq!((count(dir.path()), open(dir.path()).inodes()), (6, Ok(6)));
}
