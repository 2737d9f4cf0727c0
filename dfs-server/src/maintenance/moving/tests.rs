//! Moves between a data directory and a real PostgreSQL.

use super::*;
use crate::storage::metadata::{Durability, LostRow, SessionRow, suite};
use dfs_core::{Ino, OpId, Seq, SessionId};
use dfs_fixtures::postgresql::{Server, sql};

/// Creates a data directory at leader epoch 3 and commit 40.
fn file_system(path: &Path) {
    let data = DataDir::open(path).unwrap();
    let store = metadata::open(&data.meta_db()).unwrap();
    let epoch = (0..3).map(|_| store.raise_epoch().unwrap()).max().unwrap();
    let mut batch = suite::whole_tree();
    batch.numbers.extend([("ino_limit".into(), 77), ("history.5".into(), 39)]);
    let (sid, description) = (SessionId(30), "laptop".into());
    let (uuid, verifier) = ([1; 16], [2; 16]);
    let row = SessionRow { sid, epoch: 30, uuid, verifier, description, floor: 4, absent: false };
    batch.sessions.insert(sid, Some(row));
    batch.lost.insert(LostRow { sid, ino: Ino(5), fence: None });
    batch.answers.extend([7, u64::MAX].map(|op| ((sid, OpId(op)), op.to_le_bytes().into())));
    store.commit(epoch, Seq(40), &batch, Durability::Strict).unwrap();
}

fn open(path: &Path) -> impl MetaStore {
    metadata::open(&path.join(datadir::META)).unwrap()
}

#[test]
#[ignore = "requires PostgreSQL"]
fn round_trip_keeps_id_position_and_rows_and_retires_each_source() {
    let (server, directory) = (Server::start(), tempfile::tempdir().unwrap());
    let ([old, new], url) = (["old", "new"].map(|it| directory.path().join(it)), server.database());
    file_system(&old);
    to_database(&old, &url).unwrap();
    assert_eq!(sql(&url, "SELECT epoch || ' ' || seq FROM leader"), "3 40");
    assert!(check_not_moved(&open(&old)).unwrap_err().message.contains("--reactivate"));
    let repeated = to_database(&old, &url).unwrap_err();
    assert!(repeated.code == Code::NotEmpty && repeated.message.contains("continue with"));
    let running = PostgresStore::open(&url).unwrap();
    check_not_moved(&running).unwrap();
    assert_eq!(from_database(&url, &new).unwrap_err().code, Code::Busy);
    drop(running);

    from_database(&url, &new).unwrap();
    assert!(check_not_moved(&PostgresStore::open(&url).unwrap()).is_err());
    let (before, after) = (open(&old), open(&new));
    check_not_moved(&after).unwrap();
    suite::assert_equal(&before, &after);
    assert_eq!(before.recover().unwrap().cookie_key, after.recover().unwrap().cookie_key);
    assert_eq!(before.xattrs(Ino(5)), after.xattrs(Ino(5)));
    assert_eq!(
        (after.number("ino_limit"), after.number("history.5")),
        (Ok(Some(77)), Ok(Some(39)))
    );
    let (sent, arrived) = (before.recover().unwrap(), after.recover().unwrap());
    assert!(!sent.sessions.is_empty() && !sent.lost.is_empty());
    assert_eq!((sent.sessions, sent.lost), (arrived.sessions, arrived.lost));
    for op in [7, u64::MAX] {
        assert_eq!(after.answer(SessionId(30), OpId(op)), Ok(Some(op.to_le_bytes().into())));
    }
    assert!(after.epoch().unwrap() >= 3);
    drop((before, after));
    assert_eq!(from_database(&url, &new).unwrap_err().code, Code::NotEmpty);

    reactivate(old.to_str().unwrap()).unwrap();
    check_not_moved(&open(&old)).unwrap();
    reactivate(&url).unwrap();
    check_not_moved(&PostgresStore::open(&url).unwrap()).unwrap();
}

#[test]
#[ignore = "requires PostgreSQL"]
fn failed_move_changes_nothing_and_can_be_repeated() {
    let (server, directory) = (Server::start(), tempfile::tempdir().unwrap());
    let [one, other, new] = ["one", "other", "new"].map(|name| directory.path().join(name));
    let url = server.database();
    assert_eq!(to_database(&one, &url).unwrap_err().code, Code::NotFound);
    assert_eq!(from_database(&url, &new).unwrap_err().code, Code::NotFound);
    assert!(!one.exists() && !new.exists());
    file_system(&one);
    file_system(&other);

    PostgresStore::open(&url).unwrap().raise_epoch().unwrap();
    sql(&url, "ALTER TABLE number ADD CONSTRAINT broken CHECK (value < 0)");
    assert!(to_database(&one, &url).unwrap_err().message.contains("broken"));
    assert_eq!(sql(&url, "SELECT count(*) FROM inode"), "0");
    check_not_moved(&open(&one)).unwrap();
    sql(&url, "ALTER TABLE number DROP CONSTRAINT broken");
    // A move that ended between its commit and the mark on its source.
    open(&one).finish().unwrap();
    let source = SqliteStore::open(&one.join(datadir::META)).unwrap();
    PostgresStore::open(&url).unwrap().import(&source).unwrap();
    drop(source);
    to_database(&one, &url).unwrap();
    assert!(check_not_moved(&open(&one)).is_err());
    assert_eq!(to_database(&other, &url).unwrap_err().code, Code::NotEmpty);
    check_not_moved(&open(&other)).unwrap();

    // What a killed move leaves, and a file that is not its own.
    drop(DataDir::begin(&new).unwrap());
    for name in [PARTIAL, "meta.db.partial-wal", "objects/mine"] {
        fs::write(new.join(name), "x").unwrap();
    }
    assert_eq!(from_database(&url, &new).unwrap_err().code, Code::NotEmpty);
    fs::remove_file(new.join("objects/mine")).unwrap();
    from_database(&url, &new).unwrap();
    suite::assert_equal(&open(&one), &open(&new));
}

#[test]
#[ignore = "requires PostgreSQL"]
fn regression_outdated_member_list_is_marked_wherever_it_is_served() {
    let (server, directory) = (Server::start(), tempfile::tempdir().unwrap());
    let [old, new] = ["old", "new"].map(|it| directory.path().join(it));
    let [first, second, third] = [(); 3].map(|()| server.database());
    let is_marked = |url| PostgresStore::open(url).unwrap().number(MEMBERS_RESTORED) == Ok(Some(1));
    file_system(&old);
    DataDir::open(&old).unwrap().set_secured().unwrap();
    to_database(&old, &first).unwrap();
    from_database(&first, &new).unwrap();
    assert!(!is_marked(&first) && !new.join(datadir::RESTORED).exists());
    assert!(reactivate(&first).unwrap().contains("readmit") && is_marked(&first));

    DataDir::open(&new).unwrap().set_secured().unwrap();
    datadir::mark_restored(&new).unwrap();
    to_database(&new, &second).unwrap();
    assert!(is_marked(&second) && !new.join(datadir::RESTORED).exists());
    to_database(&old, &third).unwrap();
    assert!(is_marked(&third));
    reactivate(old.to_str().unwrap()).unwrap();
    assert!(old.join(datadir::RESTORED).exists());
}
