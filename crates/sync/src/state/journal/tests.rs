use super::*;

#[test]
fn journal_is_unchanged_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mtime = Timestamp { seconds: -5, nanos: 9 };
    let stamp = Stamp { ino: u64::MAX, size: 3, mtime, ctime: mtime };
    let record = |content| {
        let state = State { thing: content, kept: SyncedAttrs { mode: 0o640, mtime, xattrs: 5 } };
        Record { stored: RemoteState { state, version: 7, ino: 8 }, stamp }
    };
    let file = record(EntryContent::File { size: 3, checksum: Some(u128::MAX - 1) });
    let link = record(EntryContent::Link(b"\xff".into()));
    let held = Replacement { name: "a".into(), path: b"d/\xff".into(), stamp, new: Some(stamp) };
    let mut journal = Journal::open(dir).unwrap();
    journal.set(b"d/\xff", Some(file.clone())).unwrap();
    journal.set(b"d/b.conflict-x", Some(link.clone())).unwrap();
    journal.set(b"e", Some(link.clone())).unwrap();
    journal.set(b"e", None).unwrap();
    journal.begin_replacement(&held).unwrap();
    journal.run("INSERT INTO aside VALUES (?1, ?2)", params![b"x", b"y"]).unwrap();
    drop(journal);
    let journal = Journal::open(dir).unwrap();
    assert_eq!(journal.get(b"d/\xff"), Some(&file));
    assert_eq!(journal.below(b"d").count(), 2);
    assert_eq!((journal.get(b"d/b.conflict-x"), journal.get(b"e")), (Some(&link), None));
    assert_eq!((journal.files(), journal.copies().len()), (2, 1));
    let ctime = Timestamp::default();
    let stamp = Stamp { ctime, ..stamp };
    assert_eq!(journal.replacements().unwrap(), [Replacement { stamp, new: Some(stamp), ..held }]);
    assert_eq!(journal.legacy_removals().unwrap(), [(b"x".to_vec(), b"y".to_vec())]);
    journal.run("PRAGMA user_version = 3", &[]).unwrap();
    drop(journal);
    let failure = Journal::open(dir).unwrap_err();
    assert!(failure.text().contains("has format 3"), "{failure:?}");
}

#[test]
fn rename_moves_records_to_the_new_path() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = Journal::open(dir.path()).unwrap();
    let record = |ino| {
        let state = State { thing: EntryContent::Directory, kept: SyncedAttrs::default() };
        let stamp = Stamp { ino, ..Stamp::default() };
        Record { stored: RemoteState { state, version: 0, ino: ino + 10 }, stamp }
    };
    for (path, ino) in [("a", 1), ("a/x", 2), ("a-b", 3), ("c/x", 4), ("c/y", 5)] {
        journal.set(path.as_bytes(), Some(record(ino))).unwrap();
    }
    journal.rename(b"a", b"c").unwrap();
    let expected = [("a-b", 3), ("c", 1), ("c/x", 2)];
    let check = |journal: &Journal| {
        let all = journal.below(b"").map(|(path, record)| (path.clone(), record.clone()));
        let expected = expected.map(|(path, ino)| (path.as_bytes().to_vec(), record(ino)));
        assert_eq!(all.collect::<Vec<_>>(), expected);
    };
    check(&journal);
    drop(journal);
    let journal = Journal::open(dir.path()).unwrap();
    check(&journal);
    let paths = |here, there| journal.paths_of(Inodes { here, there }).unwrap();
    assert_eq!(paths(Some(2), None), [b"c/x"]);
    assert_eq!(paths(Some(2), Some(13)), [&b"a-b"[..], b"c/x"]);
    assert!(paths(Some(4), None).is_empty() && paths(None, None).is_empty());
}

/// Covers the journals of the first releases, with and without a version number.
#[test]
fn journals_before_format_2_open_intact() {
    (0..2).for_each(assert_opens_intact);
}

fn assert_opens_intact(format: u32) {
    let dir = tempfile::tempdir().unwrap();
    let db = Connection::open(dir.path().join("journal.db")).unwrap();
    db.execute_batch(&format!(
        "PRAGMA user_version = {format};
        CREATE TABLE about (key TEXT PRIMARY KEY, value BLOB NOT NULL);
        CREATE TABLE agreed (path BLOB PRIMARY KEY, kind INTEGER NOT NULL,
            size INTEGER NOT NULL, content BLOB NOT NULL, mode INTEGER NOT NULL,
            seconds INTEGER NOT NULL, nanos INTEGER NOT NULL, version INTEGER NOT NULL,
            ino INTEGER NOT NULL, changed INTEGER NOT NULL, changed_nanos INTEGER NOT NULL,
            own_seconds INTEGER NOT NULL, own_nanos INTEGER NOT NULL) WITHOUT ROWID;
        CREATE TABLE aside (name BLOB PRIMARY KEY, path BLOB NOT NULL);
        INSERT INTO agreed VALUES (x'61', 0, 3, x'000000000000000000000000000000ff', 420,
            1, 2, 7, 8, 3, 4, 5, 6);
        INSERT INTO aside VALUES (x'62', x'61');"
    ))
    .unwrap();
    drop(db);
    let time = |seconds, nanos| Timestamp { seconds, nanos };
    let kept = SyncedAttrs { mode: 0o644, mtime: time(1, 2), xattrs: 0 };
    let state = State { thing: EntryContent::File { size: 3, checksum: Some(255) }, kept };
    let stamp = Stamp { ino: 8, size: 3, mtime: time(5, 6), ctime: time(3, 4) };
    let record = Record { stored: RemoteState { state, version: 7, ino: 0 }, stamp };
    for _ in 0..2 {
        let journal = Journal::open(dir.path()).unwrap();
        assert_eq!(journal.get(b"a"), Some(&record));
        assert_eq!(journal.legacy_removals().unwrap(), [(b"b".to_vec(), b"a".to_vec())]);
    }
}
